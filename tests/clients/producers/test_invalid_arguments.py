"""An invalid argument of a produce call fails its own record, and no other."""

import asyncio
import fractions
import types

import pytest

import kiel

pytestmark = pytest.mark.embedded

HUGE = 10**5000


class Unprintable:
    def __repr__(self):
        raise RuntimeError("no repr")


def raise_unprintable(*_):
    raise KeyError(Unprintable())


INVALID = {
    "topic": [HUGE, Unprintable(), None, ["events"], b"events", "\ud800", "", "t" * 40000],
    "message": [HUGE, Unprintable()],
    "key": [HUGE, Unprintable(), "\ud800"],
    "partition": [HUGE, -HUGE, 2**31, -1, 0.5, True, "0", [0], Unprintable(), fractions.Fraction(HUGE), float("nan")],
    "timestamp": [HUGE, -HUGE, 2**63, float("inf"), "now", Unprintable()],
    "headers": [HUGE, {HUGE: b""}, {"a": Unprintable()}, {"\ud800": b""}, {None: b""}, [("a",)], "ab"],
}


@pytest.fixture(autouse=True)
def allow_failures(logbook):
    yield
    logbook.allow("records")


def invalid_calls(name):
    return [{"topic": "events", "message": -1, name: value} for value in INVALID[name]]


@pytest.mark.parametrize("method", ["produce", "try_produce"])
@pytest.mark.parametrize("name", sorted(INVALID))
def test_invalid_argument_fails_only_its_record(cluster, name, method):
    async def scenario():
        async with kiel.Producer(cluster.brokers, delivery_timeout_ms=2000) as producer:
            for arguments in invalid_calls(name):
                before = producer.produce("events", 1)
                invalid = getattr(producer, method)(**arguments)
                await asyncio.gather(before, producer.produce("events", 1))
                with pytest.raises(kiel.ProduceError):
                    await invalid

    asyncio.run(scenario())
    assert cluster.values("events") == [1, 1] * len(INVALID[name])


@pytest.mark.real_time
def test_invalid_argument_fails_only_its_record_in_a_blocking_producer(cluster):
    with kiel.BlockingProducer(cluster.brokers) as producer:
        for name in INVALID:
            for arguments in invalid_calls(name):
                assert isinstance(producer.produce(**arguments).exception(), kiel.ProduceError)
        producer.produce("events", 1)
    assert cluster.values("events") == [1]


@pytest.mark.parametrize("name", ["topic", "partition"])
def test_invalid_argument_fails_only_its_produce_many(cluster, name):
    async def scenario():
        async with kiel.Producer(cluster.brokers, delivery_timeout_ms=2000) as producer:
            for value in INVALID[name]:
                with pytest.raises((kiel.KielError, ValueError)):
                    await producer.produce_many(**{"topic": "events", "messages": [-1], name: value})
                await producer.produce("events", 1)

    asyncio.run(scenario())
    assert cluster.values("events") == [1] * len(INVALID[name])


@pytest.mark.parametrize("name", ["serializer", "key_maker", "partitioner"])
def test_callback_error_that_cannot_be_formatted_fails_its_record(cluster, name):
    async def scenario():
        async with kiel.Producer(cluster.brokers, **{name: raise_unprintable}) as producer:
            for _ in range(2):
                with pytest.raises(kiel.ProduceError, match="KeyError"):
                    await producer.produce("events", 1)
                with pytest.raises(kiel.ProduceError, match="KeyError"):
                    await producer.produce_many("events", [1])

    asyncio.run(scenario())


def test_partitioner_may_return_a_whole_float(cluster):
    async def scenario():
        async with kiel.Producer(cluster.brokers, partitioner=lambda key, partitions: 0.0) as producer:
            assert type((await producer.produce("events", 1)).partition) is int

    asyncio.run(scenario())


@pytest.mark.parametrize("mapping", [frozendict, types.MappingProxyType])
def test_headers_and_serializers_may_be_any_mapping(cluster, mapping):
    async def scenario():
        async with kiel.Producer(cluster.brokers, serializer=mapping({"events": str})) as producer:
            await producer.produce("events", 1, headers=mapping({"trace": "a"}))

    asyncio.run(scenario())
    (record,) = cluster.records("events")
    assert list(record.headers) == [("trace", b"a")]


def test_default_serializer_writes_a_frozendict_like_a_dict(cluster):
    async def scenario():
        async with kiel.Producer(cluster.brokers) as producer:
            await producer.produce("events", frozendict({"b": frozendict({1: 1, "a": 2})}))

    asyncio.run(scenario())
    assert cluster.values("events") == [{"b": {"1": 1, "a": 2}}]
