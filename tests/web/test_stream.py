"""TopicStream delivers a topic to browsers over server-sent events and WebSockets, and resumes from their event ids."""

import asyncio
import json
import random
import socket
import time

import pytest
from tornado import httpclient, web

import kiel
from kiel.runtime import clock
from kiel.web import TopicStream, TopicStreamHandler
from kiel.web.stream import startup_backfill
from kiel.web.stream import topic_stream as web_stream
from tests.support import batches
from tests.support.scripted import Late, ScriptedCluster
from tests.support.stream_clients import UPGRADE, Page, Site, WebSocketPage, open_websocket, run
from tests.support.waiting import until


def buffered_texts(stream):
    return [json.loads(entry.quoted) if entry.quoted else entry.unquoted for entry in stream.window.snapshot(None)]


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("flights", 3)
    return kiel_cluster.brokers


async def send(brokers, values, **options):
    async with kiel.Producer(brokers) as producer:
        for value in values:
            await producer.produce("flights", value, **options)


def test_closing_a_busy_stream_gives_no_advice_about_its_consumer(brokers, kiel_cluster, caplog):
    async def scenario():
        def render(record):
            if not closing:
                closing.append(asyncio.ensure_future(stream.close()))
            time.sleep(0.01)  # The stream yields to the event loop within its batch.
            return "text"

        closing = []
        stream = TopicStream(brokers, "flights", render=render)
        await stream.connect()
        kiel_cluster.produce_many("flights", range(20), partition=0)
        await until(lambda: closing)
        await closing[0]

    caplog.set_level("INFO", "kiel")
    run(scenario())
    assert "acknowledge(topic)" not in caplog.text


def test_browser_starts_with_latest_records_and_resumes_from_event_id(brokers):
    async def scenario():
        await send(brokers, range(20))
        async with TopicStream(brokers, "flights", latest=5) as stream:
            site = Site(stream)
            first = Page(site)
            await first.until(5)
            await send(brokers, range(20, 30))
            await first.until(15)
            assert sorted(map(int, first.data))[-10:] == list(range(20, 30))
            await first.leave()
            await send(brokers, range(30, 40))
            resumed = Page(site, first.last)
            await resumed.until(10)
            await asyncio.sleep(0.1)
            assert sorted(map(int, resumed.data)) == list(range(30, 40)) and not resumed.missed
        # Simulate another process, whose buffer starts at other offsets and has the records in another order.
        async with TopicStream(brokers, "flights", latest=3) as stream:
            site = Site(stream)
            third = Page(site, first.last)
            await send(brokers, range(40, 43))
            # Which records are delivered depends on their partitions. The rest are reported as missed.
            await until(lambda: len(third.data) + third.missed >= 13)
            await asyncio.sleep(0.1)
            assert len(third.data) == len(set(third.data)) and len(third.data) + third.missed == 13
        await third.ended

    run(scenario())


def test_browser_resumes_without_gaps_after_server_downtime(brokers):
    async def scenario():
        async with TopicStream(brokers, "flights", latest=5, max_wait_time=20) as stream:
            page = Page(Site(stream))
            await send(brokers, ["first"], partition=0)
            await page.until(1)
            await page.leave()
        async with kiel.Producer(brokers) as producer:
            await producer.produce_many("flights", range(1000), partition=0)
        async with TopicStream(brokers, "flights", latest=5, max_wait_time=20) as stream:
            site = Site(stream)
            new = Page(site)
            resumed = Page(site, page.last)
            await resumed.until(1000)
            await new.until(5)
            assert (list(map(int, resumed.data)), resumed.missed) == (list(range(1000)), 0)
            assert new.data == [str(number) for number in range(995, 1000)]

    run(scenario())


