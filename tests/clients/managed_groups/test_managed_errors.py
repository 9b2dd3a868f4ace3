"""ManagedConsumer on scripted brokers: each error of each request about the group has its own way back.

What is asked next is the right thing, at a bounded rate; nothing is lost; the application hears what it should.
"""
import pytest

from kiel.exc import AuthorizationError, RebalanceError
from tests.support.clients import REBALANCE_BACKOFF_MS, member_of
from tests.support.group_scripts import (
    APIS,
    Bearing,
    Once,
    after,
    append,
    check_commits,
    check_rates,
    code,
    committed,
    names_of,
    scripted_group,
)
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.waiting import until

# The first requests that have to follow, by what an error means to its request. (A heartbeat or a commit may come
# between them, unless it is one that has failed.)
LOOK_UP = "look up"
SAME = "ask the same one again"
REJOIN = "rejoin"
AS_NEW = "rejoin as new"

# {error: {request that gets it: what it means there}}
WAYS_BACK = {
    "COORDINATOR_NOT_AVAILABLE": {
        "group_coordinator": SAME, "join_group": LOOK_UP, "sync_group": LOOK_UP, "offset_fetch": LOOK_UP,
        "heartbeat": LOOK_UP, "offset_commit": LOOK_UP,
    },
    "NOT_COORDINATOR": {
        "group_coordinator": SAME, "join_group": LOOK_UP, "sync_group": LOOK_UP, "offset_fetch": LOOK_UP,
        "heartbeat": LOOK_UP, "offset_commit": LOOK_UP,
    },
    "COORDINATOR_LOAD_IN_PROGRESS": {
        "group_coordinator": SAME, "join_group": SAME, "sync_group": SAME, "offset_fetch": SAME, "heartbeat": SAME,
        "offset_commit": SAME,
    },
    "REQUEST_TIMED_OUT": {"join_group": SAME, "sync_group": SAME, "offset_commit": LOOK_UP},
    "UNSTABLE_OFFSET_COMMIT": {"offset_fetch": SAME},
    "REBALANCE_IN_PROGRESS": {
        "join_group": REJOIN, "sync_group": REJOIN, "offset_fetch": REJOIN, "heartbeat": REJOIN,
        "offset_commit": REJOIN,
    },
    "ILLEGAL_GENERATION": {
        "join_group": REJOIN, "sync_group": REJOIN, "offset_fetch": REJOIN, "heartbeat": REJOIN,
        "offset_commit": REJOIN,
    },
    "UNKNOWN_MEMBER_ID": {
        "join_group": AS_NEW, "sync_group": AS_NEW, "offset_fetch": AS_NEW, "heartbeat": AS_NEW,
        "offset_commit": AS_NEW,
    },
    "MEMBER_ID_REQUIRED": {"join_group": REJOIN},
}

# {error: requests that get it}: told to the application at once
TOLD = {
    "GROUP_AUTHORIZATION_FAILED": ("group_coordinator", "join_group", "sync_group", "heartbeat"),
    "INCONSISTENT_GROUP_PROTOCOL": ("join_group", "sync_group"),
    "INVALID_SESSION_TIMEOUT": ("join_group",),
    "INVALID_GROUP_ID": ("group_coordinator", "join_group", "sync_group", "heartbeat"),
    "GROUP_MAX_SIZE_REACHED": ("join_group",),
    "UNKNOWN_SERVER_ERROR": ("group_coordinator", "join_group", "sync_group", "heartbeat"),
    "UNKNOWN_CODE": ("group_coordinator", "join_group", "sync_group", "heartbeat"),
}

ALL = [(error, api) for error in sorted(WAYS_BACK) for api in sorted(WAYS_BACK[error])]

# What a member sends by itself beside all the rest
AS_A_MEMBER = ("heartbeat", "offset_commit")

# After these the partitions may be another member's.
LOSING = ("ILLEGAL_GENERATION", "UNKNOWN_MEMBER_ID")


def next_requests(cluster, call):
    """What came after `call`, without what goes on beside it."""
    return [each for each in after(cluster, call) if each.api == call.api or each.api not in AS_A_MEMBER]


def leads_on(meaning, following):
    """Whether enough has followed to see."""
    if meaning in (REJOIN, AS_NEW):
        following = [each for each in following if each.api not in AS_A_MEMBER]
    return len(following) >= (2 if meaning in (LOOK_UP, AS_NEW) else 1)


