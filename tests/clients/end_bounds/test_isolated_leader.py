"""A read to the end does not trust the end offset of a leader that the cluster has replaced."""

import pytest

import kiel
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.batches import batch_of
from tests.support.scripted import KAFKA_0_10, KAFKA_4_4, Never, ScriptedCluster
from tests.support.stale_views import give_view
from tests.support.waiting import until

BEGINNING = kiel.SingleConsumer.BEGINNING
OLD_END = 2
VALUES = [0, 1, 2, 3]


async def with_records(brokers, **options):
    async with kiel.SingleConsumer(brokers, **options) as consumer:
        return [each.value async for each in consumer.records("t", BEGINNING, consumer.END)]


async def with_stop_at(brokers, **options):
    async with kiel.SingleConsumer(brokers, **options) as consumer:
        done = consumer.stop_at("t")
        values = [each.value async for each in consumer.records("t", BEGINNING)]
        await done
        return values


async def with_table(brokers, **options):
    # The table's own fetches would hide an early end, because one of them returns the whole log.
    async with kiel.Table(brokers, "t", max_bytes=100, **options) as table:
        return sorted(table.values())


every_read = pytest.mark.parametrize("read", [with_records, with_stop_at, with_table])


def replace_leader(kafka):
    """Broker 1 still names itself as the leader, and reports the end offset that it had before broker 2 took over."""
    stale = kafka.brokers[0]
    kafka.create_topic("t", [[1]])
    for value in VALUES:
        kafka.append("t", 0, batch_of([(0, b"%d" % value, b"%d" % value, ())]))
    kafka.move("t", 0, 2)

    def old_offsets(call):
        response = stale.usual(call)
        for found in response.topics[0].partitions:
            found.offset = min(found.offset, OLD_END)
            found.old_style_offsets = [min(each, OLD_END) for each in found.old_style_offsets or ()]
        return response

    stale.partition_error = lambda *_: 0
    stale.on("offset", old_offsets)
    give_view(stale, [], {"t": 1}, -1)
    for broker in kafka.brokers[1:]:
        give_view(broker, [1], {})


@every_read
@pytest.mark.parametrize("versions", [KAFKA_4_4, dict(KAFKA_0_10, metadata=(0, 0))], ids=["epochs", "no epochs"])
@pytest.mark.parametrize("bootstrap", [0, 1], ids=["at the isolated broker", "at its successor"])
@async_test
async def test_read_reaches_the_end_of_the_new_leader(read, versions, bootstrap):
    with ScriptedCluster(3, versions) as kafka:
        replace_leader(kafka)
        assert await read(kafka.addresses[bootstrap]) == VALUES


@every_read
@pytest.mark.parametrize("others", ["down", "silent"])
@async_test
async def test_read_fails_if_only_the_isolated_broker_responds(read, others, logbook):
    with ScriptedCluster(3) as kafka:
        replace_leader(kafka)
        for broker in kafka.brokers[1:]:
            if others == "down":
                broker.down()
            else:
                broker.on("metadata", Never())
        with pytest.raises(kiel.DeadlineError, match="Cannot confirm the end offsets of topic t"):
            await read(kafka.addresses[0], api_timeout_ms=5000)
    logbook.allow("broker")


@async_test
async def test_lookup_succeeds_once_the_dead_follower_is_unlisted(logbook):
    with ScriptedCluster(2) as kafka:
        kafka.create_topic("t", [[1]])
        kafka.move("t", 0, 1)
        kafka.brokers[1].down()
        async with kiel.SingleConsumer(kafka.addresses[0]) as consumer:
            lookup = consumer.end_offsets("t")
            await until(lambda: len(kafka.brokers[0].seen("metadata")) > 3)
            assert not lookup.done()
            give_view(kafka.brokers[0], [2], {})
            assert await lookup == {0: 0}


@async_test
async def test_unreplicated_topic_needs_no_second_broker():
    with EmbeddedCluster(2) as cluster:
        cluster.create_topic("t")
        cluster.set_leader("t", 0, 1)
        cluster.set_rtt(2, 600000)
        async with kiel.SingleConsumer(cluster.brokers[0]) as consumer:
            assert await consumer.end_offsets("t") == {0: 0}


@async_test
async def test_close_ends_an_unconfirmed_lookup_at_once():
    with ScriptedCluster(2) as kafka:
        replace_leader(kafka)
        kafka.brokers[1].on("metadata", Never())
        async with kiel.SingleConsumer(kafka.addresses[0]) as consumer:
            lookup = consumer.end_offsets("t")
            await until(lambda: kafka.brokers[1].seen("metadata"))
            closed_at = clock.now()
        with pytest.raises(kiel.ClosedError):
            await lookup
        assert clock.now() < closed_at + 1