def test_backfill_keeps_newest_records_without_reading_whole_topic(brokers):
    async def connected(**options):
        async with TopicStream(brokers, "flights", latest=5, max_wait_time=20, **options) as stream:
            read = stream.metrics()["consumed"]["flights"]
            return buffered_texts(stream), sum(each["records"] for each in read.values())

    async def scenario():
        async with kiel.Producer(brokers) as producer:
            # Two partitions are idle and have old records. The third is busy.
            for partition, timestamp in (0, 10**12), (1, 10**12 + 1000), (2, 10**12 + 2000):
                count = 3000 if partition == 2 else 300
                futures = [
                    producer.produce("flights", "%d:%d" % (partition, number), partition=partition, timestamp=timestamp)
                    for number in range(count)
                ]
                await asyncio.gather(*futures)
        texts, read = await connected(kept=1000)
        assert texts == ['"2:%d"' % number for number in range(2000, 3000)] and read < 2500
        texts, read = await connected(kept_bytes=3000)
        assert texts[-1] == '"2:2999"' and 50 < len(texts) < 200 and read < 2000

    run(scenario())


def test_backfill_timeout_keeps_new_records(monkeypatch, logbook):
    monkeypatch.setattr(startup_backfill, "OLDER_RECORDS_SECONDS", 0.5)

    async def scenario():
        with ScriptedCluster(brokers=2) as cluster:
            cluster.topics["flights"] = {0: 1, 1: 2}
            for _ in range(3):
                cluster.append("flights", 0, batches.batch([b"0"] * 100))
            appended = []

            def fetch(call):
                if all(each.fetch_offset >= 200 for topic in call.body.topics for each in topic.partitions):
                    return None
                if not appended:
                    appended.append(cluster.append("flights", 1, batches.batch([b"1"], timestamp=5000)))
                return Late(1)

            cluster.brokers[0].on("fetch", fetch)
            async with TopicStream(cluster.addresses, "flights") as stream:
                assert appended and buffered_texts(stream) == ["0"] * 100 + ["1"]

    run(scenario())
    logbook.expect("older records")


def test_browser_waits_for_stream_to_connect(brokers):
    async def scenario():
        await send(brokers, range(200), partition=0)
        stream = TopicStream(brokers, "flights", latest=5, max_wait_time=20)
        connecting = asyncio.ensure_future(stream.connect())
        await asyncio.sleep(0)
        page = Page(Site(stream))
        await connecting
        async with stream:
            await page.until(5)
            assert page.data == [str(number) for number in range(195, 200)]
        missing = TopicStream(brokers, "missing", max_wait_time=20)
        with pytest.raises(kiel.UnknownTopicError):
            await missing.connect()
        page = Page(Site(missing))
        await page.ended
        assert page.code == 200  # A browser does not reconnect after any other status.

    run(scenario())


@pytest.mark.parametrize("iterations", range(4))
def test_close_completes_during_fanout_write_pass(brokers, iterations):
    async def scenario():
        stream = TopicStream(brokers, "flights")
        await stream.connect()
        await asyncio.sleep(0.05)
        stream._fanout._wakeup.ring()
        for _ in range(iterations):
            await asyncio.sleep(0)
        closing = asyncio.ensure_future(stream.close())
        ended, _ = await asyncio.wait([closing], timeout=60)
        assert ended

    run(scenario())


def test_missed_count_includes_empty_partition(brokers):
    async def scenario():
        async with TopicStream(brokers, "flights", kept=10) as stream:
            site = Site(stream)
            page = Page(site)
            await send(brokers, range(3), partition=0)
            await page.until(3)
            await page.leave()
            await send(brokers, range(30), partition=1)
            await until(lambda: stream.window.end >= 33)
            resumed = Page(site, page.last)
            await resumed.until(10)
            assert (resumed.data, resumed.missed) == ([str(number) for number in range(20, 30)], 20)

    run(scenario())


def test_browser_resumes_from_position_before_first_record(brokers):
    async def scenario():
        async with TopicStream(brokers, "flights", latest=2) as stream:
            site = Site(stream)
            pages = Page(site), WebSocketPage(site)
            await until(lambda: all(page.last for page in pages))
            for page in pages:
                await page.leave()
            await send(brokers, range(6))
            await until(lambda: stream.window.end == 6)
            for page in pages:
                resumed = type(page)(site, page.last)
                await resumed.until(6)
                assert sorted(resumed.data) == list("012345")

    run(scenario())


