"""Fetching from a replica near by (KIP-392): whole consumers, scripted brokers."""
import pytest
from tornado import gen

from kiel import SingleConsumer
from kiel.consuming.fetching import fetcher
from kiel.exc import ConfigurationError
from tests.support.batches import batch
from tests.support.clients import consumer_of
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.scripted import Error, ScriptedCluster
from tests.support.waiting import until

OFFSET_OUT_OF_RANGE, NOT_LEADER = 1, 6


def numbers(*values):
    return batch([b"%d" % value for value in values])


@gen.coroutine
def near_by(cluster, topics=(), **options):
    """A consumer that has read [0] of "t", which broker 1 leads, from broker 2, the one in its rack.

    `topics` are others that are there, too.
    """
    cluster.topics, cluster.near = dict(topics, t={0: 1}), {"north": 2}
    cluster.append("t", 0, numbers(0))
    consumer = yield consumer_of(cluster, deserializer=int, rack="north", **options)
    assert (yield gathered(consumer, "t", 1)) == [0]
    yield until(lambda: len(cluster.brokers[1].seen("fetch")) >= 2)
    raise gen.Return(consumer)


@on_loop()
def test_the_leader_is_asked_once_and_then_the_replica():
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield near_by(cluster)
        for value in range(1, 5):
            cluster.append("t", 0, numbers(value))
            assert (yield gathered(consumer, "t", 1)) == [value]
        first, second = cluster.brokers
        assert [call.body.rack_id for call in first.seen("fetch")] == ["north"]
        assert {call.body.rack_id for call in second.seen("fetch")} == {"north"}
        yield consumer.close()


@on_loop(100)
def test_lease_of_a_follower_ends_on_time():
    """A follower that has stopped replicating reports no error. The lease ends between two metadata refreshes."""
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield near_by(cluster, metadata_max_age_ms=10000, max_wait_time=1000)
        leader = cluster.brokers[0]
        yield gen.sleep(5)
        yield consumer.cluster.refresh()
        yield until(lambda: len(leader.seen("fetch")) == 2, 20)
        yield until(lambda: len(leader.seen("fetch")) == 3, 20)
        first, second, third = [call.time for call in leader.seen("fetch")]
        assert (round(second - first), round(third - second)) == (10, 10)
        yield consumer.close()


@on_loop()
def test_all_partitions_go_to_the_replica_together():
    """One by one, each would wait for the fetch of those before it to end."""
    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics, cluster.near = {"t": {number: 1 for number in range(5)}}, {"north": 2}
        consumer = yield consumer_of(cluster, rack="north")
        yield consumer.consume("t", start=consumer.BEGINNING)
        first = cluster.brokers[1].seen("fetch")[0]
        assert sorted(part.partition for topic in first.body.topics for part in topic.partitions) == list(range(5))
        yield consumer.close()


@pytest.mark.parametrize("code", [OFFSET_OUT_OF_RANGE, NOT_LEADER])
@on_loop()
def test_an_error_of_the_replica_leads_back_to_the_leader(code, monkeypatch):
    """An offset that is out of range there, too: it isn't reset, which would be logged."""
    monkeypatch.setattr(fetcher, "NO_RACK_SECONDS", 1)
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield near_by(cluster, retry_backoff_ms=5000, retry_backoff_max_ms=5000)
        first, second = cluster.brokers
        second.on("fetch", Error(code))
        asked = len(second.seen("fetch"))
        for value in range(1, 4):
            cluster.append("t", 0, numbers(value))
            assert (yield gathered(consumer, "t", 1, seconds=2)) == [value]
        assert len(second.seen("fetch")) <= asked + 1
        assert {call.body.rack_id for call in first.seen("fetch")[1:]} == {""}
        # After a while the replica gets another chance.
        second.on("fetch", None)
        yield until(lambda: len(second.seen("fetch")) > asked + 2, 4)
        yield consumer.close()


@on_loop()
def test_a_replica_that_goes_away_is_left():
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield near_by(cluster)
        cluster.brokers[1].down()
        cluster.append("t", 0, numbers(1, 2))
        assert (yield gathered(consumer, "t", 2, seconds=2)) == [1, 2]
        yield consumer.close()


@on_loop()
def test_the_leader_is_asked_again_after_a_while():
    with ScriptedCluster(brokers=3) as cluster:
        consumer = yield near_by(cluster, metadata_max_age_ms=1000)
        cluster.near["north"] = 3
        yield until(lambda: cluster.brokers[2].seen("fetch"), 4)
        cluster.append("t", 0, numbers(1))
        assert (yield gathered(consumer, "t", 1)) == [1]
        yield consumer.close()


@on_loop()
def test_the_leader_finds_offsets(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield near_by(cluster, auto_offset_reset="earliest")
        asked = len(cluster.brokers[0].seen("offset"))
        cluster.log("t").truncate(5)
        cluster.append("t", 0, numbers(5))
        assert (yield gathered(consumer, "t", 1)) == [5]
        logbook.expect("offset 1 is out of range")
        assert len(cluster.brokers[0].seen("offset")) == asked + 1
        assert not cluster.brokers[1].seen("offset")
        yield consumer.close()


def test_a_rack_is_a_text():
    with pytest.raises(ConfigurationError):
        SingleConsumer("localhost:9092", rack=3)


@on_loop()
def test_a_replica_that_the_metadata_does_not_list_yet():
    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics, cluster.near = {"t": {0: 1}}, {"north": 9}
        cluster.append("t", 0, numbers(0))
        consumer = yield consumer_of(cluster, deserializer=int, rack="north")
        assert (yield gathered(consumer, "t", 1)) == [0]
        assert len(cluster.brokers[0].seen("fetch")) < 10
        yield consumer.close()


@on_loop()
def test_a_leader_that_is_out_of_reach_holds_up_nothing_that_comes_from_the_replica():
    with ScriptedCluster(brokers=3) as cluster:
        consumer = yield near_by(cluster, topics={"u": {0: 2}})
        cluster.append("u", 0, numbers(0))
        assert (yield gathered(consumer, "u", 1)) == [0]
        consumer.pause("t")
        cluster.brokers[2].down()
        cluster.move("t", 0, 3)
        yield consumer.cluster.refresh()
        consumer.resume("t")
        cluster.append("u", 0, numbers(1))
        assert (yield gathered(consumer, "u", 1, seconds=4)) == [1]
        yield consumer.close()
