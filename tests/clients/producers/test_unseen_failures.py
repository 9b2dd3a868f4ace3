"""flush() and close() raise RecordsLostError for failures that the application has not seen."""

import asyncio
import concurrent.futures
import contextvars
import datetime
import gc
import threading
import traceback
import types
import weakref

import pytest
from tornado import gen
from tornado.ioloop import IOLoop, PeriodicCallback

import kiel
from kiel.producing import origins, unseen_failures
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.waiting import block_until, failure

pytestmark = pytest.mark.embedded


@pytest.fixture(autouse=True)
def without_garbage_collector(logbook):
    """No report may depend on when a Future is freed."""
    gc.disable()
    yield
    gc.enable()
    logbook.allow("records")
    logbook.allow("has been refused")


def partitioner(key, partitions):
    return partitions[int(key or 0)]


def new_producer(cluster, **options):
    options = dict(delivery_timeout_ms=2000, partitioner=partitioner, allow_auto_create_topics=False, **options)
    return connected(kiel.Producer(cluster.brokers, **options))


def refused(cluster, producer):
    cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"])
    return producer.produce("events", 1)


def in_outage(cluster, producer):
    cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * 1000)
    return producer.produce("events", 1)


def broken_iterable():
    yield 1
    raise KeyError("the cursor broke")


FAILURES = {
    "broker error": refused,
    "outage": in_outage,
    "serializer": lambda _, producer: producer.produce("events", object()),
    "partitioner": lambda _, producer: producer.produce("events", 1, key="not a number"),
    "too large": lambda _, producer: producer.produce("events", "x" * 9000000),
    "missing topic": lambda _, producer: producer.produce("evnets", 1),
    "invalid topic": lambda _, producer: producer.produce("t" * 40000, 1),
    "many": lambda _, producer: producer.produce_many("events", [1, object(), 2]),
    "many, missing topic": lambda _, producer: producer.produce_many("evnets", [1, 2]),
}


@pytest.mark.parametrize("call", ["flush", "close"])
@pytest.mark.parametrize("cause", sorted(FAILURES))
@on_loop(timeout=60)
def test_discarded_failure_is_raised_once(cluster, cause, call):
    producer = yield new_producer(cluster)
    FAILURES[cause](cluster, producer)
    error = yield failure(getattr(producer, call)())
    assert isinstance(error, kiel.RecordsLostError) and error.count == 1
    assert isinstance(error.cause, kiel.ProduceError) and str(error.cause) in str(error)
    yield getattr(producer, call)()
    yield producer.close()


@pytest.mark.parametrize("cause", sorted(FAILURES))
@on_loop(timeout=60)
def test_failure_that_was_received_or_read_by_a_callback_raises_nothing_more(cluster, cause):
    producer = yield new_producer(cluster)
    assert isinstance((yield failure(FAILURES[cause](cluster, producer))), kiel.ProduceError)
    ended = []
    FAILURES[cause](cluster, producer).add_done_callback(lambda sent: ended.append(sent.exception()))
    yield producer.flush()
    yield producer.close()
    assert isinstance(ended[0], kiel.ProduceError)


@pytest.mark.parametrize("call", ["flush", "close"])
@pytest.mark.parametrize("cause", ["broker error", "serializer", "many"])
@on_loop(timeout=60)
def test_callback_that_reads_nothing_hides_no_failure(cluster, cause, call):
    producer = yield new_producer(cluster)
    sent = FAILURES[cause](cluster, producer)
    pending = {sent}
    sent.add_done_callback(pending.discard)
    error = yield failure(getattr(producer, call)())
    assert isinstance(error, kiel.RecordsLostError) and error.count == 1 and not pending
    yield producer.close()


@pytest.mark.parametrize("cause", sorted(FAILURES))
@on_loop(timeout=60)
def test_failure_of_a_held_future_is_raised(cluster, cause):
    producer = yield new_producer(cluster)
    held = FAILURES[cause](cluster, producer)
    assert (yield failure(producer.flush())).cause is held.exception()
    yield producer.close()


def run(cluster, scenario):
    """Run ``scenario(producer)``, which must leave nothing for close() to raise."""

    async def main():
        async with kiel.Producer(cluster.brokers, linger_ms=20) as producer:
            await scenario(producer)

    asyncio.run(main())