def test_browser_resumes_on_process_with_different_record_order(brokers):
    async def scenario():
        async with TopicStream(brokers, "flights") as stream:
            page = Page(Site(stream))
            await send(brokers, ["a", "b", "c"], partition=0, timestamp=10**12 + 1000)
            await page.until(3)
            await page.leave()
        await send(brokers, ["d", "e"], partition=1, timestamp=10**12)
        async with TopicStream(brokers, "flights") as stream:
            site = Site(stream)
            page = Page(site, page.last)
            await page.until(2)
            await page.leave()
            resumed = Page(site, page.last)
            await send(brokers, ["f"], partition=2)
            await resumed.until(1)
            assert (page.data, resumed.data) == (['"d"', '"e"'], ['"f"'])

    run(scenario())


def test_transaction_marker_causes_no_duplicates():
    def append(cluster, partition, values, timestamp):
        cluster.append("flights", partition, batches.batch([b"%d" % each for each in values], timestamp=timestamp))

    async def scenario():
        with ScriptedCluster() as cluster:
            cluster.topics["flights"] = {0: 1, 1: 1}
            options = dict(kept=20, latest=20, max_wait_time=20)
            async with TopicStream(cluster.addresses, "flights", **options) as stream:
                site = Site(stream)
                page = Page(site)
                await until(lambda: page.last)
                fields = dict(attributes=batches.TRANSACTIONAL, producer_id=7)
                cluster.append("flights", 0, batches.batch([b"1", b"2"], timestamp=1000, **fields))
                cluster.append("flights", 0, batches.marker(batches.COMMIT, 7))
                await page.until(2)
                append(cluster, 1, range(3, 23), 5000)
                await page.until(22)
                await page.leave()
                # This stream buffers no record of partition 0.
                async with TopicStream(cluster.addresses, "flights", **options) as other:
                    on_other_process = Page(Site(other), page.last)
                    await until(lambda: other.spectator_count)
                    append(cluster, 1, [23], 6000)
                    await on_other_process.until(1)
                    await on_other_process.leave()
                resumed = Page(site, on_other_process.last)
                append(cluster, 1, [24], 7000)
                await resumed.until(1)
                assert (on_other_process.data, resumed.data) == (
                    ["23"],
                    ["24"],
                ) and not on_other_process.missed + resumed.missed

    run(scenario())


def test_skipped_records_do_not_stall_browser(brokers):
    class Last(TopicStreamHandler):
        def accepts(self, record):
            return record.value == "last"

    async def scenario():
        async with TopicStream(brokers, "flights") as stream:
            site = Site(stream)
            page = Page(site)
            filtered = Page(Site(stream, Last))
            await send(brokers, ["x" * 50000] * 20, partition=0)
            await page.until(20)
            await page.leave()
            await send(brokers, ["last"], partition=0)
            await until(lambda: stream.window.end == 21)
            resumed = Page(site, page.last)
            await resumed.until(1)
            await filtered.until(1)
            assert resumed.data == filtered.data == ['"last"']

    run(scenario())


def test_browser_ahead_of_process_waits_unless_topic_was_recreated(brokers, monkeypatch):
    monkeypatch.setattr(web_stream, "BEHIND_SECONDS", 30)

    async def scenario():
        await send(brokers, range(3), partition=0)
        async with TopicStream(brokers, "flights", max_wait_time=20) as stream:
            site = Site(stream)
            # The browser comes from a process that has read further. This one catches up, and sends no duplicates.
            page = Page(site, "5.0.0")
            await asyncio.sleep(0.1)
            await send(brokers, range(3, 6), partition=0)
            await page.until(1)
            # The topic was recreated, so all of it is new.
            monkeypatch.setattr(web_stream, "BEHIND_SECONDS", 0)
            other = Page(site, "500.0.0")
            await other.until(6)
            assert (page.data, other.data) == (["5"], [str(number) for number in range(6)])

    run(scenario())


