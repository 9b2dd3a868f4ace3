"""Producing records whose schema id is not known yet."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.producing import partitioner
from kiel.schemas import Avro
from tests.support.asyncio_loop import async_test
from tests.support.schemas import ORDER, encode, framed
from tests.support.waiting import until


@pytest.fixture
def outage(kiel_cluster, kiel_registry, logbook):
    """Take the registry down. Return a function to await, which waits for three more failed requests."""
    kiel_cluster.create_topic("orders")
    kiel_registry.down()

    def retries():
        before = len(kiel_registry.requests())
        return until(lambda: len(kiel_registry.requests()) >= before + 3)

    yield retries
    logbook.expect("unreachable")


def ids(cluster, registry):
    return [each and each["id"] for each in cluster.values("orders", Avro(registry))]


@pytest.mark.parametrize("schema", [ORDER, None])
@async_test
async def test_registry_outage_preserves_record_order_and_values(kiel_cluster, kiel_registry, registry, outage, schema):
    kiel_registry.register("orders-value", ORDER)
    async with kiel.Producer(kiel_cluster.brokers, Avro(registry, schema)) as producer:
        await producer.produce("orders", None)
        order = {"id": 1}
        producer.produce("orders", order)
        producer.produce("orders", None)
        order["id"] = 2
        producer.produce("orders", order).cancel()
        flushing = producer.flush()
        await outage()
        await producer.produce("other", None)
        assert not flushing.done() and producer.unsent_count == 3
        kiel_registry.up()
        await flushing
        assert producer.metrics()["buffered_bytes"] == 0
    assert ids(kiel_cluster, registry) == [None, 1, None, 2]


@async_test
async def test_registry_outage_applies_backpressure(kiel_cluster, kiel_registry, registry, outage):
    async with kiel.Producer(kiel_cluster.brokers, Avro(registry, ORDER), buffer_bytes=4096) as producer:
        await producer.produce("orders", None)
        sending = producer.produce_many("orders", ({"id": number} for number in range(1000)))
        await outage()
        assert producer.unsent_count == 1
        with pytest.raises(kiel.BufferFullError):
            for _ in range(20):
                producer.try_produce("other", {"id": 0})
        kiel_registry.up()
        assert await sending == 1000
    assert ids(kiel_cluster, registry) == [None, *range(1000)]


@async_test
async def test_delivery_timeout_error_names_unresolved_subject(kiel_cluster, kiel_registry, registry, outage, logbook):
    avro = Avro(registry, ORDER)
    async with kiel.Producer(kiel_cluster.brokers, avro) as producer:
        await producer.produce("orders", None)
        other = producer.produce("other", {"id": 1})
        await outage()
        producer.delivery_timeout_ms = 50
        with pytest.raises(kiel.ProduceError, match="delivery_timeout_ms expired while waiting.*orders-value"):
            await producer.produce("orders", {"id": 1})
        with pytest.raises(kiel.DeadlineError):
            await producer.close(10)
        assert isinstance(other.exception(), kiel.ProduceError)
    kiel_registry.up()
    await asyncio.gather(*[encode(avro, {"id": 1}, topic) for topic in ("orders", "other")])
    logbook.expect("not acknowledged")


@async_test
async def test_transaction_includes_records_waiting_for_schema_id(kiel_cluster, kiel_registry, registry, outage):
    async with kiel.Producer(kiel_cluster.brokers, Avro(registry, ORDER), transactional_id="shop") as producer:
        with contextlib.suppress(KeyError):
            async with producer.transaction() as aborted:
                aborted.produce("orders", {"id": 0})
                await outage()
                raise KeyError()
        transaction = await producer.transaction().begin()
        transaction.produce("orders", {"id": 1})
        transaction.produce_many("orders", [{"id": 2}, {"id": 3}])
        committing = transaction.commit()
        await outage()
        assert not committing.done()
        kiel_registry.up()
        await committing
    assert ids(kiel_cluster, registry) == [1, 2, 3]


@pytest.mark.parametrize("code", [409, 42201, 40401])
@async_test
async def test_rejected_registration_is_cached_and_reports_registry_message(
    kiel_cluster, kiel_registry, registry, code, logbook
):
    kiel_registry.push_errors([code], "field id was removed")
    async with kiel.Producer(kiel_cluster.brokers, Avro(registry, ORDER)) as producer:
        for _ in range(2):
            with pytest.raises(kiel.ProduceError, match="orders-value.*field id was removed"):
                await producer.produce("orders", {"id": 1})
    assert len(kiel_registry.requests()) == 1
    logbook.expect("cannot be sent")


@pytest.mark.parametrize("schema", [ORDER, None])
@async_test
async def test_invalid_value_does_not_fail_other_records(kiel_cluster, kiel_registry, registry, schema, logbook):
    kiel_registry.register("orders-value", ORDER)
    async with kiel.Producer(kiel_cluster.brokers, Avro(registry, schema)) as producer:
        with pytest.raises(kiel.ProduceError, match="record for orders.*subject orders-value: field id"):
            await producer.produce_many("orders", [{"id": "x"}, {"id": 1}, {"id": 2}], partition=0)
    assert ids(kiel_cluster, registry) == [1, 2]
    logbook.expect("cannot be sent")


@async_test
async def test_key_schema_id_determines_partition(kiel_cluster, registry):
    kiel_cluster.create_topic("orders", 50)
    partitions = []
    for schema in "int", "long":
        async with kiel.Producer(kiel_cluster.brokers, key_serializer=Avro(registry, schema)) as producer:
            partitions += [(await producer.produce("orders", "value", key=1)).partition for _ in range(2)]
    assert partitions == [partitioner.keyed(framed(each, b"\2"), range(50)) for each in (1, 1, 2, 2)]
    assert partitions[0] != partitions[2]


@async_test
async def test_registry_outage_leaves_buffer_space_for_other_topics(kiel_cluster, kiel_registry, registry, outage):
    async with kiel.Producer(kiel_cluster.brokers, Avro(registry, ORDER), buffer_bytes=4096) as producer:
        await producer.produce("orders", None)
        await producer.produce("other", None)
        with pytest.raises(kiel.BufferFullError, match="topic orders cannot be sent yet"):
            for number in range(20):
                producer.try_produce("orders", {"id": number})
        await outage()
        await producer.try_produce("other", None)
        kiel_registry.up()
