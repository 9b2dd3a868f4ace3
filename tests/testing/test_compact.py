"""``compact()`` with running consumers, and its limits. The scenarios compare its batches with Kafka's."""

import random
import time

import pytest

import kiel
from kiel.protocol import records
from kiel.testing import EmbeddedCluster
from tests.testing.scenarios.support import asynchronous
from tests.testing.wire import Wire

pytestmark = pytest.mark.embedded


@pytest.fixture
def cluster():
    configs = {"log.cleanup.policy": "compact", "log.cleaner.delete.retention.ms": 0, "num.partitions": 1}
    with EmbeddedCluster(configs=configs) as started:
        yield started


def offsets(cluster):
    return [record.offset for record in cluster.records("table", bytes)]


async def consume(consumer, count, **options):
    found = []
    while len(found) < count:
        found += await consumer.consume_records("table", **options)
    return found


def test_topic_must_exist_and_be_compacted(cluster):
    with pytest.raises(kiel.ConfigurationError, match="does not exist"):
        cluster.compact("events")
    cluster.create_topic("events", configs={"cleanup.policy": "delete"})
    with pytest.raises(kiel.ConfigurationError, match="cleanup.policy"):
        cluster.compact("events")


def test_records_within_the_compaction_lag_neither_change_nor_supersede(cluster):
    cluster.create_topic("table", configs={"min.compaction.lag.ms": 3600000})
    for timestamp in 1000, 2000, None, None:
        cluster.produce("table", 1, key="a", timestamp=timestamp)
    cluster.compact("table")
    assert offsets(cluster) == [1, 2, 3]


def test_log_start_offset_inside_a_batch_stays(cluster):
    cluster.create_topic("table", configs={"cleanup.policy": "compact,delete"})
    cluster.produce_many("table", list("abcc"), key=str)
    cluster.delete_records("table", 0, 1)
    cluster.compact("table")
    assert offsets(cluster) == [1, 3]


def test_compaction_frees_capacity():
    with EmbeddedCluster(max_bytes=5000, configs={"log.cleanup.policy": "compact"}) as cluster:
        for _ in range(10):
            cluster.produce("table", "x" * 1000, key="a")
            cluster.compact("table")
        assert offsets(cluster) == [9]


@pytest.mark.parametrize("magic, codec", [(0, 0), (0, 1), (1, 0), (1, 1)])
def test_old_message_formats_are_compacted(cluster, magic, codec):
    cluster.create_topic("table")
    builder = records.builder(magic, codec)
    for key, value in (b"a", b"1"), (b"b", b"2"), (b"a", None):
        builder.append(int(time.time() * 1000), key, value, None)
    with Wire(cluster.brokers[0]) as wire:
        wire.produce("table", builder.build(), version=2)
    for expected in [1, 2], [1]:
        cluster.compact("table")
        assert offsets(cluster) == expected


@asynchronous
async def test_group_resumes_inside_a_gap_and_passes_an_empty_tail(cluster):
    for value, key in (0, "a"), (1, "a"), (2, "a"), (3, "b"), (None, "b"):
        cluster.produce("table", value, key=key)
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.reset_offsets("readers", "table", to=1)
    cluster.compact("table")
    cluster.compact("table")
    seen = []
    async with kiel.ManagedConsumer(cluster.brokers, "readers", ["table"]) as consumer:
        processing = consumer.process(lambda record: seen.append(record.offset))
        await cluster.caught_up("readers", "table")
        cluster.produce("table", 5, key="c")
        await cluster.caught_up("readers", "table")
    await processing
    assert seen == [2, 5]


@asynchronous
async def test_share_group_skips_gaps_and_released_records_that_were_removed(cluster):
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.alter_configs("group", {"workers": {"share.auto.offset.reset": "earliest"}})
        cluster.produce_many("table", ["a", "b"], key=str)
        async with kiel.ShareConsumer(cluster.brokers, "workers", ["table"], max_wait_time=50) as consumer:
            first, _ = await consume(consumer, 2)
            # The gap is wider than share.partition.max.record.locks.
            cluster.produce_many("table", ["a", "b"] * 2500, key=str)
            cluster.compact("table")
            consumer.release(first)
            assert [record.offset for record in await consume(consumer, 2)] == [5000, 5001]
            consumer.acknowledge()
            await consumer.commit()
        assert (await admin.lag("workers"))["table"][0].lag == 0


@pytest.mark.parametrize("seed", range(3))
@asynchronous
async def test_compaction_preserves_the_committed_table(cluster, seed):
    """After any mix of commits, aborts and passes, a consumer builds the table that the commits describe."""
    chance = random.Random(seed)
    cluster.create_topic("table")
    expected = {b"end": 0}
    async with kiel.Producer(cluster.brokers, transactional_id="writer", compression="gzip") as producer:
        for number in range(25):
            changes = {bytes([key]): chance.choice([None, number]) for key in chance.sample(range(97, 103), 3)}
            try:
                async with producer.transaction():
                    for key, value in changes.items():
                        await producer.produce("table", value, key=key)
                        if chance.random() < 0.3:
                            cluster.compact("table")
                    if chance.random() < 0.4:
                        raise LookupError()
                expected.update(changes)
            except LookupError:
                cluster.compact("table")
    cluster.produce("table", 0, key="end")
    table = {}
    async with kiel.SingleConsumer(cluster.brokers, isolation_level="read_committed") as consumer:
        while b"end" not in table:
            table.update((each.key, each.value) for each in await consume(consumer, 1, start=consumer.BEGINNING))
    live = {key: value for key, value in expected.items() if value is not None}
    assert {key: value for key, value in table.items() if value is not None} == live
    cluster.compact("table")
    cluster.compact("table")
    assert sorted((each.key, each.value) for each in cluster.records("table")) == sorted(live.items())