def test_browser_far_ahead_of_process_gets_no_duplicates(monkeypatch, logbook):
    async def scenario():
        with ScriptedCluster() as cluster:
            cluster.topics["flights"] = {0: 1}
            async with TopicStream(cluster.addresses, "flights", max_wait_time=20) as stream:
                site = Site(stream)
                cluster.append("flights", 0, batches.batch([b"0", b"1", b"2"]))
                await until(lambda: stream.window.end == 3)
                cluster.brokers[0].on("fetch", Late(2.5))
                await asyncio.sleep(0.1)
                cluster.append("flights", 0, batches.batch([b"3", b"4", b"5"]))
                page = Page(site, "5")
                await page.until(1)
                assert (page.data, page.missed) == (["5"], 0)
                # The wait is limited. After that, the response ends and the browser keeps its event id.
                monkeypatch.setattr(web_stream, "MAX_BEHIND_SECONDS", 1.2)
                stream.client.pause("flights")
                cluster.append("flights", 0, batches.batch([b"6"] * 1000))
                page = Page(site, "1006")
                await page.ended
                assert (page.code, page.data, page.last) == (200, [], "1006")

    run(scenario())
    logbook.expect("ahead of this process on topic flights")


def test_browsers_ahead_of_process_share_polling_budget(monkeypatch):
    """Otherwise their polls and requests starve the stream that they are waiting for."""
    monkeypatch.setattr(web_stream, "BEHIND_SECONDS", 0.5)
    monkeypatch.setattr(web_stream, "MAX_BEHIND_SECONDS", 600)
    pages = 1000

    async def scenario():
        with ScriptedCluster() as cluster:
            cluster.topics["flights"] = {0: 1}
            async with TopicStream(cluster.addresses, "flights", max_wait_time=20) as stream:
                stream.client.pause("flights")
                cluster.append("flights", 0, batches.batch([b"0", b"1"]))
                polls = []
                ahead = stream.window.ahead
                lookups = len(cluster.seen("offset"))
                stream.window.ahead = lambda seen: polls.append(seen) or ahead(seen)
                started = clock.now()
                waiting = asyncio.gather(*[stream.catch_up("2") for _ in range(pages)])
                await until(lambda: len(polls) > 6 * pages and len(cluster.seen("offset")) > lookups)
                assert len(polls) < 4 * pages + 3 * web_stream.POLLS_PER_SECOND * (clock.now() - started)
                stream.client.resume("flights")
                assert await waiting == ["2"] * pages
                assert len(cluster.seen("offset")) - lookups < pages / 10

    run(scenario())


def test_browser_resumes_after_transaction_marker():
    async def scenario():
        with ScriptedCluster() as cluster:
            cluster.topics["flights"] = {0: 1}
            async with TopicStream(cluster.addresses, "flights", max_wait_time=20) as stream:
                fields = dict(attributes=batches.TRANSACTIONAL, producer_id=7)
                cluster.append("flights", 0, batches.batch([b"0", b"1"], **fields))
                cluster.append("flights", 0, batches.marker(batches.COMMIT, 7))
                await until(lambda: stream.window.end == 2)
                # The event id is from a process that started after retention had deleted these records.
                page = Page(Site(stream), "3")
                await until(lambda: stream.spectator_count)
                cluster.append("flights", 0, batches.batch([b"3"]))
                await page.until(1)
                assert (page.data, page.missed) == (["3"], 0)

    run(scenario())


def test_record_cannot_inject_event_fields(brokers):
    malicious = 'x\n\nid: 99.99\nevent: missed\ndata: 7\r\rretry: 1\r\n: <script>alert("x")</script>\u2028'

    async def scenario():
        async with TopicStream(brokers, "flights", render=lambda record: record.value) as stream:
            page = Page(Site(stream))
            await send(brokers, [malicious, "next"], partition=0)
            await page.until(2)
            assert page.data == [malicious.replace("\r\n", "\n").replace("\r", "\n"), "next"]
            assert page.missed == 0 and page.last.startswith("2")

    run(scenario())