async def lost_records(producer):
    try:
        await producer.flush()
    except kiel.RecordsLostError as error:
        return error.count
    return 0


async def awaited(sent):
    await sent


@gen.coroutine
def yielded(sent):
    yield sent


async def read_after_wait(sent):
    await asyncio.wait([sent])
    sent.result()


READERS = {
    "await": awaited,
    "yield": yielded,
    "gather": asyncio.gather,
    "multi": lambda sent: gen.multi([sent]),
    "shield": asyncio.shield,
    "with_timeout": lambda sent: gen.with_timeout(datetime.timedelta(seconds=30), sent),
    "wait": read_after_wait,
}


@pytest.mark.parametrize("cause", ["broker error", "serializer", "many"])
@pytest.mark.parametrize("reader", sorted(READERS))
def test_every_way_to_receive_a_failure_counts(cluster, reader, cause):
    async def scenario(producer):
        with pytest.raises(kiel.ProduceError):
            await READERS[reader](FAILURES[cause](cluster, producer))

    run(cluster, scenario)


def test_flush_does_not_raise_what_another_task_awaits(cluster):
    async def scenario(producer):
        waiting = asyncio.ensure_future(awaited(refused(cluster, producer)))
        await producer.flush()
        assert isinstance(waiting.exception(), kiel.ProduceError)

    run(cluster, scenario)


def run_periodically_once(call):
    periodic = PeriodicCallback(lambda: periodic.stop() or call(), 1)
    periodic.start()


SCHEDULERS = {
    "PeriodicCallback": run_periodically_once,
    "add_callback": lambda call: IOLoop.current().add_callback(call),
    "spawn_callback": lambda call: IOLoop.current().spawn_callback(call),
    "call_later": lambda call: IOLoop.current().call_later(0.001, call),
    "call_soon": lambda call: asyncio.get_running_loop().call_soon(call),
}


@pytest.mark.parametrize("cause", ["broker error", "serializer", "many"])
@pytest.mark.parametrize("scheduler", sorted(SCHEDULERS))
def test_failure_of_a_scheduled_call_is_raised(cluster, logbook, scheduler, cause):
    async def scenario(producer):
        SCHEDULERS[scheduler](lambda: FAILURES[cause](cluster, producer))
        await asyncio.sleep(1)
        assert await lost_records(producer) == 1

    run(cluster, scenario)
    logbook.allow("Exception in callback")


# Each function imitates an agent's instrumentation of asyncio.
AGENT = """
def observe(future):
    future.add_done_callback(lambda done: done.exception())
    return future

def observe_result(future):
    def callback(done):
        try:
            done.result()
        except Exception:
            pass
    future.add_done_callback(callback)
    return future

async def traced(awaitable):
    return await awaitable

def run_handle(handle):
    handle._context.run(handle._callback, *handle._args)
"""


@pytest.fixture(params=["ddtrace.contrib.asyncio", "opentelemetry.instrumentation.asyncio", "sentry_sdk.integrations"])
def agent(request):
    module = types.ModuleType(request.param)
    exec(AGENT, vars(module))
    return module


@pytest.mark.parametrize("cause", ["broker error", "serializer"])
@pytest.mark.parametrize("read", ["observe", "observe_result"])
def test_read_by_a_tracing_agent_hides_no_failure(cluster, agent, read, cause):
    async def scenario(producer):
        await asyncio.wait([getattr(agent, read)(FAILURES[cause](cluster, producer))])
        assert await lost_records(producer) == 1

    run(cluster, scenario)


@pytest.mark.parametrize("cause", ["broker error", "serializer"])
def test_traced_periodic_callback_hides_no_failure(cluster, logbook, agent, cause):
    def create_task(loop, coroutine, **options):
        return asyncio.Task(agent.traced(agent.traced(coroutine)), loop=loop, **options)

    async def scenario(producer):
        asyncio.get_running_loop().set_task_factory(create_task)
        run_periodically_once(lambda: agent.observe(FAILURES[cause](cluster, producer)))
        await asyncio.sleep(1)
        assert await lost_records(producer) == 1

    run(cluster, scenario)
    logbook.allow("Exception in callback")


@pytest.mark.parametrize("cause", ["broker error", "serializer"])
def test_failure_that_passes_through_a_tracing_agent_is_seen(cluster, monkeypatch, agent, cause):
    async def scenario(producer):
        with pytest.raises(kiel.ProduceError):
            await agent.traced(agent.observe(FAILURES[cause](cluster, producer)))

    monkeypatch.setattr(asyncio.Handle, "_run", agent.run_handle)
    run(cluster, scenario)


