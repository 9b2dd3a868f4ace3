"""Browsers see only committed records, resume on any process, and catch up without delaying live events."""

import asyncio
import contextlib
import time
import types
from unittest import mock

import pytest

import kiel
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from kiel.web import TopicStream, TopicStreamHandler
from kiel.web.stream import event_ids
from kiel.web.stream import topic_stream as web_stream
from kiel.web.stream.buffer import StreamBuffer
from kiel.web.stream.subscriber import RecordFilter, Subscriber
from tests.support import batches
from tests.support.scripted import KAFKA_0_10, ScriptedCluster
from tests.support.stream_clients import Page, Site, WebSocketPage, run
from tests.support.waiting import until

both_transports = pytest.mark.parametrize("transport", [Page, WebSocketPage])


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(web_stream, "BEHIND_SECONDS", 0.05)


async def produce(producer, partition, *values):
    for value in values:
        await producer.produce("flights", value, partition=partition)


@contextlib.asynccontextmanager
async def transaction(brokers, commit):
    async with kiel.Producer(brokers, transactional_id="payments") as producer:
        with contextlib.suppress(LookupError):
            async with producer.transaction():
                yield producer
                if not commit:
                    raise LookupError


@pytest.mark.parametrize(
    "options, expected", [({}, ["2", "4"]), ({"isolation_level": "read_uncommitted"}, list("1234"))]
)
def test_only_committed_records_reach_browsers_by_default(kiel_cluster, options, expected):
    kiel_cluster.create_topic("flights", 1)

    async def abort_and_commit(*values):
        for commit, value in enumerate(values):
            async with transaction(kiel_cluster.brokers, commit) as producer:
                await produce(producer, 0, value)

    async def scenario():
        await abort_and_commit(1, 2)
        async with TopicStream(kiel_cluster.brokers, "flights", **options) as stream:
            page = Page(Site(stream))
            await abort_and_commit(3, 4)
            await until(lambda: "4" in page.data)
            assert page.data == expected

    run(scenario())


def test_default_isolation_level_works_on_brokers_without_transactions():
    async def scenario():
        with ScriptedCluster(versions=KAFKA_0_10) as cluster:
            cluster.topics["flights"] = {0: 1}
            cluster.put_messages("flights", 0, [b"1"])
            async with TopicStream(cluster.addresses, "flights") as stream:
                page = Page(Site(stream))
                cluster.put_messages("flights", 0, [b"2"])
                await page.until(2)
                assert page.data == ["1", "2"]

    run(scenario())


async def produce_history(brokers):
    async with kiel.Producer(brokers) as producer:
        await produce(producer, 0, 1, 2)
        await produce(producer, 2, 3)


# Commit fbe42f62 issued these ids for the records of produce_history(), and for two more in an open transaction.
# For the compact form, its MAX_LENGTH was 10.
OLD_IDS = {3: "2.0.1", 50: "~0.Z1VVVVVVVVVVVVVV~0.AwAAAAAA"}
OLD_ID_IN_TRANSACTION = "4.0.1"


@both_transports
@pytest.mark.parametrize("partitions", OLD_IDS)
def test_event_id_of_earlier_version_resumes(kiel_cluster, transport, partitions):
    kiel_cluster.create_topic("flights", partitions)

    async def scenario():
        await produce_history(kiel_cluster.brokers)
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            await produce(producer, 0, 4)
            async with TopicStream(kiel_cluster.brokers, "flights") as stream:
                page = transport(Site(stream), OLD_IDS[partitions])
                await produce(producer, 2, 5)
                await until(lambda: "5" in page.data)
                assert (page.data, page.missed) == (["4", "5"], 0)

    run(scenario())


@pytest.mark.parametrize("commit", [True, False])
def test_event_id_of_earlier_version_resumes_beyond_last_stable_offset(kiel_cluster, commit):
    kiel_cluster.create_topic("flights", 3)
    brokers = kiel_cluster.brokers

    async def scenario():
        await produce_history(brokers)
        async with TopicStream(brokers, "flights", max_wait_time=20) as stream, kiel.Producer(brokers) as other:
            async with transaction(brokers, commit) as producer:
                await produce(producer, 0, 4, 5)
                page = Page(Site(stream), OLD_ID_IN_TRANSACTION)
                await until(lambda: hasattr(stream, "_ends") and stream._ends.done())
                await asyncio.sleep(3 * web_stream.POLL_SECONDS)
            await until(lambda: stream.spectator_count)
            await produce(other, 0, 6)
            await until(lambda: "6" in page.data)
            assert (page.data, page.missed) == (["6"], 0)

    run(scenario())