def test_nan_and_infinity_become_null(brokers):
    def refuse(constant):
        raise ValueError("JSON.parse refuses %s" % constant)

    async def scenario():
        async with TopicStream(brokers, "flights") as stream:
            page = Page(Site(stream))
            value = {"delay": float("nan"), "least": [-float("inf"), 1e308], "note": 'NaN, "Infinity" \u00fc'}
            async with kiel.Producer(brokers, serializer=json.dumps) as producer:
                await producer.produce_many("flights", [value, float("inf"), "next"], partition=0)
            await page.until(3)
            received = [json.loads(text, parse_constant=refuse) for text in page.data]
            assert received == [dict(value, delay=None, least=[None, 1e308]), None, "next"]

    run(scenario())


def test_websocket_receives_and_resumes(brokers):
    async def scenario():
        async with TopicStream(brokers, "flights", latest=2) as stream:
            site = Site(stream)
            texts = []
            browser = await open_websocket("ws://" + site.address)
            await send(brokers, range(10))
            while len(texts) < 10:
                message = json.loads(await browser.read_message())
                texts += message["records"]
            browser.close()
            assert await browser.read_message() is None
            assert sorted(map(int, texts)) == list(range(10)) and message["missed"] == 0
            await send(brokers, range(10, 13))
            browser = await open_websocket("ws://%s?last=%s" % (site.address, message["last"]))
            resumed = []
            while len(resumed) < 3:
                resumed += json.loads(await browser.read_message())["records"]
            assert sorted(resumed) == ["10", "11", "12"]
        assert await browser.read_message() is None and browser.close_code == 1001
        browser.close()

    run(scenario())


def test_incoming_websocket_messages_are_ignored(brokers):
    async def scenario():
        async with TopicStream(brokers, "flights", latest=0) as stream:
            browser = await open_websocket("ws://" + Site(stream).address)
            assert not json.loads(await browser.read_message())["records"]
            await browser.write_message("ping")  # Some libraries send this to keep proxy connections open.
            await asyncio.sleep(0.1)
            await send(brokers, [1])
            assert json.loads(await asyncio.wait_for(browser.read_message(), 30))["records"] == ["1"]
            browser.close()

    run(scenario())


def test_may_subscribe_accepts_and_render_control_what_browser_receives(brokers, logbook):
    class AuthorizingHandler(TopicStreamHandler):
        async def may_subscribe(self):
            if self.request.headers.get("Cookie") != "user=ann":
                raise web.HTTPError(401)
            return True

        def accepts(self, record):
            return record.value["number"] % 2 == 0

    def render(record):
        return None if record.value["number"] == 4 else "flight %(number)d" % record.value

    async def scenario():
        async with TopicStream(brokers, "flights", render, latest=2) as stream:
            site = Site(stream, AuthorizingHandler)
            refused = Page(site), Page(site, Cookie="user=ann", Origin="http://elsewhere")
            await asyncio.wait([each.ended for each in refused])
            assert [each.code for each in refused] == [401, 403]
            page = Page(site, Cookie="user=ann")
            await until(lambda: page.last)
            await send(brokers, [{"number": number} for number in range(8)], partition=1)
            await page.until(3)
            assert page.data == ["flight 0", "flight 2", "flight 6"]
            # A new browser starts with the `latest` records among those that pass its filter.
            later = Page(site, Cookie="user=ann")
            await later.until(2)
            assert later.data == ["flight 2", "flight 6"]
            fetch = httpclient.AsyncHTTPClient().fetch
            assert (await fetch("http://" + site.address, headers=UPGRADE, raise_error=False)).code == 401

    run(scenario())
    logbook.allow("40")


def test_may_subscribe_may_redirect(brokers):
    class Login(TopicStreamHandler):
        def may_subscribe(self):
            self.redirect("/login")

    async def scenario():
        async with TopicStream(brokers, "flights") as stream:
            site = Site(stream, Login)
            for headers in {}, UPGRADE:
                page = Page(site, **headers)
                await page.ended
                assert page.code == 302

    run(scenario())