def check_next(meaning, failed, following):
    """The requests of `following` are what an error that means this calls for."""
    again = failed.api if failed.api != "sync_group" else "join_group"
    first = following[0]
    rejoined = [each for each in following if each.api not in AS_A_MEMBER]
    if meaning == LOOK_UP:
        assert names_of(following[:2]) == ["group_coordinator", again]
        assert member_id_of(following[1]) == member_id_of(failed)
    elif meaning == SAME:
        assert first.api == again and member_id_of(first) == member_id_of(failed)
        least = REBALANCE_BACKOFF_MS / 1000.0 / 2 if again == "join_group" else 0.05 / 2
        assert first.time - failed.time >= least
    elif meaning == REJOIN:
        assert rejoined[0].api == "join_group" and rejoined[0].body.member_id == "member-1"
    else:
        assert names_of(rejoined[:2]) == ["join_group"] * 2
        assert [each.body.member_id for each in rejoined[:2]] == ["", "member-2"]


def member_id_of(call):
    return getattr(call.body, "member_id", None)


@pytest.mark.parametrize("error, api", ALL)
@on_loop()
def test_ways_back(logbook, error, api):
    meaning, is_lost = WAYS_BACK[error][api], error in LOSING and api != "join_group"
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        if api not in AS_A_MEMBER:
            # The first JoinGroup only asks for a member id.
            once = Once(coordinator, api, Error(code(error)), 1 if api == "join_group" else 0)
        app = Bearing((yield member_of(cluster)))
        if api in AS_A_MEMBER:
            yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
            once = Once(coordinator, api, Error(code(error)))
            append(cluster, 1, 6)
        yield until(lambda: once.call)
        yield until(lambda: leads_on(meaning, next_requests(cluster, once.call)), 3)
        check_next(meaning, once.call, next_requests(cluster, once.call))
        append(cluster, 0, 7)
        append(cluster, 1, 8)
        yield until(lambda: app.is_member and {7, 8} <= set(app.values), 3)
        yield app.stop()
        expected = [1, 2, 3, 4, 5] + ([6] if api in AS_A_MEMBER else []) + [7, 8]
        # What was handed out and not committed comes again if the partitions were lost, and only then.
        assert sorted(app.values) == expected or (is_lost and sorted(set(app.values)) == expected)
        assert app.told == []
        assert committed(cluster) == {0: 4, 1: len(expected) - 4}
        assert not cluster.group("g").members and len(cluster.seen("leave_group")) == 1
        check_rates(cluster)
        check_commits(cluster)
    if is_lost:
        (text,) = logbook.expect("lost membership of generation 1")
        assert error in text


@pytest.mark.parametrize("error, api", [(error, api) for error in sorted(TOLD) for api in TOLD[error]])
@on_loop()
def test_what_is_told_at_once(error, api):
    with scripted_group(brokers=1) as cluster:
        if api != "heartbeat":
            once = Once(cluster.brokers[0], api, Error(code(error)))
        app = Bearing((yield member_of(cluster)))
        if api == "heartbeat":
            yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
            once = Once(cluster.brokers[0], api, Error(code(error)))
        yield until(lambda: app.told, 1)
        assert app.names == [error] and "g" in str(app.told[0])
        assert isinstance(app.told[0], AuthorizationError) == ("AUTHORIZATION" in error)
        # Its next call tries anew, and it is told once.
        append(cluster, 0, 7)
        yield until(lambda: app.is_member and 7 in app.values, 3)
        yield app.stop()
        assert sorted(app.values) == [1, 2, 3, 4, 5, 7] and app.names == [error]
        assert committed(cluster) == {0: 4, 1: 2}
        # It has left what it could: nobody has to wait until its session ends.
        left = [call for call in after(cluster, once.call, "leave_group")]
        assert len(left) == (2 if api in ("sync_group", "heartbeat") else 1) and not cluster.group("g").members
        check_rates(cluster)


@pytest.mark.parametrize("api", ["join_group", "sync_group", "heartbeat", "offset_commit"])
@on_loop()
def test_who_is_fenced_stays_away(api):
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        if api not in AS_A_MEMBER:
            once = Once(coordinator, api, Error(code("FENCED_INSTANCE_ID")))
        app = Bearing((yield member_of(cluster, group_instance_id="one")))
        if api in AS_A_MEMBER:
            yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
            once = Once(coordinator, api, Error(code("FENCED_INSTANCE_ID")))
            append(cluster, 0, 6)
        # It is told at once and once a second, and whoever has taken its name is left alone.
        yield until(lambda: app.told, 1)
        yield until(lambda: len(app.told) == 3, 3)
        assert set(app.names) == {"FENCED_INSTANCE_ID"} and "g" in str(app.told[0])
        assert after(cluster, once.call) == [] and app.consumer.allocation in ({}, {"t": []})
        yield app.stop()
        assert after(cluster, once.call) == []


