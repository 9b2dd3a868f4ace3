"""ManagedConsumer on scripted brokers: commits for new or deleted partitions that the coordinator does not know."""

import pytest
from tornado import gen

from kiel.exc import DeadlineError, UnknownTopicError
from kiel.runtime import clock
from tests.support.clients import member_of
from tests.support.group_scripts import Bearing, append, check_rates, code, committed, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.waiting import failure, until

UNKNOWN = Error(code("UNKNOWN_TOPIC_OR_PARTITION"))


@gen.coroutine
def consume_values(consumer, count, topic="t"):
    values = []
    while len(values) < count:
        values += yield consumer.consume(topic)
    raise gen.Return(values)


def fail_commits_for(cluster, seconds, response):
    """Send `response` to every commit for `seconds`, and then respond normally."""
    end = clock.now() + seconds
    cluster.brokers[0].on("offset_commit", lambda call: response if clock.now() < end else None)


@pytest.mark.parametrize("error", ["UNKNOWN_TOPIC_OR_PARTITION", "UNKNOWN_TOPIC_ID"])
@on_loop()
def test_close_retries_commit_until_coordinator_knows_topic(error):
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster)
        yield consume_values(consumer, 5)
        fail_commits_for(cluster, 0.4, Error(code(error)))
        yield consumer.close(acknowledge=True)
        assert committed(cluster) == {0: 3, 1: 2}
        check_rates(cluster)


@on_loop()
def test_rebalance_retries_commit_until_coordinator_knows_topic():
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield member_of(cluster, auto_commit_interval_ms=60000)))
        yield until(lambda: len(app.values) == 5)
        append(cluster, 0, 6)
        yield until(lambda: len(app.values) == 6)
        fail_commits_for(cluster, 0.4, UNKNOWN)
        cluster.group("g").rebalance()
        yield until(lambda: cluster.group("g").generation == 2 and app.is_member, 5)
        assert committed(cluster) == {0: 4, 1: 2}
        yield app.stop()
        assert sorted(app.values) == [1, 2, 3, 4, 5, 6]


@on_loop()
def test_unknown_partition_does_not_delay_commits_of_other_partitions():
    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on("offset_commit", Error(code("UNKNOWN_TOPIC_OR_PARTITION"), [("t", 1)]))
        app = Bearing((yield member_of(cluster, retry_backoff_ms=5000, retry_backoff_max_ms=5000)))
        yield until(lambda: committed(cluster) == {0: 3})
        for number in range(4, 8):
            append(cluster, 0, 10 + number)
            yield until(lambda: committed(cluster) == {0: number}, 1)
        assert app.consumer.committable_offsets["t"][1] == 2 and app.told == []
        cluster.brokers[0].on("offset_commit", None)
        yield app.stop()
        assert committed(cluster) == {0: 7, 1: 2}


@on_loop()
def test_manual_commit_retries_unknown_partition_until_deadline():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, autocommit=False)
        yield consume_values(consumer, 5)
        consumer.acknowledge()
        fail_commits_for(cluster, 0.4, UNKNOWN)
        yield consumer.commit_offsets()
        assert committed(cluster) == {0: 3, 1: 2}
        cluster.brokers[0].on("offset_commit", Error(code("UNKNOWN_TOPIC_OR_PARTITION"), [("t", 1)]))
        began = clock.now()
        error = yield failure(consumer.commit_offsets({"t": {0: 1, 1: 1}}))
        assert isinstance(error, DeadlineError) and isinstance(error.cause, UnknownTopicError) and "t[1]" in str(error)
        assert 0.7 < clock.now() - began < 3 and committed(cluster) == {0: 1, 1: 2}
        yield consumer.close()


@gen.coroutine
def member_with_deleted_topic(cluster, **options):
    """Return a member that consumed all records of "t" and "u" before "u" was deleted."""
    cluster.topics["u"] = {0: 1}
    append(cluster, 0, 9, topic="u")
    consumer = yield member_of(cluster, topics=["t", "u"], session_timeout_ms=20000, **options)
    yield consume_values(consumer, 5)
    yield consume_values(consumer, 1, "u")
    cluster.delete("u")
    cluster.topic_errors["u"] = code("UNKNOWN_TOPIC_OR_PARTITION")
    cluster.brokers[0].on("offset_commit", Error(code("UNKNOWN_TOPIC_OR_PARTITION"), ["u"]))
    raise gen.Return(consumer)


@on_loop()
def test_deleted_topic_does_not_delay_close(logbook):
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_with_deleted_topic(cluster, auto_commit_interval_ms=60000)
        began = clock.now()
        yield consumer.close(acknowledge=True)
        assert clock.now() - began < 4
        offsets = cluster.group("g").offsets
        assert (offsets["t", 0][0], offsets["t", 1][0]) == (3, 2)
    logbook.allow("topic u does not exist")
    logbook.allow("commit failed before partitions were revoked")


@on_loop()
def test_manual_commit_for_deleted_topic_raises_unknown_topic_error(logbook):
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_with_deleted_topic(cluster, autocommit=False, api_timeout_ms=20000)
        consumer.acknowledge()
        began = clock.now()
        error = yield failure(consumer.commit_offsets())
        assert isinstance(error, UnknownTopicError) and "topic u" in str(error) and clock.now() - began < 4
        assert committed(cluster) == {0: 3, 1: 2}
        yield consumer.close()
    logbook.allow("topic u does not exist")
    logbook.allow("commit failed before partitions were revoked")