def test_disconnect_during_access_check_leaves_no_subscriber(brokers):
    arrived = []
    left = []

    class Slow(TopicStreamHandler):
        async def may_subscribe(self):
            arrived.append(self)
            await until(lambda: len(left) == 2)
            return True

        def on_close(self):
            left.append(self)

    async def scenario():
        async with TopicStream(brokers, "flights", max_wait_time=20) as stream:
            site = Site(stream, Slow)
            leaving = Page(site), Page(site, **UPGRADE)
            await until(lambda: len(arrived) == 2)
            for each in leaving:
                await each.leave()
            page = Page(site)
            await until(lambda: page.last and stream.spectator_count == 1)
            await send(brokers, range(3))
            await page.until(3)

    run(scenario())


def test_overridden_on_close_is_called_for_both_transports(brokers):
    left = []

    class Recording(TopicStreamHandler):
        def on_close(self):
            left.append(self.request.headers.get("Upgrade"))

    async def scenario():
        async with TopicStream(brokers, "flights", max_wait_time=20) as stream:
            site = Site(stream, Recording)
            page = Page(site)
            leaving = Page(site)
            browser = await open_websocket("ws://" + site.address)
            await until(lambda: stream.spectator_count == 3)
            browser.close()
            await leaving.leave()
            await until(lambda: len(left) == 2)
            assert sorted(left, key=str) == [None, "websocket"] and stream.spectator_count == 1
            await send(brokers, range(3))
            await page.until(3)

    run(scenario())


def test_accepts_filter_treats_truthy_result_as_true(brokers):
    class Urgent(TopicStreamHandler):
        def accepts(self, record):
            return record.value.get("urgent")

    async def scenario():
        await send(brokers, [{"urgent": "yes"}, {}, {"urgent": 2}], partition=0)
        async with TopicStream(brokers, "flights") as stream:
            page = Page(Site(stream, Urgent))
            await page.until(2)
            await send(brokers, [{}, {"urgent": "now"}], partition=0)
            await page.until(3)
            assert [json.loads(text)["urgent"] for text in page.data] == ["yes", 2, "now"]

    run(scenario())


def test_kept_bytes_limits_raw_record_size_not_rendered_size(brokers):
    async def scenario():
        options = dict(render=lambda record: record.value["text"], kept_bytes=100000, max_wait_time=20)
        async with TopicStream(brokers, "flights", **options) as stream:
            await send(brokers, [{"text": str(number), "more": "x" * 20000} for number in range(10)], partition=0)
            await until(lambda: stream.window.end == 10)
            assert buffered_texts(stream) == ["6", "7", "8", "9"]

    run(scenario())


def test_failing_render_or_filter_hides_record(brokers, logbook):
    class Filtering(TopicStreamHandler):
        def accepts(self, record):
            return record.value["number"] > 1

    class AsyncFiltering(TopicStreamHandler):
        async def accepts(self, record):
            return True

    def render(record):
        return None if record.value is None else record.value["text"]

    async def scenario():
        async with TopicStream(brokers, "flights", render) as stream:
            filtered = Page(Site(stream, Filtering))
            page = Page(Site(stream))
            values = [{"text": 1}, None, {"text": "a"}, {"number": 1, "text": "b"}, {"number": 2, "text": "c"}]
            await send(brokers, values, partition=0)
            await asyncio.wait([asyncio.ensure_future(page.until(3)), asyncio.ensure_future(filtered.until(1))])
            assert page.data == ["a", "b", "c"] and filtered.data == ["c"]
            async_filtered = Page(Site(stream, AsyncFiltering))
            await async_filtered.ended
            assert async_filtered.code == 500

    run(scenario())
    logbook.expect("flights[0] at offset 0 is hidden")
    logbook.expect("accepts() failed")
    logbook.expect("Uncaught exception GET")
    logbook.allow("500 GET")


