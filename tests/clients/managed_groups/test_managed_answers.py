"""ManagedConsumer on scripted brokers: connections that close, answers that never come or make no sense."""
import pytest
from tornado import gen

from kiel import CooperativeStickyProtocol
from kiel.exc import AllocationError, RebalanceError
from kiel.protocol.consumer_protocol import AssignedTopicPartitions, ConsumerProtocolAssignment
from kiel.protocol.join_group import JoinGroupResponse, JoinGroupResponseMember
from kiel.protocol.sync_group import SyncGroupResponse
from kiel.runtime import clock
from tests.support.clients import member_of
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
from tests.support.scripted import Body, Error, Frame, HangUp, Late, Never, Skip
from tests.support.waiting import until

# What follows a request that got no answer that can be read: nobody knows whether that broker is the coordinator yet.
FOLLOWING = {
    "group_coordinator": ["group_coordinator", "join_group"],
    "join_group": ["group_coordinator", "join_group"],
    "sync_group": ["group_coordinator", "join_group"],
    "offset_fetch": ["group_coordinator", "offset_fetch"],
    "heartbeat": ["group_coordinator", "heartbeat"],
    "offset_commit": ["group_coordinator", "offset_commit"],
    "leave_group": ["group_coordinator", "leave_group"],
}

# A join may take as long as the whole group's rebalance, so here that is short.
TIMES = dict(request_timeout_ms=400, session_timeout_ms=1500, max_poll_interval_ms=300)


@pytest.fixture(autouse=True)
def expected(logbook):
    """A connection whose answers can't be read says so."""
    yield
    logbook.allow("the connection is closed")


@pytest.mark.slow
@pytest.mark.parametrize(
    "answer",
    [HangUp(), Never(), Body(b"\x00"), Body(b"\xff" * 40), Frame(b"\x00\x00\x00\x08\x00", hang_up=True)],
    ids=["hangs up", "says nothing", "too short", "garbage", "in the middle"],
)
@pytest.mark.parametrize("api", APIS)
@on_loop()
def test_a_request_without_an_answer(logbook, api, answer):
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        as_a_member = api in ("heartbeat", "offset_commit", "leave_group")
        if not as_a_member:
            once = Once(coordinator, api, answer, 1 if api == "join_group" else 0)
        app = Bearing((yield member_of(cluster, **TIMES)))
        if as_a_member:
            yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2}, 3)
            once = Once(coordinator, api, answer)
        append(cluster, 0, 6)
        if api == "leave_group":
            yield until(lambda: 6 in app.values)
        else:
            yield until(lambda: once.call)
            yield until(lambda: app.is_member and 6 in app.values and follows(cluster, once), 5)
        yield app.stop()
        assert follows(cluster, once) == FOLLOWING[api]
        assert sorted(app.values) == [1, 2, 3, 4, 5, 6] and app.told == []
        assert committed(cluster) == {0: 4, 1: 2} and not cluster.group("g").members
        if as_a_member or api == "offset_fetch":
            assert cluster.group("g").generation == 1
        check_rates(cluster)
        check_commits(cluster)


def follows(cluster, once):
    """What was asked after the request that failed, without what a member does by itself; two of them."""
    found = [
        call for call in after(cluster, once.call)
        if call.api == once.call.api or call.api not in ("heartbeat", "offset_commit", "leave_group")
    ]
    return names_of(found[:2]) if len(found) >= 2 else []


@pytest.mark.parametrize("api", ["join_group", "sync_group", "group_coordinator"])
@on_loop()
def test_connections_that_always_close_are_told(api):
    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on(api, HangUp())
        app = Bearing((yield member_of(cluster, rebalance_max_retries=3, rebalance_backoff_ms=20)))
        yield until(lambda: app.told, 3)
        assert isinstance(app.told[0], RebalanceError) and "closed" in str(app.told[0].cause)
        yield until(lambda: len(app.told) == 2, 3)
        cluster.brokers[0].on(api, None)
        yield until(lambda: len(app.values) == 5, 3)
        yield app.stop()
        check_rates(cluster)


