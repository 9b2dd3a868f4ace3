"""Fan-out: browsers are isolated from each other, only slow ones miss records, and routing keys select recipients."""

import asyncio
import contextlib
import weakref

import pytest
from tornado import httpclient, web

from kiel.runtime import clock
from kiel.web import TopicStream, TopicStreamHandler
from kiel.web.health import problems
from kiel.web.stream import event_ids, fanout, subscriber
from tests.support import batches
from tests.support.scripted import ScriptedCluster
from tests.support.stream_clients import UPGRADE, Page, Site, WebSocketPage, open_websocket, run
from tests.support.waiting import until

both_transports = pytest.mark.parametrize("transport", [Page, WebSocketPage])


@contextlib.asynccontextmanager
async def streaming(partitions=1, **options):
    """Yield a connected stream, and a function that appends integers to its topic."""
    with ScriptedCluster() as cluster:
        cluster.topics["flights"] = dict.fromkeys(range(partitions), 1)

        def append(numbers):
            cluster.append("flights", 0, batches.batch([b"%d" % each for each in numbers]))

        async with TopicStream(cluster.addresses, "flights", **options) as stream:
            yield stream, append


async def connected(*pages):
    await until(lambda: all(page.last for page in pages))
    return pages


def texts(numbers):
    return list(map(str, numbers))


def modulo_100(record):
    return record.value % 100


# The two ways to select multiples of 100: (stream options, handler methods)
both_selections = pytest.mark.parametrize(
    "options, methods",
    [({}, {"accepts": lambda _, each: not modulo_100(each)}), ({"route": modulo_100}, {"routing_keys": lambda _: [0]})],
    ids=["filter", "route"],
)


@both_transports
@pytest.mark.parametrize("method", ["close", "finish", "end", "cut_off", "send_error"])
def test_closing_one_browser_leaves_others_connected(transport, method):
    handlers = []
    closed = []

    async def scenario():
        async with streaming() as (stream, append):
            site = Site(stream, prepare=lambda self: handlers.append(self), on_close=lambda self: closed.append(self))
            ending, other = await connected(transport(site), transport(Site(stream)))
            getattr(handlers[0], method)()
            assert stream.spectator_count == 1
            append([1])
            await other.until(1)
            await until(lambda: ending.ended.done() and closed)
            assert (ending.data, closed) == ([], handlers)
            # A session timer may fire after the browser has left.
            handlers[0].finish()
            handlers[0].close()

    run(scenario())


def test_close_during_access_check_makes_browser_reconnect():
    closed = []

    async def may_subscribe(self):
        asyncio.get_running_loop().call_soon(self.close, 4001, "logged out")
        return await asyncio.sleep(0, True)

    async def scenario():
        async with streaming() as (stream, append):
            append([1])
            await until(lambda: stream.offsets[0])
            site = Site(stream, may_subscribe=may_subscribe, on_close=lambda self: closed.append(self))
            page = Page(site)
            socket = await open_websocket("ws://" + site.address)
            await page.ended
            # An EventSource does not reconnect after any other status or content type.
            assert (page.code, page.headers["Content-Type"]) == (200, "text/event-stream")
            assert (page.data, page.last) == ([], None)
            assert await socket.read_message() is None
            assert (socket.close_code, socket.close_reason, stream.spectator_count) == (4001, "logged out", 0)
            await until(lambda: len(closed) == 2)

    run(scenario())


@both_transports
def test_filter_may_close_its_own_stream(transport):
    async def scenario():
        async with streaming() as (stream, append):
            site = Site(stream, accepts=lambda self, _: self.close() or True)
            ending, other = await connected(transport(site), transport(Site(stream)))
            append([1, 2])
            await other.until(2)
            await ending.ended
            assert ending.data == []

    run(scenario())


@pytest.mark.parametrize("error", [RuntimeError, asyncio.CancelledError])
def test_failing_handler_disconnects_only_its_browser(logbook, error):
    def fail(*_):
        raise error()

    async def scenario():
        async with streaming() as (stream, append):
            other = Page(Site(stream))
            await Page(Site(stream, send=fail)).ended
            append([1])
            await other.until(1)
            assert stream.spectator_count == 1 and not problems(stream)

    run(scenario())
    logbook.expect("writing to a browser failed for topic flights")


