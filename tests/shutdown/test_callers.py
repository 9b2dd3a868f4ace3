"""Who stops a consumer: a handler must be able to wait for its own stop, and a signal's callback is not the handler.

Python runs a ``signal.signal()`` handler inside the interrupted code, so the callback that it schedules inherits that
code's context variables.
"""

import asyncio
import signal

import pytest
from tornado import gen, ioloop

import kiel
from kiel.shutdown import graceful_shutdown
from tests.support.waiting import until

NEVER_MS = 3600000


@pytest.fixture
def cluster(kiel_cluster):
    for topic in "orders", "bills":
        kiel_cluster.create_topic(topic)
    kiel_cluster.produce("orders", "book")
    return kiel_cluster


@pytest.fixture
def interrupt():
    """A function that raises a signal, whose handler schedules the given callback."""
    previous = signal.getsignal(signal.SIGTERM)

    def raise_signal(callback):
        schedule = asyncio.get_running_loop().call_soon_threadsafe
        signal.signal(signal.SIGTERM, lambda *_: schedule(ioloop.IOLoop.current().spawn_callback, callback))
        signal.raise_signal(signal.SIGTERM)

    yield raise_signal
    signal.signal(signal.SIGTERM, previous)


class Service:
    """Runs `work` for the one order: as a handler, as `on_failure`, or in a share group. Only a flush sends a bill."""

    def __init__(self, cluster, kind="process", **settings):
        self.cluster = cluster
        self.kind = kind
        if kind == "share":
            self.consumer = kiel.ShareConsumer(cluster.brokers, "billing", ["orders"])
        else:
            settings.update(auto_offset_reset="earliest")
            self.consumer = kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], **settings)
        self.producer = kiel.Producer(cluster.brokers, linger_ms=100000)
        self.stopped = asyncio.Future()  # its result is the bills that were stored when the stop had finished

    async def start(self, work, **options):
        if self.kind == "share":
            async with kiel.Admin(self.cluster.brokers) as admin:
                await admin.alter_configs("group", {"billing": {"share.auto.offset.reset": "earliest"}})
        await asyncio.gather(self.consumer.connect(), self.producer.connect())
        if self.kind == "loop":
            self.work = kiel.consume_until_closed(self.consumer, "orders", work)
        elif self.kind == "on_failure":
            self.work = self.consumer.process(lambda _: 1 / 0, max_attempts=1, on_failure=lambda *_: work(None))
        else:
            self.work = self.consumer.process(work, on_failure="skip", **options)
        self.work = asyncio.ensure_future(self.work)

    def bill(self):
        self.producer.produce("bills", "book")

    def shut_down(self, timeout_ms=NEVER_MS):
        return kiel.shut_down(self.consumer, self.producer, timeout_ms=timeout_ms)

    def note_stopped(self, *_):
        self.stopped.set_result(self.cluster.values("bills"))

    async def assert_finished(self):
        await self.work
        await self.shut_down()
        assert self.cluster.values("bills") == ["book"]
        if self.kind != "share":
            async with kiel.Admin(self.cluster.brokers) as admin:
                assert await admin.committed("billing", ["orders"]) == {"orders": {0: 1}}

    # -- what a signal handler may schedule

    def function(self):
        self.shut_down().add_done_callback(self.note_stopped)

    async def task(self):
        await self.shut_down()
        self.note_stopped()

    @gen.coroutine
    def coroutine(self):
        yield self.shut_down()
        self.note_stopped()

    @gen.coroutine
    def closes(self):
        yield self.consumer.close()
        yield self.producer.close()
        self.note_stopped()

    @gen.coroutine
    def resumed_coroutine(self):
        yield gen.moment
        yield self.coroutine()


def native_handler(first, then):
    async def handle(_):
        await asyncio.sleep(0.001)
        await first()
        then()

    return handle


def tornado_handler(first, then):
    @gen.coroutine
    def handle(_):
        yield gen.sleep(0.001)
        yield first()
        then()

    return handle


def nested_handler(first, then):
    async def handle(record):
        await tornado_handler(first, then)(record)

    return handle


HANDLERS = {"native": native_handler, "tornado": tornado_handler, "nested": nested_handler}


@pytest.mark.parametrize("handler", ["native", "tornado"])
@pytest.mark.parametrize("stopper", ["function", "task", "coroutine", "closes"])
@pytest.mark.parametrize("kind", ["process", "on_failure", "share"])
def test_signals_callback_waits_for_the_interrupted_handler(cluster, interrupt, monkeypatch, kind, stopper, handler):
    monkeypatch.setattr(graceful_shutdown, "TASK_GRACE_SECONDS", 0.01)

    async def scenario():
        service = Service(cluster, kind)

        def compute():
            interrupt(getattr(service, stopper))
            return gen.sleep(0.1)

        await service.start(HANDLERS[handler](compute, service.bill))
        assert await service.stopped == ["book"]
        await service.assert_finished()

    asyncio.run(scenario())


