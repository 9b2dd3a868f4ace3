"""A stream's access checks fail closed, its deserializer is awaited, and cancellation leaves nothing open."""

import asyncio
import concurrent.futures
import contextlib

import pytest
from tornado import gen, web

import kiel
from kiel.web import TopicStream, TopicStreamHandler
from kiel.web.health import problems
from tests.support.processing_helpers import member, produce_orders
from tests.support.stream_clients import UPGRADE, Page, Site, run
from tests.support.waiting import until


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)
    return kiel_cluster.brokers


async def coroutine(result):
    return result


def executor_future(result):
    future = concurrent.futures.Future()
    future.set_result(result)
    return future


def generator(result):
    yield result


AWAITABLES = [coroutine, executor_future, gen.coroutine(lambda result: result), lambda x: coroutine(coroutine(x))]


async def status(target, **headers):
    page = Page(target, **headers)
    await until(lambda: page.code)
    await page.leave()
    return page.code


class Query:
    """An awaitable that is neither a coroutine nor a Future."""

    def __init__(self, result):
        self.result = result

    def __await__(self):
        return coroutine(self.result).__await__()


async def statuses(target):
    """Return the status of an SSE request and of a WebSocket handshake."""
    return [await status(target), await status(target, **UPGRADE)]


ADMITTED = [200, 101]
REFUSED = [403, 403]


def test_may_subscribe_admits_only_on_a_true_value(brokers, logbook):
    async def scenario():
        async with TopicStream(brokers, "orders") as stream:
            target = Site(stream, may_subscribe=lambda self: wrap(result))
            for wrap in [lambda result: result, *AWAITABLES, Query, lambda x: coroutine(Query(x))]:
                for result in None, False, b"", True, "ann":
                    assert await statuses(target) == (ADMITTED if result else REFUSED), (wrap, result)

    run(scenario())
    logbook.expect("403 GET")


def test_may_subscribe_may_return_a_model_that_awaits_to_itself(brokers):
    user = Query(None)
    user.result = user

    async def scenario():
        async with TopicStream(brokers, "orders") as stream:
            assert await statuses(Site(stream, may_subscribe=lambda self: coroutine(user))) == ADMITTED

    run(scenario())


def test_may_subscribe_that_fails_or_responds_opens_no_stream(brokers, logbook):
    async def fail(error):
        raise error

    def redirect(self):
        self.redirect("/login")
        return True

    cases = [
        (lambda self: 1 / 0, 500),
        (lambda self: fail(ConnectionError()), 500),
        (generator, 500),
        (lambda self: coroutine(generator(True)), 500),
        (lambda self: fail(web.HTTPError(401)), 401),
        (redirect, 302),
        (lambda self: self.redirect("/login"), 302),
    ]

    async def scenario():
        async with TopicStream(brokers, "orders") as stream:
            for hook, code in cases:
                assert (
                    await statuses(Site(stream, may_subscribe=hook, routing_keys=lambda self: reached.append(self)))
                    == [code] * 2
                )

    reached = []
    run(scenario())
    assert not reached
    for text in "401 GET", "500 GET", "Uncaught exception":
        logbook.expect(text)


class OldRules:
    def authorize(self):
        return self.current_user


class RulesFirst(OldRules, TopicStreamHandler):
    pass


class RulesLast(TopicStreamHandler, OldRules):
    def may_subscribe(self):
        return True


class RulesPerRequest(TopicStreamHandler):
    def prepare(self):
        self.authorize = lambda: True


@pytest.mark.parametrize("handler", [RulesFirst, RulesLast, RulesPerRequest])
def test_handler_that_defines_authorize_refuses_every_request(brokers, logbook, caplog, handler):
    async def scenario():
        async with TopicStream(brokers, "orders") as stream:
            assert await statuses(Site(stream, handler)) == [500, 500]

    run(scenario())
    assert "%s.authorize() is no longer called" % handler.__name__ in caplog.text
    assert "rename it to may_subscribe()" in caplog.text
    for text in "500 GET", "Uncaught exception":
        logbook.expect(text)


def test_may_subscribe_of_a_later_base_class_applies(brokers, logbook):
    class Base(web.RequestHandler):
        def may_subscribe(self):
            return self.current_user

    class Feed(TopicStreamHandler, Base):
        pass

    async def scenario():
        async with TopicStream(brokers, "orders") as stream:
            assert await statuses(Site(stream, Feed)) == REFUSED
            assert await statuses(Site(stream, Feed, get_current_user=lambda self: "ann")) == ADMITTED

    run(scenario())
    logbook.expect("403 GET")


def test_async_check_origin_responds_with_500(brokers, logbook):
    async def scenario():
        async with TopicStream(brokers, "orders") as stream:
            target = Site(stream, check_origin=lambda self, origin: coroutine(False))
            for headers in {}, UPGRADE:
                assert await status(target, Origin="http://other.example", **headers) == 500

    run(scenario())
    for text in "500 GET", "Uncaught exception":
        logbook.expect(text)