@pytest.mark.parametrize("job", range(3))
def test_cancelled_background_task_fails_liveness_and_disconnects_browsers(logbook, job):
    async def scenario():
        async with streaming() as (stream, _):
            (page,) = await connected(Page(Site(stream)))
            stream._jobs[job].cancel()
            await page.ended
            assert [each.is_fatal for each in problems(stream)] == [True]
            await Page(Site(stream)).ended

    run(scenario())
    assert len(logbook.expect("the stream of topic flights stopped")) == 1


@both_transports
@both_selections
def test_fast_browsers_get_whole_burst(transport, options, methods):
    async def scenario():
        async with streaming(kept=5, slow="disconnect", **options) as (stream, append):
            everything = Site(stream, routing_keys=lambda self: self.ALL_RECORDS)
            mine, admin = await connected(transport(Site(stream, **methods)), transport(everything))
            append(range(1000))
            await mine.until(10)
            await admin.until(1000)
            assert (mine.data, admin.data) == (texts(range(0, 1000, 100)), texts(range(1000)))

    run(scenario())


@both_selections
@pytest.mark.parametrize("own, missed", [(5, 0), (12, 7)])
def test_stalled_browser_misses_only_its_own_backlog(options, methods, own, missed):
    async def scenario():
        writable = asyncio.Future()

        def send(self, *arguments):
            return asyncio.gather(TopicStreamHandler.send(self, *arguments), writable)

        async with streaming(kept=5, **options) as (stream, append):
            (page,) = await connected(Page(Site(stream, send=send, **methods)))
            # The stream fetches the second batch only after it has dispatched the first.
            for numbers, end in (range(100 * own), 100 * own), ([1], 100 * own + 1):
                append(numbers)
                await until(lambda end=end: stream.offsets[0] == end)
            writable.set_result(None)
            await until(lambda: len(page.data) + page.missed == own)
            assert (page.data, page.missed) == (texts(range(100 * missed, 100 * own, 100)), missed)

    run(scenario())


@both_transports
@both_selections
@pytest.mark.parametrize("count, buffered", [(101, ["100"]), (99, [])])
def test_gap_is_reported_once_without_revealing_other_users_record_count(transport, options, methods, count, buffered):
    async def scenario():
        async with streaming(kept=10, **options) as (stream, append):
            append(range(1, count + 1))
            await until(lambda: stream.offsets[0] == count)
            site = Site(stream, **methods)
            page = transport(site, "0")
            await until(lambda: page.has_gap and page.data == buffered)
            assert page.missed == 1
            resumed = transport(site, page.last)
            # The next record evicts one, which would be another gap for a browser that is not connected yet.
            await until(lambda: stream.spectator_count == 2)
            append([200])
            await resumed.until(1)
            assert (resumed.data, resumed.missed, resumed.has_gap) == (["200"], 0, False)

    run(scenario())


def test_expensive_filter_yields_to_other_browsers(monkeypatch):
    calls = []
    real_time = clock.now
    monkeypatch.setattr(clock, "now", lambda: real_time() + len(calls) / 1000)

    async def scenario():
        async with streaming() as (stream, append):
            site = Site(stream, accepts=lambda self, record: calls.append(self) or True)
            pages = await connected(Page(site), Page(site))
            append(range(20))
            await until(lambda: all(page.data == texts(range(20)) for page in pages))
            assert len(set(calls[:4])) == 2

    run(scenario())


def test_routing_visits_only_matching_records(logbook):
    routes = {0: "ann", 1: "bob", 2: ["ann", "team"], 3: None, 5: {"team"}, 6: ("ann", 1), 7: "ann"}
    visited = []

    class Feed(TopicStreamHandler):
        async def routing_keys(self):
            return ["ann", "team", None]

        def accepts(self, record):
            visited.append(record.value)
            return record.value != 5

    async def scenario():
        async with streaming(route=lambda record: routes[record.value], latest=2) as (stream, append):
            site = Site(stream, Feed)
            (live,) = await connected(Page(site))
            append(range(8))
            await live.until(3)
            assert (live.data, visited) == (["0", "2", "7"], [0, 2, 5, 7])
            for page in Page(site), Page(site, "1"):
                await page.until(2)
                assert page.data == ["2", "7"]
            assert set(visited) == {0, 2, 5, 7}

    run(scenario())
    logbook.expect("flights[0] at offset 4 has no routing key")


@pytest.mark.parametrize("route, keys", [(modulo_100, None), (modulo_100, "ann"), (None, ["ann"]), (None, [])])
def test_invalid_routing_keys_respond_with_500(logbook, caplog, route, keys):
    async def scenario():
        async with streaming(route=route) as (stream, _):
            page = Page(Site(stream, routing_keys=lambda _: keys))
            await page.ended
            assert page.code == 500

    run(scenario())
    assert "UsageError: Handler.routing_keys()" in caplog.text
    for text in "Uncaught exception", "500 GET":
        logbook.expect(text)


