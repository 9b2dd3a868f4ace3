"""The KIP-848 state machine, without sockets or clocks."""

import random

import pytest

from kiel.exc import BrokerConnectionError, RebalanceError
from kiel.groups import actions, events
from kiel.groups.base_state_machine import Settings
from kiel.groups.consumer.membership import RELEASE_SECONDS, HeartbeatMembership
from kiel.groups.consumer.transitions import TRANSITIONS
from kiel.protocol import errors

SETTINGS = Settings(
    group="g",
    topics=["t"],
    cooperative=True,
    static=False,
    session_timeout=30,
    heartbeat_interval=3,
    rebalance_check=0.2,
    max_poll_interval=300,
    max_retries=3,
    retry_backoff=lambda attempt: 0.5,
    rebalance_backoff=lambda attempt: 2,
    coordinator_timeout=20,
)
DISCONNECTED = BrokerConnectionError("broker 1", "read", "the broker closed the connection")
ID = b"id"
NEW_ID = b"new id"


def error(name):
    return errors.exception(errors.named(name).code)


class MachineDriver:
    def __init__(self):
        self.machine = HeartbeatMembership(SETTINGS, "me")
        self.now = 0
        self.actions = []
        for event in events.TopicsNamed({ID: "t"}), events.Start(), events.ApplicationBack():
            self.post(event)

    def post(self, event):
        self.actions += self.machine.handle(self.now, event)

    def all(self, kind):
        return [action for action in self.actions if type(action) is kind]

    def request(self):
        """Advance to the next heartbeat or leave, and return it."""
        while True:
            requests = [each for each in self.machine.outstanding if not isinstance(each, actions.Revoke)]
            if not requests:
                self.now = self.machine.deadline
                self.post(events.Tick())
            elif isinstance(requests[0], actions.FindCoordinator):
                self.post(events.CoordinatorFound(requests[0].attempt, 1))
            else:
                return requests[0]

    def respond(self, partitions=None, epoch=1, interval=5, topic_id=ID):
        assignment = None if partitions is None else {topic_id: frozenset(partitions)}
        self.post(events.GroupHeartbeatAnswered(self.request().attempt, epoch, interval, assignment))

    def fail(self, cause):
        self.post(events.Failed(self.request().attempt, cause))

    def finish_revocation(self):
        revoke = self.all(actions.Revoke)[-1]
        self.post(events.Revoked(revoke.attempt))
        return {partition for _, partition in revoke.partitions}


@pytest.fixture
def member():
    driver = MachineDriver()
    driver.respond([0, 1, 2])
    driver.respond()
    return driver


def test_revocation_waits_for_current_batch_and_is_then_sent_in_heartbeat(member):
    member.post(events.ApplicationTook())
    member.respond([0, 1])
    assert member.machine.giving_up == {("t", 2)} and not member.all(actions.Revoke)
    member.fail(DISCONNECTED)
    assert member.request().owned == {ID: {0, 1, 2}}
    member.respond([0, 1])
    member.post(events.ApplicationBack())
    assert member.finish_revocation() == {2}
    assert member.actions[-1].owned == {ID: {0, 1}}


def test_assignment_during_revocation_is_reconciled_next(member):
    member.respond([0, 1])
    member.respond([0, 2, 3])
    assert [member.finish_revocation(), member.finish_revocation()] == [{2}, {1}]
    assert member.all(actions.Adopt)[-1] == ({("t", 2), ("t", 3)}, {("t", 0)})


def test_recreated_topic_is_revoked_before_new_topic_id_is_assigned(member):
    member.post(events.TopicsNamed({NEW_ID: "t"}))
    member.respond([0], topic_id=NEW_ID)
    assert len(member.all(actions.Adopt)) == 1
    assert member.finish_revocation() == {0, 1, 2}
    assert member.machine.owned == {("t", 0)} and member.request().owned == {NEW_ID: {0}}


def test_assigned_partition_is_reported_before_it_starts(member):
    member.respond([0, 1, 3])
    member.fail(DISCONNECTED)
    assert ("t", 3) not in member.machine.owned
    assert member.request().owned == {ID: {0, 1, 2, 3}}


@pytest.mark.parametrize("age, interval, expected", [(1, 5, 0.2), (70, 5, 3), (70, 1, 1)])
def test_shortest_of_client_and_broker_heartbeat_intervals_is_used(member, age, interval, expected):
    while member.now < age:
        member.respond(interval=interval)
    assert member.machine.deadline - member.now == pytest.approx(expected)


def test_full_heartbeat_is_sent_once_per_session_timeout(member):
    full_at = []
    while member.now < 100:
        if member.request().owned is not None:
            full_at.append(member.now)
        member.respond()
    assert full_at == pytest.approx([30, 60, 90], abs=9)


