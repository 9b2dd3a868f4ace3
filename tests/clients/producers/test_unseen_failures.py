"""flush() and close() raise RecordsLostError for failures that the application cannot have seen."""

import asyncio
import gc
import traceback
import weakref

import pytest
from tornado import gen

import kiel
from kiel.clients import internal_api
from kiel.producing.unseen_failures import MAX_RECENT
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.waiting import failure, until

pytestmark = pytest.mark.embedded


@pytest.fixture(autouse=True)
def without_garbage_collector(logbook):
    """A reference cycle must not hide a discarded Future."""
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
def test_failure_that_was_read_or_is_held_raises_nothing_more(cluster, cause):
    producer = yield new_producer(cluster)
    assert isinstance((yield failure(FAILURES[cause](cluster, producer))), kiel.ProduceError)
    errors = []
    FAILURES[cause](cluster, producer).add_done_callback(lambda sent: errors.append(sent.exception()))
    yield producer.flush()
    held = FAILURES[cause](cluster, producer)
    yield producer.flush()
    yield producer.close()
    assert isinstance(held.exception(), kiel.ProduceError) and len(errors) == 1


@on_loop()
def test_future_that_is_discarded_after_a_flush_fails_the_next(cluster):
    producer = yield new_producer(cluster)
    held = [refused(cluster, producer)]
    yield producer.flush()
    del held[:]
    assert (yield failure(producer.close())).count == 1


@on_loop()
def test_callback_that_ignores_the_outcome_has_seen_nothing(cluster):
    producer = yield new_producer(cluster)
    producer.produce("events", object()).add_done_callback(lambda _: None)
    assert (yield failure(producer.flush())).count == 1
    yield producer.close()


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
def test_producer_that_never_flushes_keeps_no_failed_futures(cluster):
    producer = yield new_producer(cluster)
    unseen = internal_api.outcomes(producer).unseen
    for _ in range(100):
        held = [producer.produce("events", object()) for _ in range(100)]
        yield gen.moment
    yield until(lambda: not unseen._recent)
    assert len(unseen._held) <= 2 * len(held)
    del held
    assert (yield failure(producer.close())).count == 10000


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
        await getattr(producer, call)()

    async def scenario(iterations):
        producer = kiel.Producer(cluster.brokers)
        await producer.connect()
        producer.produce("events", object())
        task = asyncio.ensure_future(wait(producer))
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
def test_blocking_producer_raises_no_failure_that_was_read_or_is_held(cluster, message):
    errors = []
    cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"] * 3)
    with kiel.BlockingProducer(cluster.brokers) as producer:
        with pytest.raises(kiel.ProduceError):
            producer.produce("events", message).result()
        producer.produce("events", message).add_done_callback(lambda sent: errors.append(sent.exception()))
        producer.flush()
        held = producer.produce("events", message)
    assert len(errors) == 1 and isinstance(held.exception(), kiel.ProduceError)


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

    count = 3 * MAX_RECENT
    alive = weakref.WeakSet()

    async def scenario():
        async with kiel.Producer(cluster.brokers) as producer:
            for _ in range(count):
                message = Unserializable()
                alive.add(message)
                producer.produce("events", message)
            gc.collect()
            assert len(alive) <= MAX_RECENT

    with pytest.raises(kiel.RecordsLostError) as raised:
        asyncio.run(scenario())
    assert raised.value.count == count
