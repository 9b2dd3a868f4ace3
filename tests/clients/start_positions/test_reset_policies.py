"""What each reset policy skips or repeats, on a broker without leader epochs or topic ids."""

import pytest

from tests.support.clients import consumer_of
from tests.support.consuming import gathered
from tests.support.group_scripts import append
from tests.support.loop import on_loop
from tests.support.reset_policies import KEPT, LOG_START, NEW, NEXT, POLICIES, READ, RECEIVED, WRITTEN
from tests.support.scripted import KAFKA_2_0, ScriptedCluster


def write(cluster, values):
    for value in values:
        append(cluster, 0, value)


def retention(cluster):
    write(cluster, range(READ, WRITTEN))
    cluster.log("t").truncate(LOG_START)


def truncation(cluster):
    cluster.log("t").cut(KEPT)
    write(cluster, NEW)


def recreation(cluster):
    cluster.delete_topic("t")
    cluster.create_topic("t", [[1]])
    write(cluster, NEW)


def cluster_with_records():
    cluster = ScriptedCluster(brokers=1, versions=KAFKA_2_0)
    cluster.topics = {"t": {0: 1}}
    write(cluster, range(READ))
    return cluster


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("event", [retention, truncation, recreation])
@on_loop()
def test_policy_skips_or_repeats_as_documented(logbook, event, policy):
    with cluster_with_records() as cluster:
        consumer = yield consumer_of(cluster, out_of_range_reset=policy)
        yield gathered(consumer, "t", READ)
        event(cluster)
        assert (yield consumer.consume("t", timeout_ms=2000)) == RECEIVED[event.__name__][policy]
        write(cluster, [NEXT])
        assert (yield gathered(consumer, "t", 1)) == [NEXT]
        yield consumer.close()
    assert len(logbook.expect("offset %d is out of range; resetting to the %s offset" % (READ, policy))) == 1


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("event", [truncation, recreation])
@on_loop()
def test_no_policy_applies_once_the_log_has_grown_past_the_position(event, policy):
    with cluster_with_records() as cluster:
        consumer = yield consumer_of(cluster, out_of_range_reset=policy)
        yield gathered(consumer, "t", READ)
        event(cluster)
        write(cluster, range(cluster.log("t").end, READ + 1))
        assert (yield gathered(consumer, "t", 1)) == [READ]
        yield consumer.close()