@both_transports
@pytest.mark.parametrize("commit", [True, False])
def test_event_id_survives_process_that_knows_fewer_partitions(kiel_cluster, transport, commit):
    kiel_cluster.create_topic("flights", 1)
    brokers = kiel_cluster.brokers

    async def scenario():
        async with TopicStream(brokers, "flights", max_wait_time=20) as older, kiel.Admin(brokers) as admin:
            await admin.create_partitions({"flights": 2})
            # After an abort, the new partition has an offset but no record for the buffer.
            async with transaction(brokers, commit) as producer:
                await produce(producer, 1, 1, 2)
            assert list(older.offsets) == [0]
            page = transport(Site(older), "0.2")
            await until(lambda: older.spectator_count)
            async with kiel.Producer(brokers) as producer:
                await produce(producer, 0, 3)
                await page.until(1)
                assert page.last == "1.2"
                await produce(producer, 1, 4)
            await until(lambda: "4" in page.data)
            assert (page.data, page.missed) == (["3", "4"], 0)

    run(scenario())


@pytest.mark.parametrize("event_id, expected", [("1.7", ["2"]), (".7", ["1", "2"])])
def test_partition_that_does_not_exist_is_dropped_from_event_id(kiel_cluster, event_id, expected):
    kiel_cluster.create_topic("flights", 1)
    for value in 1, 2:
        kiel_cluster.produce("flights", value)

    async def scenario():
        async with TopicStream(kiel_cluster.brokers, "flights", latest=0, max_wait_time=20) as stream:
            page = Page(Site(stream), event_id)
            await until(lambda: page.last == "2")
            assert page.data == expected

    run(scenario())


@contextlib.asynccontextmanager
async def full_stream(size, **options):
    """Yield a stream with `size` records in its buffer, and a function that appends a record."""
    with ScriptedCluster() as cluster:
        cluster.topics["flights"] = {0: 1, 1: 1}
        cluster.append("flights", 0, batches.batch([b"0"] * size))
        async with TopicStream(cluster.addresses, "flights", kept=size, **options) as stream:
            yield stream, lambda value: cluster.append("flights", 0, batches.batch([b"%d" % value]))


def test_page_that_missed_nothing_does_not_scan_buffer():
    async def scenario():
        async with full_stream(100) as (stream, append):
            snapshot = stream.window.snapshot
            sizes = []
            stream.window.snapshot = lambda *args: sizes.append(len(list(snapshot(*args)))) or snapshot(*args)
            pages = [Page(Site(stream), event_ids.format_event_id({0: offset, 1: 0})) for offset in (100, 97)]
            await until(lambda: stream.spectator_count == 2)
            append(1)
            await until(lambda: all("1" in page.data for page in pages))
            assert [len(page.data) for page in pages] == [1, 4] and sizes == [3]

    run(scenario())


@pytest.mark.parametrize("last, accepted", [(None, False), ("0.0", True)], ids=["new", "resuming at oldest record"])
def test_live_events_do_not_wait_for_pages_that_catch_up(monkeypatch, last, accepted):
    """The clock advances by 1 ms for each filtered record, so a slice holds two."""
    pages = 40
    calls = []
    real_time = clock.now
    monkeypatch.setattr(clock, "now", lambda: real_time() + len(calls) / 1000)
    rendered = {}
    waits = []

    def render(record):
        rendered[record.value] = len(calls)
        return "%d%s" % (record.value, " " * 300)

    def send(self, entries, *args):
        waits.extend(len(calls) - rendered[entry.record.value] for entry in entries)
        return TopicStreamHandler.send(self, entries, *args)

    async def scenario():
        async with full_stream(2000, render=render) as (stream, append):
            live = Page(Site(stream, send=send), "2000.0")
            await until(lambda: stream.spectator_count)
            site = Site(stream, accepts=lambda self, record: calls.append(self) or accepted)
            for _ in range(pages):
                Page(site, last)
            await until(lambda: len(set(calls)) == pages)
            before = len(calls)
            for value in 1, 2, 3:
                append(value)
                await live.until(value)
            assert max(waits) < pages / 2
            # They take turns, and are far from done.
            assert before < len(calls) < 1000 * pages

    run(scenario())


