"""An override, an assignment or a change to a copy takes effect, or raises."""

import copy
import json
import pickle

import pytest

import kiel
from tests.support.asyncio_loop import async_test

pytestmark = pytest.mark.embedded

CALLS = {
    "consume": lambda consumer: consumer.consume("events"),
    "consume_records": lambda consumer: consumer.consume_records("events"),
    "records": lambda consumer: consumer.records("events"),
    "process": lambda consumer: consumer.process(print),
}


def overriding(base, *names):
    def inherited(name):
        return lambda self, *arguments, **options: getattr(base, name)(self, *arguments, **options)

    return type("Custom", (base,), {name: inherited(name) for name in names})


@pytest.mark.parametrize(
    "override, call",
    [(override, call) for override in ("consume", "consume_records") for call in CALLS if call != override]
    + [("commit_offsets", "process")],
)
@async_test
async def test_call_that_would_bypass_an_override_raises(cluster, override, call):
    async with overriding(kiel.ManagedConsumer, override)(cluster.brokers, "group", ["events"]) as consumer:
        with pytest.raises(kiel.UsageError, match=rf"{call}\(\) would bypass Custom.{override}\(\)"):
            CALLS[call](consumer)


@pytest.mark.parametrize("call", ["consume_records", "process"])
def test_share_consumer_refuses_to_bypass_an_override(call):
    consumer = overriding(kiel.ShareConsumer, "consume")("127.0.0.1:9092", "group", ["events"])
    with pytest.raises(kiel.UsageError, match=r"would bypass Custom.consume\(\)"):
        CALLS[call](consumer)


@async_test
async def test_bounded_iterator_refuses_to_bypass_an_override(cluster):
    async with overriding(kiel.SingleConsumer, "consume")(cluster.brokers) as consumer:
        with pytest.raises(kiel.UsageError, match=r"records\(\) would bypass"):
            consumer.records("events", until=consumer.END)


@async_test
async def test_overriding_the_call_too_allows_it(cluster):
    cluster.produce("events", 1)
    consumer_class = overriding(kiel.ManagedConsumer, "consume", "records")
    async with consumer_class(cluster.brokers, "group", ["events"]) as consumer:
        assert (await anext(consumer.records("events"))).value == 1


@async_test
async def test_override_may_use_the_other_call(cluster):
    class Keys(kiel.ManagedConsumer):
        async def consume(self, topic):
            return [record.key for record in await self.consume_records(topic, timeout_ms=30000)]

    cluster.produce("events", 1, key=b"a")
    async with Keys(cluster.brokers, "group", ["events"]) as consumer:
        assert await consumer.consume("events") == [b"a"]
        with pytest.raises(kiel.UsageError, match=r"would bypass Keys.consume\(\)"):
            consumer.consume_records("events")


@async_test
async def test_produce_many_refuses_to_bypass_an_override(cluster):
    async with overriding(kiel.Producer, "produce")(cluster.brokers) as producer:
        with pytest.raises(kiel.UsageError, match=r"produce_many\(\) would bypass Custom.produce\(\)"):
            producer.produce_many("events", [1])
    async with overriding(kiel.Producer, "produce", "produce_many")(cluster.brokers) as producer:
        assert await producer.produce_many("events", [2]) == 1
    assert cluster.values("events") == [2]


def test_blocking_try_produce_refuses_to_bypass_an_override():
    producer = overriding(kiel.BlockingProducer, "produce")("127.0.0.1:9092")
    with pytest.raises(kiel.UsageError, match=r"try_produce\(\) would bypass Custom.produce\(\)"):
        producer.try_produce("events", 1)


@pytest.mark.parametrize(
    "name, member", [("deserialize_messages", lambda self: None), ("allocation", property(lambda self: {}))]
)
def test_constructor_refuses_an_override_that_nothing_would_call(name, member):
    with pytest.raises(kiel.UsageError, match="Custom." + name):
        type("Custom", (kiel.ManagedConsumer,), {name: member})("127.0.0.1:9092", "group", ["events"])


@async_test
async def test_changing_a_copy_raises(cluster):
    async with kiel.ManagedConsumer(cluster.brokers, "group", ["parts"]) as consumer:
        await consumer.wait_until_ready()
        allocation = consumer.allocation
        for change in allocation.clear, lambda: allocation["parts"].remove(0), lambda: allocation["other"].append(0):
            with pytest.raises(kiel.UsageError, match="allocation would have no effect"):
                change()
        with pytest.raises(kiel.UsageError, match="synced_offsets would have no effect"):
            consumer.synced_offsets.clear()
        for plain in (
            copy.deepcopy(allocation),
            pickle.loads(pickle.dumps(allocation)),
            json.loads(json.dumps(allocation)),
        ):
            plain["parts"].remove(0)
            assert plain == {"parts": [1]}
