"""ManagedConsumer on scripted brokers: start offsets, and unauthorized, invalid, deleted or recreated topics."""

import time

import pytest
from tornado import gen

from kiel.exc import AuthorizationError, InvalidTopicError, UnknownTopicError
from tests.support.clients import member_of
from tests.support.group_scripts import Bearing, append, committed, most_in_a_second, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_11, KAFKA_4_4, Error, ScriptedCluster
from tests.support.waiting import until

UNKNOWN_TOPIC_OR_PARTITION = 3


@pytest.mark.parametrize("reset, values", [("earliest", [1, 2, 3, 4, 5, 6, 7]), ("latest", [6, 7])])
@pytest.mark.parametrize("response", [None, Error(UNKNOWN_TOPIC_OR_PARTITION)])
@pytest.mark.parametrize("versions", [KAFKA_4_4, KAFKA_0_11], ids=["4.4", "0.11"])
@on_loop()
def test_group_without_committed_offsets_follows_auto_offset_reset(versions, response, reset, values):
    """The broker reports a missing offset as -1 or, in Kafka 0.8, as UNKNOWN_TOPIC_OR_PARTITION."""
    with scripted_group(brokers=1, versions=versions) as cluster:
        cluster.brokers[0].on("offset_fetch", response)
        app = Bearing((yield member_of(cluster, auto_offset_reset=reset)))
        yield app.consumer.wait_until_ready()
        append(cluster, 0, 6)
        append(cluster, 1, 7)
        yield until(lambda: {6, 7} <= set(app.values), 3)
        yield app.stop()
        assert sorted(app.values) == values and app.told == []
        fetched = [part for call in cluster.seen("fetch") for topic in call.body.topics for part in topic.partitions]
        assert fetched and all(part.fetch_offset >= 0 for part in fetched)
        assert committed(cluster) == {0: 4, 1: 3}


@pytest.mark.parametrize("error, kind", [(17, InvalidTopicError), (29, AuthorizationError)])
@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_invalid_or_unauthorized_topic_raises_without_affecting_other_topics(error, kind):
    with scripted_group(brokers=1) as cluster:
        cluster.topic_errors = {"bad": error}
        began = time.time()
        consumer = yield member_of(cluster, topics=["bad", "t"])
        good = Bearing(consumer, "t")
        bad = Bearing(consumer, "bad")
        yield until(lambda: bad.told, 5)
        assert time.time() - began < 5 and len(cluster.seen("metadata")) <= 1 + 3
        assert type(bad.told[0]) is kind and bad.told[0].code == error and "bad" in str(bad.told[0])
        yield until(lambda: len(good.values) == 5, 2)
        # Access may be granted later, so the consumer keeps refreshing metadata at a low rate.
        yield until(lambda: len(cluster.seen("metadata")) >= 4, 5)
        assert most_in_a_second(cluster.seen("metadata")[1:]) <= 2
        assert set(map(type, bad.told)) == {kind} and good.told == []
        cluster.topic_errors = {}
        cluster.topics["bad"] = {0: 1}
        append(cluster, 0, 6, topic="bad")
        yield until(lambda: bad.values == [6], 5)
        good._running = False
        yield good.ended
        yield bad.stop()


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_deleted_topic_raises_once_and_is_consumed_again_when_recreated(logbook):
    with scripted_group(brokers=1) as cluster:
        cluster.auto_create = 1
        cluster.topics["u"] = {0: 1}
        append(cluster, 0, 8, 9, topic="u")
        kept, deleted = [
            Bearing(consumer, topic)
            for consumer in [(yield member_of(cluster, topics=["t", "u"]))]
            for topic in ("t", "u")
        ]
        yield until(lambda: len(kept.values) == 5 and len(deleted.values) == 2 and len(cluster.group("g").offsets) == 3)
        cluster.delete("u")
        # Kafka also deletes the committed offsets of a deleted topic.
        cluster.group("g").offsets.pop(("u", 0))
        yield until(lambda: deleted.told, 3)
        append(cluster, 0, 6)
        yield until(lambda: 6 in kept.values, 2)
        yield gen.sleep(1.2)
        (error,) = deleted.told
        assert isinstance(error, UnknownTopicError) and "u" in str(error) and kept.told == []
        assert set(cluster.topics) == {"t"}
        cluster.topics["u"] = {0: 1}
        append(cluster, 0, *range(10, 20), topic="u")
        yield until(lambda: len(deleted.values) == 12, 5)
        assert deleted.values == [8, 9] + list(range(10, 20))
        logbook.allow("topic u does not exist")
        kept._running = False
        yield kept.ended
        yield deleted.stop()
        assert cluster.group("g").offsets["u", 0][0] == 10


@pytest.mark.parametrize("refreshes", [True, False])
@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_next_member_reads_recreated_topic_from_beginning(refreshes):
    """Before Kafka 4.1, commits identify topics by name, so an offset of the old topic would apply to the new one."""
    with ScriptedCluster(versions=dict(KAFKA_4_4, offset_commit=(2, 9))) as cluster:
        cluster.topics = {"t": {0: 1, 1: 1}}
        append(cluster, 0, 1, 2, 3)
        consumer = yield member_of(cluster)
        assert (yield consumer.consume("t")) == [1, 2, 3]
        consumer.acknowledge()
        yield until(lambda: committed(cluster) == {0: 3, 1: 0})
        cluster.delete("t")
        cluster.topics = {"t": {0: 1}}
        append(cluster, 0, 4, 5, 6, 7)
        if refreshes:
            yield consumer.cluster.refresh()
        began = time.time()
        yield consumer.close()
        # close() does not wait for the deleted partition.
        assert time.time() - began < 3
        consumer = yield member_of(cluster)
        assert (yield consumer.consume("t")) == [4, 5, 6, 7]
        yield consumer.close()
