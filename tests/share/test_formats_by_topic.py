"""Formats by topic, held records and skip counts in share groups and process()."""

import pytest

import kiel
from kiel.schemas import Avro, Registry
from tests.support.asyncio_loop import async_test
from tests.support.schema_consumers import consume_values, hold_status, member
from tests.support.schema_versions import NEW, OLD, PAID, REFUNDED
from tests.support.schemas import share_member
from tests.support.waiting import until


@pytest.mark.parametrize("options", [{}, {"on_error": "skip"}])
@async_test
async def test_share_consumer_holds_unresolved_record(kiel_cluster, kiel_registry, logbook, options):
    registry = Registry(kiel_registry.url)
    for schema, value in (OLD, PAID), (NEW, REFUNDED):
        kiel_cluster.produce("orders", value, serializer=Avro(registry, schema))
    async with await share_member(kiel_cluster, {"orders": Avro(registry, OLD)}, **options) as consumer:
        assert await consume_values(consumer, 1) == [PAID]
        while hold_status(consumer)["attempts"] < 2:
            assert await consumer.consume("orders") == []
        assert "version 2" in hold_status(consumer)["error"]
        assert consumer.metrics()["skipped"] == {"orders": 0}
    logbook.expect("is held")


@async_test
async def test_process_writes_by_topic_and_counts_skips(kiel_cluster, kiel_registry, logbook):
    kiel_cluster.produce_many("orders", ["x", "1"], serializer=str)
    formats = {"typed": Avro(Registry(kiel_registry.url), "long"), "text": str}
    headers = {"__value_schema_id": b"\0\0\0\0\7"}

    def handle(record):
        return [kiel.Message(topic, record.value, headers=headers) for topic in formats]

    async with member(kiel_cluster, int, on_error="skip") as consumer:
        processing = consumer.process(handle, transactional_id="t", serializer=formats)
        await until(lambda: consumer.metrics().get("processing", {}).get("events", {}).get("done"))
        await until(lambda: consumer.metrics()["skipped"] == {"orders": 1})
    await processing
    assert kiel_cluster.values("typed", formats["typed"]) + kiel_cluster.values("text", bytes) == [1, b"1"]
    logbook.expect("was skipped")