@both_transports
@pytest.mark.parametrize("trigger", ["heartbeat", "close"])
def test_idle_browser_receives_current_position(monkeypatch, transport, trigger):
    for module in (fanout, subscriber) if trigger == "heartbeat" else ():
        monkeypatch.setattr(module, "HEARTBEAT_SECONDS", 0.03)

    async def scenario():
        async with streaming(route=modulo_100) as (stream, append):
            (page,) = await connected(transport(Site(stream, routing_keys=lambda _: [])))
            append(range(3))
            await until(lambda: stream.offsets[0] == 3)
            if trigger == "close":
                await stream.close()
            await until(lambda: page.last == "3")
            assert page.data == []

    run(scenario())


@both_transports
def test_long_event_id_is_compacted_and_logged_once(monkeypatch, logbook, transport):
    monkeypatch.setattr(event_ids, "MAX_LENGTH", 10)

    async def scenario():
        async with streaming(partitions=50, latest=0) as (stream, append):
            (page,) = await connected(transport(Site(stream)))
            compact = page.last
            append(range(3))
            await page.until(3)
            assert compact.startswith("~")
            for event_id in compact, ".".join("0" * 50):
                await transport(Site(stream), event_id).until(3)

    run(scenario())
    assert len(logbook.expect("large_client_header_buffers")) == 1


def test_backfill_memory_is_bounded():
    alive = weakref.WeakSet()
    counts = []

    class Value:
        def __init__(self, raw):
            alive.add(self)
            counts.append(len(alive))

    async def scenario():
        with ScriptedCluster() as cluster:
            cluster.topics["flights"] = dict.fromkeys(range(10), 1)
            for number in range(100):
                cluster.append("flights", number % 10, batches.batch([b"x" * 1000] * 10, timestamp=1000 * number))
            options = dict(render=lambda _: "", deserializer=Value, kept_bytes=30000, max_bytes=20000)
            async with TopicStream(cluster.addresses, "flights", **options) as stream:
                kept = [(entry.partition, entry.offset) for entry in stream.window.snapshot(None)]
                assert kept == [(partition, offset) for partition in (7, 8, 9) for offset in range(90, 100)]
                assert stream.offsets == dict.fromkeys(range(10), 100) and stream.window.missed({}) == 970

    run(scenario())
    assert max(counts) <= 120


@pytest.mark.parametrize("headers, accepted", [({}, 200), (UPGRADE, 101)])
def test_only_own_origin_is_allowed_by_default(logbook, headers, accepted):
    async def scenario():
        async with streaming() as (stream, _):
            site = Site(stream)
            own = "http://" + site.address.split("/")[0]
            pages = [Page(site, Origin=origin, **headers) for origin in (own, own + "0", "null")]
            await until(lambda: all(page.code for page in pages))
            assert [page.code for page in pages] == [accepted, 403, 403]

    run(scenario())
    logbook.expect("403 GET")


def test_only_allowed_origins_get_cors_headers(logbook):
    origin = "https://app.example"
    allow = "Access-Control-Allow-Origin"

    class Shared(TopicStreamHandler):
        def check_origin(self, other):
            return other == origin

    class OwnCors(web.RequestHandler):
        def set_default_headers(self):
            self.set_header(allow, "*")

        def options(self):
            self.set_status(200)

    async def preflight(site, origin):
        fetch = httpclient.AsyncHTTPClient().fetch
        response = await fetch(
            "http://" + site.address, method="OPTIONS", headers={"Origin": origin}, raise_error=False
        )
        return response.code, response.headers.get(allow)

    async def scenario():
        async with streaming() as (stream, _):
            site = Site(stream, Shared)
            own = Site(stream, type("Own", (Shared, OwnCors), {}))
            pages = await connected(Page(site, Origin=origin), Page(own, Origin=origin), Page(site))
            assert [page.headers.get(allow) for page in pages] == [origin, "*", None]
            assert [page.headers.get("Access-Control-Allow-Credentials") for page in pages] == ["true", None, None]
            assert await preflight(site, origin) == (204, origin)
            assert await preflight(own, origin) == (200, "*")
            assert await preflight(site, "https://other.example") == (403, None)

    run(scenario())
    logbook.expect("403 OPTIONS")