def test_unreachable_coordinator_suspends_delivery_without_revoking_partitions(member):
    while member.now < 100:
        member.fail(DISCONNECTED)
    assert member.machine.is_in_doubt and member.request().epoch == 1
    member.respond([0, 1, 2])
    assert not member.machine.is_in_doubt and not member.all(actions.Revoke)


@pytest.mark.parametrize("name", ["UNKNOWN_MEMBER_ID", "FENCED_MEMBER_EPOCH", "GROUP_ID_NOT_FOUND"])
def test_lost_membership_causes_rejoin_unless_member_is_leaving(member, name):
    member.fail(error(name))
    assert member.all(actions.Revoke)[-1].lost and member.request()[1:] == ("me", 0, ["t"], {})
    member.post(events.Leave())
    member.fail(error(name))
    assert member.machine.state == "left" and not member.all(actions.Tell)


@pytest.mark.parametrize("name", ["FENCED_INSTANCE_ID", "GROUP_MAX_SIZE_REACHED", "TOPIC_AUTHORIZATION_FAILED"])
def test_permanent_error_is_raised_and_not_retried(member, name):
    member.fail(error(name))
    assert member.actions[-1].error.name == name and member.machine.deadline is None


def test_stale_member_epoch_on_commit_triggers_early_heartbeat(member):
    member.now += 0.15
    member.post(events.CommitFailed(1, error("STALE_MEMBER_EPOCH")))
    assert member.machine.outstanding and len(member.machine.owned) == 3


@pytest.mark.parametrize("name, seconds", [("UNRELEASED_INSTANCE_ID", RELEASE_SECONDS), ("NOT_COORDINATOR", 20)])
def test_first_join_retries_until_timeout_before_raising(name, seconds):
    member = MachineDriver()
    while not member.all(actions.Tell):
        member.fail(error(name))
    assert seconds <= member.now < seconds + 7 and name in str(member.machine.error)
    assert isinstance(member.machine.error, RebalanceError) == (name == "NOT_COORDINATOR")


FAILURES = [DISCONNECTED] * 3 + [
    error(name)
    for name in (
        "COORDINATOR_LOAD_IN_PROGRESS UNKNOWN_MEMBER_ID FENCED_MEMBER_EPOCH GROUP_ID_NOT_FOUND UNRELEASED_INSTANCE_ID "
        "FENCED_INSTANCE_ID REBALANCE_IN_PROGRESS STALE_MEMBER_EPOCH INVALID_REQUEST"
    ).split()
]


def random_event(rng, machine):
    if machine.outstanding and rng.random() < 0.6:
        action = rng.choice(machine.outstanding)
        if isinstance(action, actions.Revoke):
            return events.Revoked(action.attempt)
        if rng.random() < 0.2:
            return events.Failed(action.attempt, rng.choice(FAILURES))
        if isinstance(action, actions.SendGroupHeartbeat):
            assignment = {rng.choice([ID, ID, NEW_ID]): frozenset(rng.sample(range(4), 2))}
            return events.GroupHeartbeatAnswered(action.attempt, 1, 5, rng.choice([None, assignment]))
        is_leave = isinstance(action, actions.SendLeave)
        return events.Left(action.attempt) if is_leave else events.CoordinatorFound(action.attempt, 1)
    return rng.choice(
        [
            events.Tick(),
            events.Tick(),
            events.ApplicationBack(),
            events.ApplicationTook(),
            events.SubscriptionChanged(["t"]),
            events.TopicsNamed({rng.choice([ID, NEW_ID]): "t"}),
            events.CommitFailed(1, rng.choice(FAILURES)),
        ]
    )


def test_random_events_keep_partition_ownership_consistent():
    """A member reports every partition it consumes, never adopts a partition twice, and always finishes leaving."""
    states = {"idle"}
    for seed in range(300):
        rng = random.Random(seed)
        machine = MachineDriver().machine
        now = 0
        consumed = set()
        for step in range(400):
            now += rng.choice([0, 0.1, 0.1, 1, 1, 3, 200])
            event = events.Leave() if step == 60 else random_event(rng, machine)
            if isinstance(event, events.Revoked):
                consumed -= machine.outstanding[-1].partitions
            for action in machine.handle(now, event):
                if isinstance(action, actions.Adopt):
                    assert not consumed & action.added
                    consumed |= action.added
                elif isinstance(action, actions.Revoke) and action.lost:
                    consumed -= action.partitions
                elif isinstance(action, actions.SendGroupHeartbeat) and action.owned is not None:
                    assert consumed <= {("t", each) for partitions in action.owned.values() for each in partitions}
                elif isinstance(action, actions.SendLeave):
                    assert not consumed
            assert machine.giving_up <= consumed == machine.owned
            states.add(machine.state)
            if machine.state == "left":
                break
        assert machine.state == "left", seed
    assert states == {state for state, _ in TRANSITIONS} | {"left"}