@pytest.mark.real_time
@pytest.mark.parametrize("read", ["observe", "observe_result"])
def test_read_by_a_tracing_agent_hides_no_blocking_failure(cluster, agent, read):
    refuse_next(cluster)
    with pytest.raises(kiel.RecordsLostError), kiel.BlockingProducer(cluster.brokers) as producer:
        getattr(agent, read)(producer.produce("events", 1))


def test_failure_in_a_list_that_a_callback_returns_is_raised(cluster, logbook):
    async def scenario(producer):
        IOLoop.current().add_callback(lambda: [refused(cluster, producer)])
        await asyncio.sleep(1)
        assert await lost_records(producer) == 1

    run(cluster, scenario)
    logbook.allow("Exception in callback")


def with_short_timeout(awaitable):
    return gen.with_timeout(datetime.timedelta(milliseconds=1), awaitable)


ABANDONING = {
    "with_timeout of a list": lambda sent: with_short_timeout([sent]),
    "with_timeout of gather": lambda sent: with_short_timeout(asyncio.gather(sent)),
    "with_timeout": with_short_timeout,
    "with_timeout of shield": lambda sent: with_short_timeout(asyncio.shield(sent)),
    "wait_for": lambda sent: asyncio.wait_for(sent, 0.001),
    "wait_for of multi": lambda sent: asyncio.wait_for(gen.multi([sent]), 0.001),
    "shielded wait_for": lambda sent: asyncio.wait_for(asyncio.shield(sent), 0.001),
}


@pytest.mark.parametrize("wait", sorted(ABANDONING))
def test_failure_after_an_expired_wait_is_raised(cluster, logbook, wait):
    async def scenario(producer):
        with pytest.raises(TimeoutError):
            await ABANDONING[wait](refused(cluster, producer))
        assert await lost_records(producer) == 1

    run(cluster, scenario)
    logbook.allow("after timeout")
    logbook.allow("Multiple exceptions")


@pytest.mark.parametrize("until", [asyncio.ALL_COMPLETED, asyncio.FIRST_EXCEPTION])
def test_wait_that_ignores_the_outcome_has_seen_nothing(cluster, until):
    async def scenario(producer):
        await asyncio.wait([refused(cluster, producer), gen.sleep(1)], return_when=until)
        assert await lost_records(producer) == 1

    run(cluster, scenario)


def test_gather_that_is_read_after_wait_has_seen_its_failure(cluster):
    async def scenario(producer):
        gathered = asyncio.gather(refused(cluster, producer), return_exceptions=True)
        await asyncio.wait([gathered])
        assert isinstance(gathered.result()[0], kiel.ProduceError)
        await producer.flush()

    run(cluster, scenario)


@gen.coroutine
def lost_in_gen_coroutine(producer, rounds, work):
    """Return the result of a flush after each round of `work`."""
    counts = []
    for index in range(rounds):
        work(index)
        yield gen.sleep(1)
        try:
            yield producer.flush()
            counts.append(0)
        except kiel.RecordsLostError as error:
            counts.append(error.count)
    return counts


async def lost_in_task(producer, rounds, work):
    counts = []
    for index in range(rounds):
        work(index)
        await asyncio.sleep(1)
        counts.append(await lost_records(producer))
    return counts


@pytest.mark.parametrize("in_helper", [False, True])
@pytest.mark.parametrize("loop", [lost_in_task, lost_in_gen_coroutine])
def test_own_flush_raises_after_another_came_first(cluster, loop, in_helper):
    async def scenario(producer):
        def work(index):
            if index == 1:
                (gen.coroutine(refused) if in_helper else refused)(cluster, producer)

        # Every coroutine below inherits this one's context.
        await producer.produce("events", 0)
        own = asyncio.ensure_future(loop(producer, 3, work))
        handlers = []
        while not own.done():
            await asyncio.sleep(0.3)
            handlers.append(await asyncio.ensure_future(lost_records(producer)))
        assert own.result() == [0, 1, 0]
        assert sum(handlers) == 1

    run(cluster, scenario)


