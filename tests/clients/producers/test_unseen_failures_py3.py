"""RecordsLostError with cancellation, ``with`` blocks, BlockingProducer and a graceful shutdown."""

import asyncio
import gc
import traceback
import weakref

import pytest

import kiel
from kiel.producing.unseen_failures import MAX_RECENT

pytestmark = pytest.mark.embedded


@pytest.fixture(autouse=True)
def without_garbage_collector(logbook):
    gc.disable()
    yield
    gc.enable()
    logbook.allow("records")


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