@on_loop()
def test_connections_that_always_close_beside_a_member(logbook):
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield member_of(cluster, session_timeout_ms=1000)))
        yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
        for api in ("heartbeat", "offset_commit"):
            cluster.brokers[0].on(api, HangUp())
        append(cluster, 0, 6)
        # It goes on as long as its session lasts, and then waits until it knows more, with all that it has.
        yield until(lambda: 6 in app.values, 0.5)
        yield until(lambda: logbook.records, 2)
        logbook.expect("no response from the coordinator for 1 s")
        append(cluster, 0, 7)
        yield gen.sleep(0.5)
        assert 7 not in app.values and app.consumer.allocation == {"t": [0, 1]}
        for api in ("heartbeat", "offset_commit"):
            cluster.brokers[0].on(api, None)
        yield until(lambda: app.is_member and committed(cluster) == {0: 5, 1: 2}, 3)
        yield app.stop()
        assert app.told == [] and sorted(app.values) == [1, 2, 3, 4, 5, 6, 7]
        assert cluster.group("g").generation == 1
        check_rates(cluster)
        check_commits(cluster)


@on_loop()
def test_a_commit_that_fails_while_a_member_in_doubt_asks_what_the_coordinator_knows(logbook):
    """So it is when a broker dies: the coordinator can't write, and says of a commit that there is no coordinator."""
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        app = Bearing((yield member_of(cluster, session_timeout_ms=1000)))
        yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
        coordinator.on("heartbeat", HangUp())
        coordinator.on("offset_commit", Late(0.3, Error(code("COORDINATOR_NOT_AVAILABLE"))))
        coordinator.on("offset_fetch", Late(0.1))
        append(cluster, 0, 6)
        yield until(lambda: logbook.records, 3)
        logbook.expect("no response from the coordinator for 1 s")
        yield gen.sleep(1)
        coordinator.on("heartbeat", None)
        coordinator.on("offset_commit", None)
        append(cluster, 0, 7)
        yield until(lambda: 7 in app.values and committed(cluster) == {0: 5, 1: 2}, 3)
        yield app.stop()
        assert app.told == [] and sorted(app.values) == [1, 2, 3, 4, 5, 6, 7]
        assert cluster.group("g").generation == 1


@on_loop()
def test_an_application_that_stays_away_while_its_member_is_in_doubt_gets_nothing_twice(logbook):
    with scripted_group(brokers=2) as cluster:
        coordinator, found = cluster.brokers[0], []
        consumer = yield member_of(cluster, session_timeout_ms=1000, max_poll_interval_ms=1500)
        while len(found) < 5:
            found += yield consumer.consume("t")
        for api in APIS:
            coordinator.on(api, Never())
        yield until(lambda: logbook.records, 3)
        logbook.expect("no response from the coordinator for 1 s")
        consumer.acknowledge()
        yield gen.sleep(3)
        for api in APIS:
            coordinator.on(api, None)
        coordinator.disconnect()
        yield until(lambda: consumer.health()["state"] == "away", 5)
        logbook.expect("not called for 1.5 s")
        assert committed(cluster) == {0: 3, 1: 2}
        append(cluster, 0, 6)
        app = Bearing(consumer, "t")
        yield until(lambda: app.values, 5)
        assert app.values == [6]
        yield app.stop()


@pytest.mark.parametrize("late", [Late(0.6), Skip()])
@on_loop()
def test_an_answer_that_comes_when_nobody_waits_any_more_changes_nothing(late):
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield member_of(cluster, **TIMES)))
        yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
        once = Once(cluster.brokers[0], "heartbeat", late)
        yield until(lambda: once.call)
        yield gen.sleep(0.9)
        assert app.is_member and cluster.group("g").generation == 1
        yield app.stop()
        check_rates(cluster)


@gen.coroutine
def heard_after(silent_seconds, session_seconds):
    """How long a new coordinator waits for its member, whose former one was silent for so long before."""
    with scripted_group(brokers=3) as cluster:
        cluster.coordinator = 3
        options = dict(request_timeout_ms=30000, connect_timeout_ms=10000, session_timeout_ms=1000 * session_seconds)
        app = Bearing((yield member_of(cluster, **options)))
        yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
        for api in APIS + ("connect", "metadata", "fetch"):
            cluster.brokers[2].on(api, Never())
        yield gen.sleep(silent_seconds)
        cluster.coordinator, began = 2, clock.now()
        yield until(lambda: cluster.brokers[1].seen("heartbeat"), 2 * session_seconds)
        waited = clock.now() - began
        yield app.stop()
        assert app.told == []
    raise gen.Return(waited)