@pytest.mark.parametrize("in_helper", [False, True])
def test_flush_of_a_helper_raises_after_another_came_first(cluster, in_helper):
    async def loop(producer):
        await producer.flush()
        (gen.coroutine(refused) if in_helper else refused)(cluster, producer)
        await asyncio.sleep(2)
        return [await lost_in_gen_coroutine(producer, 1, lambda _: None) for _ in range(2)]

    async def scenario(producer):
        own = asyncio.ensure_future(loop(producer))
        await asyncio.sleep(1)
        assert await lost_records(producer) == 1
        assert await own == [[1], [0]]

    run(cluster, scenario)


@pytest.mark.parametrize("has_own_loop", [True, False])
def test_consume_loop_learns_of_its_helpers_failure_in_the_first_batch(cluster, has_own_loop):
    async def scenario(producer):
        counts = asyncio.Future()

        @gen.coroutine
        def handle(_):
            gen.coroutine(refused)(cluster, producer)
            yield gen.sleep(0)
            by_request = yield asyncio.create_task(lost_records(producer), context=contextvars.Context())
            counts.set_result((by_request, (yield lost_records(producer))))

        cluster.produce("orders", 1)
        async with kiel.SingleConsumer(cluster.brokers) as consumer:
            if has_own_loop:
                await handle(await consumer.consume("orders", start=consumer.BEGINNING))
            else:
                kiel.consume_until_closed(consumer, "orders", handle, start=consumer.BEGINNING)
            assert await counts == (1, 1)

    run(cluster, scenario)


def test_close_raises_an_own_failure_after_another_flush_came_first(cluster):
    async def scenario(producer):
        refused(cluster, producer)
        assert await asyncio.ensure_future(lost_records(producer)) == 1

    with pytest.raises(kiel.RecordsLostError):
        run(cluster, scenario)


def test_failure_that_is_read_after_another_flush_is_not_raised_again(cluster):
    async def scenario(producer):
        sent = refused(cluster, producer)
        assert await asyncio.ensure_future(lost_records(producer)) == 1
        assert isinstance(sent.exception(), kiel.ProduceError)
        assert await lost_records(producer) == 0

    run(cluster, scenario)


@pytest.mark.parametrize("flushes", [False, True])
def test_failing_request_handlers_leave_bounded_state(cluster, flushes):
    def alive():
        gc.collect()
        kinds = origins.Origin, unseen_failures.Failure, unseen_failures.FailureCount
        return sum(type(each) in kinds for each in gc.get_objects())

    async def handler(producer):
        producer.produce("events", object())
        if flushes:
            assert await lost_records(producer) == 1

    async def scenario(producer):
        await producer.flush()
        before = alive()
        for _ in range(1000):
            await asyncio.ensure_future(handler(producer))
        assert alive() - before < 4 * unseen_failures.MAX_HELPERS
        assert await lost_records(producer) == (0 if flushes else 1000)

    run(cluster, scenario)


@pytest.mark.parametrize("message", [1, object()], ids=["valid", "invalid"])
def test_periodic_callback_leaves_bounded_state(cluster, message):
    def alive():
        gc.collect()
        return sum(type(each) in (origins.Origin, origins.HelperCounts) for each in gc.get_objects())

    async def scenario(producer):
        before = alive()
        counted = asyncio.Future()

        def tick(remaining):
            producer.produce("events", message)
            if remaining:
                IOLoop.current().call_later(0.01, tick, remaining - 1)
            else:
                counted.set_result(alive())

        IOLoop.current().add_callback(tick, 299)
        assert await counted - before < 100
        assert await lost_records(producer) == (0 if message == 1 else 300)

    run(cluster, scenario)


@pytest.mark.parametrize("messages", [{"a": 1}, "text", bytearray(b"text"), broken_iterable])
@on_loop()
def test_discarded_error_of_produce_many_is_raised(cluster, logbook, messages):
    producer = yield new_producer(cluster)
    yield producer.produce("events", 0)
    producer.produce_many("events", messages() if callable(messages) else messages)
    error = yield failure(producer.close())
    assert isinstance(error.cause, KeyError if callable(messages) else kiel.ConfigurationError)
    assert cluster.values("events") == [0] + [1] * callable(messages)
    logbook.allow("never retrieved")


@on_loop()
def test_generator_that_close_cuts_short_is_reported(cluster, logbook):
    producer = yield new_producer(cluster)
    producer.produce_many("events", (number for number in range(10)))
    assert isinstance((yield failure(producer.close())).cause, kiel.ClosedError)
    logbook.allow("never retrieved")