@pytest.mark.parametrize("kind", ["process", "on_failure", "share"])
def test_signals_resumed_coroutine_waits_for_shutdown_if_the_handler_ends_soon(cluster, interrupt, monkeypatch, kind):
    monkeypatch.setattr(graceful_shutdown, "TASK_GRACE_SECONDS", 60)

    async def scenario():
        service = Service(cluster, kind)

        def compute():
            interrupt(service.resumed_coroutine)
            return until(lambda: service.consumer.closing)

        await service.start(native_handler(compute, service.bill))
        assert await service.stopped == ["book"]
        await service.assert_finished()

    asyncio.run(scenario())


@pytest.mark.parametrize("kind", ["process", "on_failure", "share"])
def test_signals_resumed_coroutine_waits_for_a_flush_if_the_handler_is_slow(cluster, interrupt, monkeypatch, kind):
    monkeypatch.setattr(graceful_shutdown, "TASK_GRACE_SECONDS", 0.01)

    async def scenario():
        service = Service(cluster, kind)

        def compute():
            service.bill()
            interrupt(service.resumed_coroutine)
            return service.stopped

        await service.start(native_handler(compute, lambda: None))
        assert await service.stopped == ["book"]
        await service.assert_finished()

    asyncio.run(scenario())


@pytest.mark.parametrize("stopper", ["function", "coroutine"])
def test_signals_callback_does_not_shorten_the_wait_for_a_loops_handler(cluster, interrupt, monkeypatch, stopper):
    monkeypatch.setattr(graceful_shutdown, "ACKNOWLEDGE_WAIT_SECONDS", 0.01)

    async def scenario():
        service = Service(cluster, "loop")

        def compute():
            interrupt(getattr(service, stopper))
            return gen.sleep(0.2)

        await service.start(native_handler(compute, service.bill))
        assert await service.stopped == ["book"]
        await service.assert_finished()

    asyncio.run(scenario())


@pytest.mark.parametrize("stopper", ["function", "coroutine"])
def test_signals_callback_is_not_refused_during_a_slow_rebalance_callback(cluster, interrupt, monkeypatch, stopper):
    monkeypatch.setattr(graceful_shutdown, "TASK_GRACE_SECONDS", 0.01)

    async def scenario():
        async def load_state(*_):
            interrupt(getattr(service, stopper))
            await asyncio.sleep(0.2)
            service.bill()

        service = Service(cluster, post_rebalance_callback=load_state)
        await service.producer.connect()
        await service.consumer.connect()
        assert await asyncio.wait_for(service.stopped, 60) == ["book"]
        assert service.consumer.closing

    asyncio.run(scenario())


@pytest.mark.parametrize("options", [{}, {"drain_ms": 0}], ids=["default", "no_drain"])
def test_signals_task_waits_for_shutdown_if_the_callback_ends_soon(cluster, interrupt, monkeypatch, options):
    monkeypatch.setattr(graceful_shutdown, "TASK_GRACE_SECONDS", 60)

    async def scenario():
        async def stop():
            await kiel.shut_down(service.consumer, service.producer, **options)
            service.note_stopped()

        async def load_state(*_):
            interrupt(stop)
            await asyncio.sleep(0.1)
            service.bill()

        service = Service(cluster, post_rebalance_callback=load_state)
        await service.producer.connect()
        await service.consumer.connect()
        assert await asyncio.wait_for(service.stopped, 60) == ["book"]
        assert repr(service.consumer).endswith("closed>")

    asyncio.run(scenario())


@pytest.mark.parametrize("call", ["shut_down", "close"])
@pytest.mark.parametrize("handler", list(HANDLERS))
@pytest.mark.parametrize("kind", ["process", "on_failure", "share"])
def test_handler_waits_for_its_own_stop(cluster, monkeypatch, kind, handler, call):
    monkeypatch.setattr(graceful_shutdown, "TASK_GRACE_SECONDS", 0.05)

    async def scenario():
        service = Service(cluster, kind)
        stop = service.shut_down if call == "shut_down" else service.consumer.close
        await service.start(HANDLERS[handler](stop, service.bill))
        await service.assert_finished()

    asyncio.run(scenario())


@pytest.mark.parametrize("limit", ["shutdown", "handler", "drain"])
def test_handler_that_waits_for_shutdown_is_not_held_past_its_time_limit(cluster, monkeypatch, limit):
    monkeypatch.setattr(graceful_shutdown, "TASK_GRACE_SECONDS", 60)
    limits = dict(dict.fromkeys(("shutdown", "handler", "drain"), NEVER_MS), **{limit: 8000})

    async def scenario():
        service = Service(cluster, rebalance_drain_ms=limits["drain"])
        handler = tornado_handler(lambda: service.shut_down(limits["shutdown"]), service.bill)
        await service.start(handler, handler_timeout_ms=limits["handler"])
        await service.assert_finished()

    asyncio.run(scenario())


def test_process_waits_for_a_close_that_its_running_handler_has_scheduled(cluster):
    async def scenario():
        service = Service(cluster)

        def schedule_close():
            ioloop.IOLoop.current().add_callback(service.consumer.close)
            return until(lambda: service.consumer.closing)

        await service.start(native_handler(schedule_close, service.bill))
        await service.work
        assert repr(service.consumer).endswith("closed>")
        await service.assert_finished()

    asyncio.run(scenario())