def test_stream_retries_after_on_error_fails(brokers, logbook, monkeypatch):
    monkeypatch.setattr(web_stream, "RETRY_SECONDS", 0.05)
    calls = []

    def fail_once(*_):
        calls.append(None)
        if len(calls) == 1:
            raise OSError("nowhere to note it")

    async def scenario():
        async with TopicStream(brokers, "flights", on_error=fail_once) as stream:
            page = Page(Site(stream))
            async with kiel.Producer(brokers, serializer=bytes) as producer:
                await producer.produce("flights", b"{", partition=0)
            await until(lambda: stream.problem == "nowhere to note it")
            await send(brokers, [1], partition=0)
            await page.until(1)
            assert stream.problem is None

    run(scenario())
    for text in "on_error failed", "stalled", "deserializ":
        logbook.allow(text)


def connect_without_reading(site):
    """Return the socket of a browser that sends its request but does not read the response."""
    host, port = site.address.split("/")[0].split(":")
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    connection.connect((host, int(port)))
    connection.sendall(b"GET /flights HTTP/1.0\r\nHost: x\r\n\r\n")
    return connection


def test_disconnect_during_write_pass_does_not_affect_other_browsers(brokers):
    class Busy(TopicStreamHandler):
        def accepts(self, record):
            time.sleep(0.003)  # This makes the write pass yield between two browsers.
            return True

    async def scenario():
        async with TopicStream(brokers, "flights", max_wait_time=20) as stream, kiel.Producer(brokers) as producer:
            site = Site(stream, Busy)
            page = Page(site)
            leaving = [Page(site) for _ in range(6)]
            sockets = [await open_websocket("ws://" + site.address) for _ in range(6)]
            await until(lambda: stream.spectator_count >= 13)
            for index in range(6):
                await asyncio.gather(*[producer.produce("flights", number) for number in range(5)])
                await asyncio.sleep(0.03)
                await leaving[index].leave()
                sockets[index].close()
            await page.until(30)
            await until(lambda: stream.spectator_count <= 1)

    run(scenario())


@pytest.mark.parametrize("slow", ["skip", "disconnect"])
def test_stalled_browser_does_not_delay_others(brokers, slow, virtual_clock):
    async def scenario():
        options = dict(render=lambda record: record.value, kept=50, slow=slow, max_wait_time=20)
        async with TopicStream(brokers, "flights", **options) as stream, kiel.Producer(brokers) as producer:
            site = Site(stream)
            connection = connect_without_reading(site)
            page = Page(site)
            await until(lambda: stream.spectator_count >= 2)
            for number in range(1, 41):
                await asyncio.gather(*[producer.produce("flights", "x" * 10000) for _ in range(25)])
                await page.until(25 * number)
            assert not page.missed and len(stream.window) == 50
            if slow == "disconnect":
                await until(lambda: stream.spectator_count <= 1)
            else:
                assert stream.spectator_count == 2
                # The job blocks on a socket that the event loop writes to.
                virtual_clock.use_real_time()
                missed = await asyncio.get_running_loop().run_in_executor(None, lambda: read_missed_count(connection))
                assert 0 < missed < 1000
            connection.close()

    run(scenario())


def test_closed_stream_disconnects_new_browsers(brokers):
    async def scenario():
        async with TopicStream(brokers, "flights") as stream:
            site = Site(stream)
        page = Page(site)
        ended, _ = await asyncio.wait([page.ended], timeout=30)
        assert ended and page.code == 200  # A browser does not reconnect after any other status.
        browser = await open_websocket("ws://" + site.address)
        assert await asyncio.wait_for(browser.read_message(), 30) is None and browser.close_code == 1001
        browser.close()
        assert not stream.spectator_count

    run(scenario())


def test_stalled_browser_does_not_block_shutdown(brokers):
    async def scenario():
        async with TopicStream(brokers, "flights", render=lambda record: record.value) as stream:
            site = Site(stream)
            stop = asyncio.get_running_loop().create_future()
            running = asyncio.ensure_future(kiel.run_until_stopped(site.server, stream, stop))
            await asyncio.sleep(0)
            connection = connect_without_reading(site)
            page = Page(site)
            await send(brokers, ["x" * 100000] * 60)
            await page.until(60)
            stop.set_result(None)
            ended, _ = await asyncio.wait([running], timeout=30)
            assert ended
            await page.ended
            connection.close()

    run(scenario())


