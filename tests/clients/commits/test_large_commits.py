"""A commit that exceeds the coordinator's message.max.bytes is sent again in parts."""

import pytest
from tornado import gen

import kiel
from tests.support.clients import member_of
from tests.support.group_scripts import append, code, committed
from tests.support.loop import on_loop
from tests.support.scripted import Error, HangUp, ScriptedCluster
from tests.support.waiting import until

PARTITIONS = 20
ALL_COMMITTED = dict.fromkeys(range(PARTITIONS), 1)


def size_of(call):
    return sum(len(topic.partitions) for topic in call.body.topics)


def limited_to(limit, name="UNKNOWN_SERVER_ERROR"):
    return lambda call: Error(code(name)) if size_of(call) > limit else None


@gen.coroutine
def member_with_one_batch(cluster, **options):
    """Return a member that has delivered a record of every partition, and committed none."""
    cluster.topics = {"t": dict.fromkeys(range(PARTITIONS), 1)}
    for partition in range(PARTITIONS):
        append(cluster, partition, partition)
    consumer = yield member_of(cluster, **options)
    while len((yield consumer.consume("t"))) < PARTITIONS:
        consumer.give_back("t")
    raise gen.Return(consumer)


@pytest.mark.parametrize("name", ["INVALID_COMMIT_OFFSET_SIZE", "UNKNOWN_SERVER_ERROR"])
@pytest.mark.parametrize("way", ["automatic", "explicit", "final"])
@on_loop()
def test_large_commit_is_split(way, name):
    with ScriptedCluster() as cluster:
        cluster.brokers[0].on("offset_commit", limited_to(3, name))
        consumer = yield member_with_one_batch(cluster, autocommit=way != "explicit")
        if way == "final":
            yield consumer.close(acknowledge=True)
        else:
            consumer.acknowledge("t")
        if way == "explicit":
            yield consumer.commit_offsets()
        elif way == "automatic":
            yield until(lambda: committed(cluster) == ALL_COMMITTED)
        assert committed(cluster) == ALL_COMMITTED
        assert len(cluster.seen("group_coordinator")) == 1
        yield consumer.close()


@on_loop()
def test_error_with_another_cause_is_raised_after_few_requests():
    with ScriptedCluster() as cluster:
        consumer = yield member_with_one_batch(cluster, autocommit=False)
        cluster.brokers[0].on("offset_commit", limited_to(0))
        consumer.acknowledge("t")
        with pytest.raises(kiel.BrokerError, match="UNKNOWN_SERVER_ERROR"):
            yield consumer.commit_offsets()
        assert [size_of(call) for call in cluster.seen("offset_commit")] == [20, 10, 5, 2, 1]
        cluster.brokers[0].on("offset_commit", None)
        yield consumer.commit_offsets()
        assert size_of(cluster.seen("offset_commit")[-1]) == PARTITIONS
        yield consumer.close()


@on_loop()
def test_lost_connection_retries_only_the_unconfirmed_parts():
    with ScriptedCluster() as cluster:
        consumer = yield member_with_one_batch(cluster, autocommit=False)
        limited = limited_to(5)
        cluster.brokers[0].on("offset_commit", [limited, limited, limited, HangUp()])
        consumer.acknowledge("t")
        yield consumer.commit_offsets()
        assert [size_of(call) for call in cluster.seen("offset_commit")] == [20, 10, 5, 5, 15]
        assert committed(cluster) == ALL_COMMITTED
        yield consumer.close()


@on_loop()
def test_no_part_is_sent_after_the_partitions_are_lost(logbook):
    with ScriptedCluster() as cluster:
        consumer = yield member_with_one_batch(cluster, autocommit=False)
        limited = limited_to(5)
        cluster.brokers[0].on("offset_commit", [limited, limited, Error(code("UNKNOWN_MEMBER_ID"))])
        consumer.acknowledge("t")
        with pytest.raises(kiel.CommitFailedError):
            yield consumer.commit_offsets()
        assert [size_of(call) for call in cluster.seen("offset_commit")] == [20, 10, 5]
        yield consumer.close()
    logbook.allow("UNKNOWN_MEMBER_ID")