def test_awaitable_filter_or_render_result_hides_record(brokers, logbook, caplog):
    wrappers = [*AWAITABLES[:3], generator, bool, bool]

    def render(record):
        return coroutine("4") if record.value == 4 else str(record.value)

    async def scenario():
        await produce_orders(brokers, 6)
        async with TopicStream(brokers, "orders", render=render) as stream:
            page = Page(Site(stream, accepts=lambda self, record: wrappers[record.value](True)))
            await until(lambda: "5" in page.data)
        await page.ended
        assert page.data == ["5"]

    run(scenario())
    assert "render returned an awaitable" in caplog.text
    logbook.expect("accepts")
    logbook.expect("render")


def test_filter_assigned_after_connect_applies_to_later_records(brokers):
    async def scenario():
        handlers = []
        async with TopicStream(brokers, "orders") as stream:
            page = Page(Site(stream, prepare=lambda self: handlers.append(self)))
            await until(lambda: stream.spectator_count)
            handlers[0].accepts = lambda record: record.value % 2
            await produce_orders(brokers, 4)
            await until(lambda: "3" in page.data)
        await page.ended
        assert page.data == ["1", "3"]

    run(scenario())


@pytest.mark.parametrize("on_error", ["skip", "raise"])
def test_stream_survives_deserializer_outage(brokers, logbook, on_error):
    failures = {b"1": 2, b"4": float("inf")}

    async def deserialize(raw):
        if failures.get(raw):
            failures[raw] -= 1
            raise ConnectionError("registry down")
        return int(raw)

    async def scenario():
        await produce_orders(brokers, 3)
        options = dict(deserializer=deserialize, on_error=on_error, retry_backoff_ms=1, max_wait_time=50)
        async with TopicStream(brokers, "orders", **options) as stream:
            page = Page(Site(stream))
            await produce_orders(brokers, 3, first=3)
            await until(lambda: problems(stream))
            assert not any(problem.is_fatal for problem in problems(stream))
            failures.clear()
            await page.until(6)
            assert not problems(stream)
        await page.ended
        assert page.data == list("012345")

    run(scenario())
    logbook.expect("registry down")


def test_deserializer_outage_does_not_fail_liveness(brokers, logbook):
    def deserialize(raw):
        raise ConnectionError("registry down")

    async def scenario():
        await produce_orders(brokers, 1)
        async with member(brokers, deserializer=deserialize) as consumer:
            while not consumer.health()["held"]:
                await consumer.consume("orders")
            assert problems(consumer, stuck_ms=-1) == []

    run(scenario())
    logbook.expect("registry down")


def test_cancelled_close_still_closes_stream(brokers):
    async def scenario():
        for count in range(1, 6):
            stream = TopicStream(brokers, "orders")
            await stream.connect()
            page = Page(Site(stream))
            await until(lambda stream=stream: stream.spectator_count)
            closing = asyncio.ensure_future(stream.close())
            for _ in range(count):
                await asyncio.sleep(0)
            closing.cancel()
            await asyncio.wait_for(page.ended, 20)
            await until(lambda stream=stream: stream.client.cluster.stopped)

    run(scenario())


@pytest.mark.parametrize("cancel", [False, True])
def test_interrupted_connect_leaves_nothing_open(brokers, cancel):
    async def scenario():
        await produce_orders(brokers, 3)
        before = asyncio.all_tasks()
        for count in [*range(10), *range(10, 200, 7)]:
            stream = TopicStream(brokers, "orders")
            client = stream.client
            connecting = asyncio.ensure_future(stream.connect())
            for _ in range(count):
                await asyncio.sleep(0)
            if not (cancel and connecting.cancel()):
                await stream.close()
            with contextlib.suppress(asyncio.CancelledError, kiel.ClosedError):
                await connecting
            assert client.cluster is None or client.cluster.stopped
            await until(lambda: asyncio.all_tasks() <= before)

    run(scenario())


def test_cancelled_run_until_stopped_cancels_only_its_own_tasks():
    async def scenario():
        caller_future = asyncio.Future()
        before = asyncio.all_tasks()
        running = asyncio.ensure_future(kiel.run_until_stopped(None, caller_future, asyncio.Event().wait()))
        await asyncio.sleep(0)
        running.cancel()
        await until(lambda: asyncio.all_tasks() <= before)
        assert not caller_future.done()

    run(scenario())


def test_shutdown_continues_after_cancellation(brokers):
    async def scenario():
        async with TopicStream(brokers, "orders") as stream, kiel.Producer(brokers) as producer:
            running = asyncio.ensure_future(kiel.run_until_stopped(None, stream, producer, asyncio.sleep(0)))
            while not stream.client.closing:
                await asyncio.sleep(0)
            assert running.cancel()
            await until(lambda: producer.closing)

    run(scenario())