@on_loop()
def test_overlapping_flushes_all_raise(cluster):
    producer = yield new_producer(cluster)
    refused(cluster, producer)
    errors = yield [failure(producer.flush()) for _ in range(3)]
    assert [each.count for each in errors] == [1, 1, 1]
    yield producer.close()


@on_loop()
def test_discarded_flush_leaves_its_error_to_the_next(cluster):
    producer = yield new_producer(cluster)
    refused(cluster, producer)
    for _ in range(3):
        producer.flush()
    yield gen.sleep(1)
    assert (yield failure(producer.close())).count == 1


@on_loop()
def test_transaction_reports_a_failure_only_at_its_commit(cluster):
    producer = yield connected(kiel.Producer(cluster.brokers, transactional_id="unseen"))
    transaction = yield producer.transaction().begin()
    transaction.produce("events", object())
    assert isinstance((yield failure(transaction.commit())), kiel.TransactionAbortedError)
    yield producer.close()


def refuse_next(cluster):
    cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"])


@pytest.mark.parametrize("method, message", [("produce", 1), ("produce_many", [1])])
def test_failure_of_a_cancelled_call_is_raised(cluster, method, message):
    async def scenario():
        async with kiel.Producer(cluster.brokers) as producer:
            refuse_next(cluster)
            getattr(producer, method)("events", message).cancel()

    with pytest.raises(kiel.RecordsLostError, match="TOPIC_AUTHORIZATION_FAILED"):
        asyncio.run(scenario())


@pytest.mark.parametrize("call", ["flush", "close"])
def test_cancelled_call_leaves_its_error_to_the_next(cluster, call):
    async def wait(producer):
        producer.produce("events", object())
        await getattr(producer, call)()

    async def scenario(iterations):
        producer = kiel.Producer(cluster.brokers)
        await producer.connect()
        task = asyncio.Task(wait(producer), loop=asyncio.get_running_loop(), eager_start=True)
        for _ in range(iterations):
            await asyncio.sleep(0)
        if not task.cancel():
            assert isinstance(task.exception(), kiel.RecordsLostError)
            await producer.close()
            return False
        await asyncio.sleep(1)
        with pytest.raises(kiel.RecordsLostError):
            await producer.close()
        return True

    assert 2 < next(count for count in range(100) if not asyncio.run(scenario(count)))


ENDINGS = [(KeyError("own"), KeyError), (SystemExit(3), SystemExit), (SystemExit(0), kiel.RecordsLostError)]


@pytest.mark.parametrize("error, raised", ENDINGS)
def test_error_of_an_async_block_wins(cluster, error, raised):
    async def scenario():
        with pytest.raises(raised):
            async with kiel.Producer(cluster.brokers) as producer:
                producer.produce("events", object())
                raise error

    asyncio.run(scenario())


@pytest.mark.real_time
@pytest.mark.parametrize("error, raised", ENDINGS)
def test_error_of_a_blocking_block_wins(cluster, error, raised):
    with pytest.raises(raised), kiel.BlockingProducer(cluster.brokers) as producer:
        producer.produce("events", object())
        raise error


@pytest.mark.real_time
@pytest.mark.parametrize("call", ["flush", "close"])
@pytest.mark.parametrize("cause", ["broker error", "serializer", "unreachable"])
def test_blocking_producer_raises_a_discarded_failure_once(cluster, refusing_address, logbook, cause, call):
    if cause == "unreachable":
        producer = kiel.BlockingProducer(refusing_address, delivery_timeout_ms=50)
    else:
        producer = kiel.BlockingProducer(cluster.brokers)
    refuse_next(cluster)
    producer.produce("events", object() if cause == "serializer" else 1)
    with pytest.raises((kiel.RecordsLostError, kiel.DeadlineError)) as raised:
        getattr(producer, call)()
    # close() has a single error for all records that time out meanwhile.
    assert raised.type is kiel.RecordsLostError or (cause, call) == ("unreachable", "close")
    getattr(producer, call)()
    producer.close()
    logbook.allow("broker")


