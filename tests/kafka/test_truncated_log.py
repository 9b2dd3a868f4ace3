"""Kafka 0.9 has no leader epochs, so after a power loss a consumer only sees that its offset is beyond the end."""

import os

import pytest
from tornado import gen

import kiel
from tests.support import admin
from tests.support.clients import connected, grouped_member_of, member_of
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.timeout(300)]

TOPIC = "truncated"
SEGMENT = os.path.join(TOPIC + "-0", "0" * 20)
KEPT, LOST = 200, 20


def lose_unflushed_tail(broker, directory, size):
    """Restart the broker with the files that a power loss leaves: a shorter segment, and no clean shutdown."""
    broker.shut_down()
    with open(os.path.join(directory, SEGMENT + ".log"), "r+b") as segment:
        segment.truncate(size)
    for name in ".kafka_cleanshutdown", "recovery-point-offset-checkpoint":
        os.remove(os.path.join(directory, name))
    broker.start()


@on_loop(240)
def test_nearest_repeats_nothing_and_earliest_repeats_the_partition(zookeeper, tmpdir, logbook):
    directory = str(tmpdir)

    def grouped(name, policy="nearest", **options):
        options.update(topics=[TOPIC], out_of_range_reset=policy)
        return grouped_member_of(broker, zookeeper, "truncated-" + name, **options)

    def stopped_members():
        managed = member_of(broker, "truncated-managed", [TOPIC], out_of_range_reset="nearest")
        return [managed, grouped("kafka"), grouped("znodes", offset_storage="zookeeper"), grouped("old", "earliest")]

    def values_of(consumer, count):
        return gathered(consumer, TOPIC, count, start=None)

    @gen.coroutine
    def write(values):
        producer = yield connected(kiel.Producer(broker.bootstrap))
        yield [producer.produce(TOPIC, value) for value in values]
        yield producer.close()

    with OldKafka("0.9.0.1", zookeeper.address, {"num.partitions": 1, "log.dirs": directory}) as broker:
        admin.topics_of(broker.port, TOPIC)
        yield write(range(KEPT))
        size = os.path.getsize(os.path.join(directory, SEGMENT + ".log"))
        yield write(range(KEPT, KEPT + LOST))
        running = yield grouped("running")
        stopped = yield stopped_members()
        for consumer in [running] + stopped:
            assert (yield values_of(consumer, KEPT + LOST)) == list(range(KEPT + LOST))
            consumer.acknowledge(TOPIC)
            yield consumer.commit_offsets()
        yield [each.close() for each in stopped]

        lose_unflushed_tail(broker, directory, size)
        yield until(lambda: running.position(TOPIC, 0) == KEPT, 120)
        restarted = yield stopped_members()
        earliest = restarted.pop()
        yield [each.wait_until_ready() for each in restarted]
        yield until(lambda: all(each.position(TOPIC, 0) == KEPT for each in restarted))
        assert (yield values_of(earliest, KEPT)) == list(range(KEPT))
        yield write(["next"])
        for consumer in [running, earliest] + restarted:
            assert (yield values_of(consumer, 1)) == ["next"]
            assert consumer.metrics()["expired"] == {TOPIC: 0}
            yield consumer.close(acknowledge=True)
    assert len(logbook.expect("nearest offset, %d, which moves back %d offsets" % (KEPT, LOST))) == 4
    logbook.expect("redelivers up to %d records" % (KEPT + LOST))
    logbook.allow("no broker could be reached")
