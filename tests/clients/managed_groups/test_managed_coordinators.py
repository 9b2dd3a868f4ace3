"""ManagedConsumer on scripted brokers: coordinators that move, are away, load, or leave requests unanswered."""
import collections
import time

import pytest
from tornado import gen

from kiel.protocol.offset_commit import (
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from tests.support.clients import member_of
from tests.support.group_scripts import (
    MOST_PER_SECOND,
    Bearing,
    Once,
    append,
    check_commits,
    check_rates,
    code,
    committed,
    most_in_a_second,
    scripted_group,
)
from tests.support.loop import on_loop
from tests.support.scripted import Error, Never
from tests.support.waiting import until


@gen.coroutine
def settled(cluster, **options):
    """An application that has handled and committed the five records that there are."""
    app = Bearing((yield member_of(cluster, **options)))
    yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
    raise gen.Return(app)


def refusal(request, error_code):
    """The answer to an OffsetCommitRequest of a broker that has no say any more, and doesn't know it."""
    return OffsetCommitResponse(
        topics=[
            OffsetCommitResponseTopic(
                name=topic.name, topic_id=topic.topic_id,
                partitions=[
                    OffsetCommitResponsePartition(partition_index=each.partition_index, error_code=error_code)
                    for each in topic.partitions
                ],
            )
            for topic in request.topics
        ]
    )


@on_loop()
def test_a_coordinator_that_was_replaced_has_no_say_any_more():
    """It stood still, and when it goes on it takes the members for gone: what it says then is no news."""
    with scripted_group(brokers=2) as cluster:
        app = yield settled(cluster)
        joins, values = len(cluster.seen("join_group")), len(app.values)
        answer = gen.Future()
        held = Once(cluster.brokers[0], "offset_commit", answer)
        append(cluster, 0, 6)
        yield until(lambda: held.call)
        cluster.coordinator = 2
        yield until(lambda: app.consumer.coordinator_id == 2 and cluster.brokers[1].seen("heartbeat"), 3)
        answer.set_result(refusal(held.call.body, code("UNKNOWN_MEMBER_ID")))
        yield until(lambda: committed(cluster) == {0: 4, 1: 2}, 3)
        assert len(cluster.seen("join_group")) == joins
        yield app.stop()
        assert app.values[values:] == [6] and app.told == []


@pytest.mark.parametrize("old_one_dies", [False, True])
@on_loop()
def test_a_coordinator_that_moves(old_one_dies):
    with scripted_group(brokers=2) as cluster:
        app = yield settled(cluster)
        joins, generation = len(cluster.seen("join_group")), app.consumer.health()["generation"]
        looked_up = len(cluster.seen("group_coordinator"))
        cluster.coordinator = 2
        if old_one_dies:
            cluster.move("t", 0, 2)
            cluster.brokers[0].down()
        append(cluster, 0, 6)
        yield until(lambda: committed(cluster) == {0: 4, 1: 2}, 3)
        yield until(lambda: app.consumer.coordinator_id == 2 and cluster.brokers[1].seen("heartbeat"), 3)
        assert len(cluster.seen("group_coordinator")) > looked_up
        assert len(cluster.seen("join_group")) == joins and app.consumer.health()["generation"] == generation
        yield app.stop()
        assert app.values[5:] == [6] and app.told == []
        check_rates(cluster)
        check_commits(cluster)


@on_loop()
def test_a_coordinator_that_is_away_for_a_while():
    with scripted_group(brokers=2) as cluster:
        app = yield settled(cluster)
        joins, generation = len(cluster.seen("join_group")), app.consumer.health()["generation"]
        cluster.coordinator = None
        append(cluster, 0, 6)
        yield until(lambda: app.consumer.coordinator_id is None)
        began = time.time()
        append(cluster, 0, 7)
        # What comes is handled all the while.
        yield until(lambda: 7 in app.values, 1)
        yield until(lambda: time.time() > began + 1.5, 2)
        cluster.coordinator = 2
        yield until(lambda: committed(cluster)[0] == 3 + len(app.values[5:]), 3)
        # (Each a tenth of a second after the answer to the last one; some arrive late.)
        assert most_in_a_second(cluster.seen("group_coordinator")) <= MOST_PER_SECOND["group_coordinator"]
        assert len(cluster.seen("join_group")) == joins and app.consumer.health()["generation"] == generation
        yield app.stop()
        assert app.told == []
        check_rates(cluster)


@on_loop()
def test_a_coordinator_that_loads_is_asked_again_and_not_looked_up():
    with scripted_group(brokers=2) as cluster:
        app = yield settled(cluster)
        looked_up, joins = len(cluster.seen("group_coordinator")), len(cluster.seen("join_group"))
        coordinator, loading = cluster.brokers[0], Error(code("COORDINATOR_LOAD_IN_PROGRESS"))
        for api in ("heartbeat", "offset_commit"):
            coordinator.on(api, loading)
        append(cluster, 0, 6)
        beats = len(coordinator.seen("heartbeat"))
        yield until(lambda: len(coordinator.seen("heartbeat")) >= beats + 4, 4)
        for api in ("heartbeat", "offset_commit"):
            coordinator.on(api, None)
        yield until(lambda: committed(cluster) == {0: 4, 1: 2})
        yield app.stop()
        assert len(cluster.seen("group_coordinator")) == looked_up and len(cluster.seen("join_group")) == joins
        assert app.values[5:] == [6] and app.told == []
        check_rates(cluster)


@on_loop()
def test_a_coordinator_that_leaves_a_heartbeat_unanswered():
    """A half-open socket is found in time to save the session, and what is fetched flows meanwhile."""
    with scripted_group(brokers=1) as cluster:
        app = yield settled(cluster)
        joins = len(cluster.seen("join_group"))
        once = Once(cluster.brokers[0], "heartbeat", Never())
        yield until(lambda: once.call)
        append(cluster, 0, 6)
        yield until(lambda: 6 in app.values, 1)
        yield until(lambda: cluster.seen("heartbeat")[-1] is not once.call, 3)
        yield until(lambda: committed(cluster) == {0: 4, 1: 2})
        assert len(cluster.seen("join_group")) == joins
        yield app.stop()
        assert app.told == []


@on_loop()
def test_a_new_coordinator_that_answers_no_connection_is_left_in_time(logbook):
    with scripted_group(brokers=2) as cluster:
        cluster.topics = {"t": {0: 1, 1: 1}}
        app = yield settled(cluster, session_timeout_ms=2000, connect_timeout_ms=20000)
        cluster.brokers[1].on("api_versions", Never())
        cluster.brokers[1].disconnect()
        cluster.coordinator = 2
        yield until(lambda: app.consumer.coordinator_id == 2)
        cluster.coordinator = 1
        beats = len(cluster.brokers[0].seen("heartbeat"))
        # Not only when there is no connection after connect_timeout_ms
        yield until(lambda: len(cluster.brokers[0].seen("heartbeat")) > beats, 5)
        assert app.consumer.health()["generation"] == 1
        cluster.brokers[1].on("api_versions", None)
        yield app.stop()
        assert app.told == []
    logbook.allow("no response from the coordinator")


@on_loop()
def test_sockets_that_the_broker_closes_go_unnoticed():
    with scripted_group(brokers=2) as cluster:
        app = yield settled(cluster)
        joins = len(cluster.seen("join_group"))
        for number in range(3):
            for broker in cluster.brokers:
                broker.disconnect()
            append(cluster, 0, 10 + number)
            append(cluster, 1, 20 + number)
            yield until(lambda: committed(cluster) == {0: 4 + number, 1: 3 + number}, 3)
        assert len(cluster.seen("join_group")) == joins
        yield app.stop()
        assert collections.Counter(app.values[5:]) == collections.Counter([10, 11, 12, 20, 21, 22]) and app.told == []


# Going


@on_loop()
def test_a_static_member_that_closes_does_not_leave():
    with scripted_group(brokers=1) as cluster:
        app = yield settled(cluster, group_instance_id="one")
        append(cluster, 0, 6)
        yield until(lambda: 6 in app.values)
        yield app.stop()
        assert cluster.seen("leave_group") == [] and len(cluster.group("g").members) == 1
        assert committed(cluster) == {0: 4, 1: 2}


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("is_lost", [False, True])
@on_loop()
def test_after_a_hold_nothing_is_handed_out_before_the_coordinator_has_said_whose_it_is(logbook, waits, is_lost):
    """The loop is held for longer than the session; another member may have had the partitions since."""
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, heartbeat_interval_ms=100, session_timeout_ms=1000)
        values = []
        while len(values) < 5:
            values += yield consumer.consume("t")
        if waits:
            asked = consumer.consume("t")
            append(cluster, 0, 6)
        else:
            append(cluster, 0, 6)
            yield until(lambda: consumer._fetcher.has_buffered("t"))
            asked = None
        time.sleep(1.3)
        if is_lost:
            cluster.group("g").members.clear()
        beats = len(cluster.seen("heartbeat", "join_group"))
        values = yield asked or consumer.consume("t")
        assert not values or len(cluster.seen("heartbeat", "join_group")) > beats
        append(cluster, 0, 7)
        while 7 not in values:
            values += yield consumer.consume("t")
        assert values.count(6) == values.count(7) == 1
        # (A commit may have been refused before it was in doubt.)
        logbook.allow("no response from the coordinator")
        if is_lost:
            logbook.expect("lost membership of generation 1")
        yield consumer.close()