@pytest.mark.slow
@on_loop(timeout=30)
def test_a_new_coordinator_hears_of_its_member_before_its_session_is_over(logbook, monkeypatch):
    """It counts from when it took over. That may be at any time of what the member tries with the one before."""
    monkeypatch.setattr("kiel.cluster.coordinator.PATIENCE", 0.3)
    waited = yield [heard_after(3 + number / 2.0, 3) for number in range(12)]
    logbook.expect("no response from the coordinator for 3 s")
    logbook.expect("requests have waited 5 s")
    assert max(waited) < 1.5


# A coordinator that keeps a cooperative member waiting, which goes on consuming meanwhile


@gen.coroutine
def waiting_member(cluster, **options):
    """An application whose member of two partitions has to join again, and gets no answer to that."""
    options = dict(dict(session_timeout_ms=1500, membership_protocol=CooperativeStickyProtocol), **options)
    app = Bearing((yield member_of(cluster, **options)))
    yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
    once = Once(cluster.brokers[0], "join_group", Never())
    cluster.group("g").rebalance()
    yield until(lambda: once.call)
    raise gen.Return(app)


@on_loop()
def test_who_waits_long_for_the_others_goes_on_as_long_as_the_coordinator_is_there():
    with scripted_group(brokers=1) as cluster:
        app = yield waiting_member(cluster)
        for value in range(6, 26):
            append(cluster, 0, value)
            yield until(lambda value=value: value in app.values, 1)
            yield gen.sleep(0.15)
        assert app.consumer.health()["state"] == "joining"
        yield app.stop()
        assert app.told == [] and sorted(app.values) == list(range(1, 26))


@on_loop()
def test_who_waits_for_a_coordinator_that_is_gone_keeps_what_it_has_and_hands_out_nothing(logbook):
    with scripted_group(brokers=1) as cluster:
        app = yield waiting_member(cluster)
        cluster.brokers[0].on("heartbeat", Never())
        cluster.brokers[0].on("group_coordinator", Error(code("COORDINATOR_NOT_AVAILABLE")))
        yield until(lambda: logbook.records, 3)
        logbook.expect("no response from the coordinator")
        append(cluster, 0, 6)
        yield gen.sleep(0.5)
        assert 6 not in app.values and app.consumer.allocation == {"t": [0, 1]}
        for api in ("heartbeat", "group_coordinator"):
            cluster.brokers[0].on(api, None)
        yield until(lambda: app.is_member and 6 in app.values, 6)
        yield app.stop()
        assert sorted(app.values) == [1, 2, 3, 4, 5, 6]


@on_loop()
def test_who_is_unknown_to_the_coordinator_while_it_waits_gives_itself_up(logbook):
    with scripted_group(brokers=1) as cluster:
        app = yield waiting_member(cluster)
        cluster.group("g").members.clear()
        yield until(lambda: logbook.records, 2)
        logbook.expect("UNKNOWN_MEMBER_ID")
        append(cluster, 0, 6)
        yield until(lambda: app.is_member and 6 in app.values, 3)
        yield app.stop()


@on_loop()
def test_who_never_hears_that_the_group_has_gone_on_joins_again_within_the_session(logbook):
    with scripted_group(brokers=1) as cluster:
        app, group = (yield waiting_member(cluster)), cluster.group("g")
        # The join was taken in, but its answer is lost: from now on the coordinator counts the session.
        group.generation, group.state = group.generation + 1, "completing"
        yield until(lambda: logbook.records, 2.5)
        logbook.expect("no response from the coordinator")
        append(cluster, 0, 6)
        yield until(lambda: app.is_member and 6 in app.values, 3)
        yield app.stop()
        assert sorted(app.values) == [1, 2, 3, 4, 5, 6]


# What a leader or a coordinator has got wrong


def assignment(*given):
    topics = [AssignedTopicPartitions(topic=topic, partitions=list(partitions)) for topic, partitions in given]
    return ConsumerProtocolAssignment(assigned_partitions=topics).to_bytes()