@pytest.mark.parametrize(
    "api, error, requests",
    [
        ("group_coordinator", "COORDINATOR_NOT_AVAILABLE", ["group_coordinator"]),
        ("join_group", "NOT_COORDINATOR", ["join_group", "group_coordinator"]),
        ("join_group", "UNKNOWN_MEMBER_ID", ["join_group"]),
        ("join_group", "MEMBER_ID_REQUIRED", ["join_group"]),
        ("sync_group", "ILLEGAL_GENERATION", ["sync_group", "join_group"]),
    ],
)
@on_loop()
def test_so_many_failures_in_a_row_are_told(logbook, api, error, requests):
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        coordinator.on(api, Error(code(error)))
        app = Bearing((yield member_of(cluster, rebalance_max_retries=3, rebalance_backoff_ms=20)))
        yield until(lambda: app.told, 3)
        asked = len(cluster.seen(api))
        told = app.told[0]
        assert isinstance(told, RebalanceError) and told.failures == 3 and told.group == "g"
        assert told.cause.name == error and error in str(told)
        # (The answer to whoever has no member id yet may be that it needs one.)
        if "COORDINATOR" in error:
            # A starting or moving coordinator gets api_timeout_ms before failures count.
            assert cluster.seen(api)[-1].time - cluster.seen(api)[0].time > 1
        else:
            assert asked in (3, 4)
        assert set(names_of(cluster.seen(*(set(APIS) - {"leave_group"})))) <= set(requests) | set(BEFORE[api])
        # And so it goes on, with as many tries for each time that it is told.
        yield until(lambda: len(app.told) == 2, 3)
        assert set(app.names) == {"RebalanceError"}
        coordinator.on(api, None)
        yield until(lambda: len(app.values) == 5, 3)
        yield app.stop()
        check_rates(cluster)
    logbook.allow("lost membership of generation")


@pytest.mark.parametrize("api", ["join_group", "sync_group"])
@on_loop()
def test_a_coordinator_that_loads_is_waited_for_however_long(logbook, api):
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        coordinator.on(api, Error(code("COORDINATOR_LOAD_IN_PROGRESS")))
        app = Bearing((yield member_of(cluster, rebalance_max_retries=2, rebalance_backoff_ms=20)))
        yield until(lambda: len(cluster.seen(api)) >= 6, 5)
        coordinator.on(api, None)
        yield until(lambda: len(app.values) == 5, 3)
        yield app.stop()
        assert app.told == []
        check_rates(cluster)


# {request: those that come before it}
BEFORE = {api: APIS[:number] for number, api in enumerate(APIS)}


@pytest.mark.parametrize(
    "error, following",
    [
        ("COORDINATOR_LOAD_IN_PROGRESS", ["leave_group"]),
        ("NOT_COORDINATOR", ["group_coordinator", "leave_group"]),
        ("COORDINATOR_NOT_AVAILABLE", ["group_coordinator", "leave_group"]),
        ("REBALANCE_IN_PROGRESS", []),
        ("UNKNOWN_MEMBER_ID", []),
        ("FENCED_INSTANCE_ID", []),
        ("GROUP_AUTHORIZATION_FAILED", []),
        ("UNKNOWN_CODE", []),
    ],
)
@on_loop()
def test_leaving(error, following):
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield member_of(cluster)))
        yield until(lambda: app.is_member and len(app.values) == 5)
        once = Once(cluster.brokers[0], "leave_group", Error(code(error)))
        yield app.stop()
        assert names_of(after(cluster, once.call)) == following
        assert committed(cluster) == {0: 3, 1: 2}
        assert cluster.group("g").members == {} or not following


@on_loop()
def test_a_coordinator_that_will_not_let_go():
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield member_of(cluster, rebalance_max_retries=3)))
        yield until(lambda: app.is_member)
        cluster.brokers[0].on("leave_group", Error(code("COORDINATOR_LOAD_IN_PROGRESS")))
        yield app.stop()
        assert len(cluster.seen("leave_group")) == 3
