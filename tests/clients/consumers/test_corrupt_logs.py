"""When a broker cannot read its log, the consumer reports the offset, and the application can seek past it."""

import time

import pytest
from tornado import gen

from kiel.exc import CorruptRecordError
from tests.support.batches import batch
from tests.support.clients import consumer_of, member_of
from tests.support.consuming import gathered
from tests.support.group_scripts import Bearing
from tests.support.loop import on_loop
from tests.support.scripted import Error, ScriptedBroker, ScriptedCluster
from tests.support.waiting import failure, until

CORRUPT_MESSAGE = 2
UNKNOWN_SERVER_ERROR = -1


def corrupt_at(offset):
    """Return a fetch handler that fails fetches of t[0] that start at `offset`."""

    def respond(call):
        fetch_offsets = [
            part.fetch_offset for topic in call.body.topics for part in topic.partitions if part.partition == 0
        ]
        return Error(CORRUPT_MESSAGE, about=[("t", 0)]) if offset in fetch_offsets else None

    return respond


@on_loop()
def test_corrupt_log_raises_with_offset_until_seek_skips_it():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1, 1: 1}}
        for value in range(3):
            broker.cluster.append("t", 0, batch([b"%d" % value]))
        broker.on("fetch", corrupt_at(1))
        consumer = yield consumer_of(broker, deserializer=int)
        yield consumer.determine_offsets("t", consumer.BEGINNING)
        consumer.seek("t", 0, 1)
        began = time.time()
        errors = []
        while time.time() < began + 2.5:
            # The other partition keeps delivering, and no record of this one is skipped.
            broker.cluster.append("t", 1, batch([b"7"]))
            try:
                values = yield consumer.consume("t")
                assert set(values) <= {7}
            except CorruptRecordError as error:
                errors.append(error)
            yield gen.sleep(0.02)
        assert 2 <= len(errors) <= 4
        for error in errors:
            assert (error.topic, error.partition, error.offset) == ("t", 0, 1)
            for part in ("t[0] at offset 1", "CORRUPT_MESSAGE", "seek"):
                assert part in str(error)
        fetch_times = [
            call.time
            for call in broker.seen("fetch")
            if any(part.partition == 0 for topic in call.body.topics for part in topic.partitions)
        ]
        assert max(sum(1 for other in fetch_times if when <= other < when + 1) for when in fetch_times) <= 2
        assert consumer.position("t", 0) == 1
        consumer.seek("t", 0, 2)
        values = yield gathered(consumer, "t", 1)
        while 2 not in values:
            values += yield gathered(consumer, "t", 1)
        assert 1 not in values
        yield consumer.close()


@on_loop()
def test_group_member_raises_corrupt_record_error_and_recovers():
    with ScriptedCluster(brokers=1) as cluster:
        cluster.topics = {"t": {0: 1}}
        cluster.append("t", 0, batch([b"1"]))
        cluster.brokers[0].on("fetch", Error(CORRUPT_MESSAGE))
        app = Bearing((yield member_of(cluster)), "t")
        yield until(lambda: app.told, 3)
        assert isinstance(app.told[0], CorruptRecordError) and "t[0] at offset 0" in str(app.told[0])
        # The disk is repaired.
        cluster.brokers[0].on("fetch", None)
        yield until(lambda: app.values == [1], 3)
        yield app.stop()


@pytest.mark.parametrize("api", ["fetch", "offset", "offset_for_leader_epoch"])
@on_loop()
def test_consumer_retries_after_unknown_server_error(api, logbook):
    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics = {"t": {0: 1}}
        cluster.append("t", 0, batch([b"1", b"2"]))
        for broker in cluster.brokers:
            broker.on(api, Error(UNKNOWN_SERVER_ERROR), times=2)
        consumer = yield consumer_of(cluster, deserializer=int)
        assert (yield gathered(consumer, "t", 2)) == [1, 2]
        # The new leader's log diverges at the last record. The consumer detects that only if it retries.
        cluster.log("t", 0).cut(1)
        cluster.move("t", 0, 2)
        cluster.append("t", 0, batch([b"3", b"4"]))
        yield consumer.cluster.refresh()
        assert (yield gathered(consumer, "t", 2)) == [3, 4]
        logbook.expect("lacks records that were read")
        yield consumer.close()


@on_loop()
def test_unauthorized_list_offsets_raises_from_consume():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        broker.on("offset", Error(29))
        consumer = yield consumer_of(broker)
        assert (yield failure(consumer.consume("t"))).code == 29
        yield consumer.close()