@pytest.mark.real_time
@pytest.mark.parametrize("message", [1, object()], ids=["broker error", "serializer"])
def test_blocking_producer_raises_only_unseen_failures(cluster, message):
    async def wrapped(sent):
        await asyncio.wrap_future(sent)

    ended = []
    cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"] * 4)
    with kiel.BlockingProducer(cluster.brokers) as producer:
        with pytest.raises(kiel.ProduceError):
            producer.produce("events", message).result()
        with pytest.raises(kiel.ProduceError):
            asyncio.run(wrapped(producer.produce("events", message)))
        producer.produce("events", message).add_done_callback(lambda sent: ended.append(sent.exception()))
        producer.flush()
        held = producer.produce("events", message)
        with pytest.raises(kiel.RecordsLostError) as raised:
            producer.flush()
    assert raised.value.count == 1 and len(ended) == 1 and isinstance(held.exception(), kiel.ProduceError)


@pytest.mark.real_time
@pytest.mark.parametrize("call", ["flush", "close"])
@pytest.mark.parametrize("message", [1, object()], ids=["broker error", "serializer"])
def test_blocking_callback_that_reads_nothing_hides_no_failure(cluster, message, call):
    refuse_next(cluster)
    with kiel.BlockingProducer(cluster.brokers, linger_ms=600000) as producer:
        sent = producer.produce("events", message)
        pending = {sent}
        sent.add_done_callback(pending.discard)
        with pytest.raises(kiel.RecordsLostError) as raised:
            getattr(producer, call)()
    assert raised.value.count == 1 and not pending


@pytest.mark.real_time
def test_blocking_flush_does_not_raise_what_a_due_callback_will_read(cluster):
    is_blocked, may_continue, may_read = threading.Event(), threading.Event(), threading.Event()
    with kiel.BlockingProducer(cluster.brokers, linger_ms=600000) as producer:
        producer.produce("events", 0).add_done_callback(lambda _: (is_blocked.set(), may_continue.wait(60)))
        with concurrent.futures.ThreadPoolExecutor(1) as other:
            flushed = other.submit(producer.flush)
            # The end of that flush waits behind the first callback.
            block_until(lambda: is_blocked.is_set() and producer.health()["due_callbacks"])
            refuse_next(cluster)
            sent = producer.produce("events", 1)
            sent.add_done_callback(lambda _: (may_read.wait(60), sent.exception()))
            with pytest.raises(kiel.DeadlineError):
                producer.flush(0)
            block_until(sent.done)
            may_continue.set()
            error = flushed.exception()
            may_read.set()
    assert error is None


@pytest.mark.real_time
def test_blocking_producer_raises_in_the_producing_thread_too(cluster):
    refuse_next(cluster)
    with kiel.BlockingProducer(cluster.brokers) as producer, concurrent.futures.ThreadPoolExecutor(1) as other:
        producer.produce("events", 1)
        assert isinstance(other.submit(producer.flush).exception(), kiel.RecordsLostError)
        other.submit(producer.flush).result()
        with pytest.raises(kiel.RecordsLostError):
            producer.flush()


def test_shutdown_raises_an_earlier_discarded_failure(cluster, logbook):
    async def scenario():
        producer = kiel.Producer(cluster.brokers)
        await producer.connect()
        producer.produce("events", object())
        await kiel.shut_down(producer)

    with pytest.raises(kiel.RecordsLostError, match="cannot serialize"):
        asyncio.run(scenario())


def test_failure_in_an_except_block_keeps_the_applications_traceback(cluster):
    def charge():
        raise KeyError("card")

    async def report(producer):
        try:
            charge()
        except KeyError as error:
            sent = producer.produce("errors", {"error": error})
            await asyncio.sleep(0)
            assert sent.done()
            return traceback.format_exc()

    async def scenario():
        async with kiel.Producer(cluster.brokers) as producer:
            assert "in charge" in await report(producer)
            with pytest.raises(kiel.RecordsLostError):
                await producer.flush()

    asyncio.run(scenario())


def test_burst_of_failures_does_not_retain_every_message(cluster):
    class Unserializable:
        pass

    count = 300
    alive = weakref.WeakSet()

    async def scenario():
        async with kiel.Producer(cluster.brokers) as producer:
            for _ in range(count):
                message = Unserializable()
                alive.add(message)
                producer.produce("events", message)
            gc.collect()
            assert len(alive) <= 2  # the first error's, and `message`

    with pytest.raises(kiel.RecordsLostError) as raised:
        asyncio.run(scenario())
    assert raised.value.count == count
