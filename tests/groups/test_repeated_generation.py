"""A coordinator that has not completed a rebalance answers a repeated JoinGroup with the same generation."""

import pytest

from kiel.exc import BrokerConnectionError
from kiel.groups import events
from kiel.groups.base_state_machine import Settings
from kiel.groups.classic.membership import Membership

SETTINGS = Settings(
    group="g",
    topics=["t"],
    cooperative=True,
    static=False,
    session_timeout=100,
    heartbeat_interval=50,
    rebalance_check=50,
    max_poll_interval=300,
    max_retries=5,
    retry_backoff=lambda _: 0.1,
    rebalance_backoff=lambda _: 0.1,
)


class Leader(object):
    def __init__(self, **settings):
        self.machine = Membership(SETTINGS._replace(**settings))
        self._now = 0
        self.post(events.Start())

    def post(self, event):
        self._now += 1
        self.machine.handle(self._now, event)

    def respond(self, kind, *details):
        (action,) = filter(None, self.machine.outstanding)
        self.post(kind(action.attempt, *details))

    def assign(self, generation):
        self.post(events.Tick())
        if self.machine.coordinator is None:
            self.respond(events.CoordinatorFound, 1)
        self.respond(events.Joined, "m", generation, "m", "sticky", [], False)
        self.respond(events.Assigned, {})

    def sync(self):
        """Complete the rebalance, and return whether the leader starts another."""
        self.respond(events.Synced, [("t", 0)])
        return self.machine.state != "stable"


@pytest.mark.parametrize(
    "has_new_partition, generations, rebalances",
    [(True, [1], True), (True, [1, 1], True), (True, [2], False), (True, [1, 2], False), (False, [1], False)],
)
def test_leader_rebalances_only_if_an_outdated_sync_group_may_have_applied(has_new_partition, generations, rebalances):
    leader = Leader()
    leader.assign(1)
    if has_new_partition:
        leader.post(events.SubscriptionChanged(["t"]))
    for generation in generations:
        leader.respond(events.Failed, BrokerConnectionError("b:9092", "read", "timed out"))
        leader.assign(generation)
    assert leader.sync() == rebalances


@pytest.mark.parametrize("generation, rebalances", [(1, True), (2, False)])
def test_leader_that_has_exhausted_its_retries_assumes_a_partition_change(generation, rebalances):
    leader = Leader(max_retries=1)
    leader.assign(1)
    leader.respond(events.Failed, BrokerConnectionError("b:9092", "read", "timed out"))
    assert leader.machine.state == "failed"
    leader.post(events.ApplicationBack())
    leader.assign(generation)
    assert leader.sync() == rebalances


def test_coordinator_that_repeats_a_completed_generation_causes_no_rebalance_loop():
    leader = Leader()
    leader.assign(1)
    leader.post(events.SubscriptionChanged(["t"]))
    assert leader.sync()
    leader.post(events.Tick())
    leader.assign(1)
    assert not leader.sync()