def read_missed_count(connection):
    """Read the response up to the first "missed" event, and return its count."""
    with connection.makefile("rb") as lines:
        for line in lines:
            if line == b"event: missed\n":
                return int(next(lines).split()[1])


def test_unknown_setting_error_suggests_correct_name():
    with pytest.raises(kiel.UnknownSettingError, match="^TopicStream has no setting keep.* kept"):
        TopicStream("localhost", "flights", keep=5)
    with pytest.raises(kiel.UnknownSettingError, match="mean isolation_level?"):
        TopicStream("localhost", "flights", isolation="read_committed")


def test_unconnected_stream_responds_with_500(brokers, logbook):
    async def scenario():
        page = Page(Site(TopicStream(brokers, "flights")))
        await page.ended
        assert page.code == 500

    run(scenario())
    (record,) = [each for each in logbook.records if each.exc_info]
    assert "flights is not connected" in str(record.exc_info[1])
    for text in "Uncaught exception", "500 GET":
        logbook.expect(text)


def test_connect_is_idempotent(brokers):
    async def scenario():
        stream = TopicStream(brokers, "flights", max_wait_time=20)
        await asyncio.gather(stream.connect(), stream.connect())
        async with stream:
            page = Page(Site(stream))
            await send(brokers, range(3), partition=0)
            await page.until(3)
            assert page.data == ["0", "1", "2"]
        with pytest.raises(kiel.ClosedError):
            await stream.connect()

    run(scenario())


def test_cancelled_connect_does_not_affect_concurrent_connect(brokers):
    async def scenario():
        stream = TopicStream(brokers, "flights", max_wait_time=20)
        calls = [asyncio.ensure_future(stream.connect()) for _ in range(2)]
        await asyncio.sleep(0)
        calls[0].cancel()
        await calls[1]
        async with stream:
            page = Page(Site(stream))
            await send(brokers, [1])
            await page.until(1)

    run(scenario())


def test_failed_connect_can_be_retried():
    async def scenario(cluster):
        stream = TopicStream(cluster.addresses, "flights")
        for _ in range(2):
            with pytest.raises(kiel.UnknownTopicError):
                async with stream:
                    pass
        await until(lambda: cluster.brokers[0].open_connections == 0)
        cluster.topics["flights"] = {0: 1}
        await send(cluster.addresses, range(3))
        async with stream:
            page = Page(Site(stream))
            await page.until(3)
        await until(lambda: cluster.brokers[0].open_connections == 0)

    async def run_on_cluster():
        with ScriptedCluster() as cluster:
            await scenario(cluster)

    run(run_on_cluster())


def test_browser_switching_processes_gets_each_record_once_or_as_missed(brokers):
    rng = random.Random(7)
    count = 2000

    async def browse(sites, page):
        data = []
        missed = 0
        while True:
            await asyncio.sleep(rng.choice([0.03, 0.1, 0.5]))
            await page.leave()
            data = data + page.data
            missed = missed + page.missed
            if len(data) + missed >= count:
                return list(map(int, data)), missed
            await asyncio.sleep(rng.choice([0, 0, 0.3]))
            page = Page(rng.choice(sites), page.last)

    async def scenario():
        one, other = [TopicStream(brokers, "flights", latest=0, kept=100, max_wait_time=20) for _ in range(2)]
        async with one, other:
            sites = [Site(one), Site(other)]
            pages = [Page(site) for site in sites * 4]
            await until(lambda: all(page.last for page in pages))
            browsing = asyncio.gather(*[browse(sites, page) for page in pages])
            async with kiel.Producer(brokers) as producer:
                for number in range(count):
                    producer.produce("flights", number, partition=number % 3)
                    if number % 20 == 0:
                        await asyncio.sleep(0.02)
            for data, missed in await asyncio.wait_for(browsing, 90):
                assert len(set(data)) == len(data) == count - missed
                for partition in range(3):
                    received = [number for number in data if number % 3 == partition]
                    assert received == sorted(received)

    run(scenario())