GARBAGE = [b"\x00", b"\xff" * 20, b"\x00\x01\x7f\xff\xff\xff", assignment(("t", [0, 1]))[:-6]]


@pytest.mark.parametrize("data", GARBAGE)
@on_loop()
def test_garbage_in_an_assignment(logbook, data):
    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on("sync_group", SyncGroupResponse(assignment=data))
        app = Bearing((yield member_of(cluster, rebalance_max_retries=3, rebalance_backoff_ms=20)))
        yield until(lambda: app.told, 3)
        assert isinstance(app.told[0], AllocationError) and "consumer assignment" in str(app.told[0])
        cluster.brokers[0].on("sync_group", None)
        yield until(lambda: len(app.values) == 5, 3)
        assert set(app.names) == {"AllocationError"}
        yield app.stop()
        check_rates(cluster)
    logbook.allow("lost membership of generation")


@on_loop()
def test_an_assignment_of_what_is_not_there(logbook):
    with scripted_group(brokers=1) as cluster:
        given = SyncGroupResponse(assignment=assignment(("t", [0, 7]), ("u", [0]), ("t", [1, 1])))

        def answer(call):
            cluster.group("g").state = "stable"
            return given

        cluster.brokers[0].on("sync_group", answer)
        app = Bearing((yield member_of(cluster)))
        yield until(lambda: len(app.values) == 5)
        append(cluster, 0, 6)
        yield until(lambda: committed(cluster) == {0: 4, 1: 2})
        yield gen.sleep(0.5)
        assert len(cluster.seen("metadata")) <= 12
        yield app.stop()
        assert app.told == []
        check_rates(cluster)


@pytest.mark.parametrize("data", [b"\x00", b"\xff" * 20])
@on_loop()
def test_garbage_in_the_metadata_of_a_member(logbook, data):
    with scripted_group(brokers=1) as cluster:
        cluster.group("g").others["other"] = data
        app = Bearing((yield member_of(cluster, rebalance_max_retries=3, rebalance_backoff_ms=20)))
        yield until(lambda: app.told, 3)
        assert isinstance(app.told[0], AllocationError) and "consumer subscription" in str(app.told[0])
        assert cluster.seen("sync_group") == []
        cluster.group("g").others.clear()
        yield until(lambda: len(app.values) == 5, 3)
        yield app.stop()
        check_rates(cluster)
    logbook.allow("lost membership of generation")


@pytest.mark.parametrize(
    "chosen, text",
    [
        (dict(protocol_name=u"nobody's"), "nobody's"),
        (dict(protocol_name=u""), "''"),
        (dict(members=[JoinGroupResponseMember(member_id=u"x", metadata=b"\0")], skip_assignment=True), "subscription"),
    ],
)
@on_loop()
def test_a_join_that_makes_no_sense(logbook, chosen, text):
    joined = dict(generation_id=1, leader=u"member-1", member_id=u"member-1", protocol_name=u"range", members=[])
    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on("join_group", JoinGroupResponse(**dict(joined, **chosen)))
        app = Bearing((yield member_of(cluster, rebalance_max_retries=3, rebalance_backoff_ms=20)))
        yield until(lambda: app.told, 3)
        assert isinstance(app.told[0], (AllocationError, RebalanceError)) and text in str(app.told[0])
        cluster.brokers[0].on("join_group", None)
        yield until(lambda: len(app.values) == 5, 3)
        yield app.stop()
        check_rates(cluster)
    logbook.allow("lost membership of generation")


@on_loop(timeout=20)
def test_closing_without_a_coordinator_ends_in_time_and_says_what_comes_again(logbook):
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield member_of(cluster, session_timeout_ms=20000, request_timeout_ms=500)))
        yield until(lambda: len(app.values) == 5)
        for api in ("heartbeat", "offset_commit", "leave_group", "group_coordinator"):
            cluster.brokers[0].on(api, Never())
        append(cluster, 0, 6)
        yield until(lambda: 6 in app.values)
        began = clock.now()
        yield app.stop(timeout_ms=6000)
        assert clock.now() - began < 6
    logbook.expect("commit failed before partitions were revoked")