def test_replay_holds_back_the_stream_only_after_a_further_buffer_of_records(monkeypatch):
    monkeypatch.setattr(clock, "now", lambda: 0.0)
    buffer = StreamBuffer(100, 2**30)

    def add(count):
        for _ in range(count):
            buffer.add(mock.Mock(partition=0, offset=buffer.end), "x" * 10000)

    add(100)
    browser = mock.Mock(**{"send.return_value.done.return_value": False})
    subscriber = Subscriber(mock.Mock(), buffer, browser, RecordFilter(lambda: False, bool), None)
    subscriber.resume({0: 0})
    subscriber.serve()
    add(50)
    assert subscriber.is_catching_up and not subscriber.is_starved
    add(100)
    assert subscriber.is_starved


def test_page_receives_its_whole_backlog_in_one_turn_without_encoding(monkeypatch):
    monkeypatch.setattr(clock, "now", lambda: 0.0)
    buffer = StreamBuffer(3000, 2**30)
    for offset in range(3000):
        buffer.add(types.SimpleNamespace(partition=0, offset=offset), "x" * 100)
    written = mock.Mock(**{"cancelled.return_value": False, "exception.return_value": None})
    browser = mock.Mock(**{"send.return_value": written})
    subscriber = Subscriber(mock.Mock(), buffer, browser, RecordFilter(lambda: False, bool), None)
    subscriber.resume({0: 10})
    subscriber.serve()
    sent = [entry for call in browser.send.call_args_list for entry in call.args[0]]
    assert [entry.offset for entry in sent] == list(range(10, 3000))
    assert all(entry.event is entry.encoded for entry in sent)
    assert not subscriber.is_catching_up


def test_page_that_stays_behind_is_logged_once(logbook):
    def accepts(self, record):
        time.sleep(0.1)
        return True

    async def scenario():
        async with full_stream(220) as (stream, _):
            Page(Site(stream), "220.0")
            page = Page(Site(stream, accepts=accepts), "0.0")
            await asyncio.sleep(22)
            await page.until(220)

    run(scenario())
    assert len(logbook.expect("1 of 2 browsers have not caught up with topic flights after 10 s")) == 1


def test_waiting_pages_share_one_retrying_lookup(kiel_cluster):
    kiel_cluster.create_topic("flights", 1)

    async def scenario():
        async with TopicStream(kiel_cluster.brokers, "flights") as stream:
            kiel_cluster.push_errors("offset", ["NOT_LEADER_OR_FOLLOWER"] * 10000)
            waits = []
            for _ in range(15):
                waits.append(asyncio.ensure_future(stream.catch_up("7")))
                await asyncio.sleep(0.1)
            kiel_cluster.track_requests()
            await asyncio.sleep(2)
            assert len(kiel_cluster.requests("offset")) < 10
            kiel_cluster.clear_errors("offset")
            assert await asyncio.gather(*waits) == ["7"] * 15

    run(scenario())


def test_page_does_not_wait_for_an_earlier_request_to_a_dead_leader(logbook):
    async def scenario(cluster):
        async with TopicStream(cluster.brokers[:1], "flights", metadata_max_age_ms=1000) as stream:
            cluster.set_rtt(2, 600000)
            earlier = asyncio.ensure_future(stream.catch_up("7"))
            await asyncio.sleep(1)
            cluster.set_leader("flights", 0, 1)
            await until(lambda: stream._consumer.cluster.leader("flights", 0) == 1)
            assert await asyncio.wait_for(stream.catch_up("7"), 5) == "7"
        await earlier

    with EmbeddedCluster(2) as cluster:
        cluster.create_topic("flights", 1, 2)
        cluster.set_leader("flights", 0, 2)
        run(scenario(cluster))
    logbook.allow("for a response from broker 2")
