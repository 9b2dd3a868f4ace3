"""Explores every order of events on one partition.

Safety: a member delivers only while it holds the owner znode. Liveness: once the pending events have arrived, it holds
the znode and consumes the partition if, and only if, the partition is assigned to it.
"""

import collections
import copy

import pytest

from kiel.zookeeper import membership
from kiel.zookeeper.transitions import STARTED, TRANSITIONS

PARTITION = frozenset([("t", 0)])
NOTHING = frozenset()
STATES = sorted({state for state, _ in TRANSITIONS} - {"unowned"})


class World:
    """A Membership with ZooKeeper, another member and the consumer. Requests and watch events take separate steps."""

    def __init__(self):
        self.machine = membership.Membership(drain_seconds=membership.RETRY_SECONDS)
        self.now = 0
        self.session = "lost"
        self.owner = None  # or "me" or "other"
        self.watch = None  # or "set" or "fired"
        self.claim = None  # or "sent", or its result
        self.release = None  # or "sent" or "applied"
        self.is_assigned = False
        self.is_consuming = False
        self.is_revoking = False

    @property
    def state(self):
        (state,) = [each for each in STATES if self.machine._states[each]] or ["unowned"]
        return state

    def key(self):
        machine = self.machine
        timers = tuple(each and each > self.now for each in (machine._retry_at, machine._drain_until))
        own = tuple(value for name, value in sorted(vars(self).items()) if name not in ("machine", "now"))
        return own, self.state, timers, machine.is_closing

    def after(self, step):
        world = copy.copy(self)
        world.machine = copy.copy(self.machine)
        world.machine._states = {state: set(tps) for state, tps in self.machine._states.items()}
        getattr(world, step)()
        assert world.state not in ("owned", "draining") or world.owner == "me"
        assert world.is_consuming == (world.state in STARTED + ("revoking",)) or world.machine.is_closing
        return world

    def pending_steps(self):
        """The steps that are bound to happen."""
        conditions = [
            ("confirm_session", self.session != "connected"),
            ("apply_claim", self.claim == "sent"),
            ("complete_claim", self.claim not in (None, "sent")),
            ("apply_release", self.release == "sent"),
            ("complete_release", self.release == "applied"),
            ("complete_revocation", self.is_revoking),
            ("other_releases", self.owner == "other"),
            ("deliver_watch_event", self.watch == "fired"),
            ("tick", self.machine.deadline is not None),
        ]
        return [step for step, is_possible in conditions if is_possible]

    def optional_steps(self):
        conditions = [
            ("change_assignment", True),
            ("finish_batch", self.machine.is_draining),
            ("other_claims", self.owner is None),
            ("lose_response", self.claim not in (None, "unanswered")),
            ("doubt_session", self.session == "connected"),
            ("fall_silent", self.session in ("connected", "doubtful")),
            ("delete_znode", self.session == "silent" and self.owner == "me"),
            ("find_znode_missing", self.session == "connected" and self.state == "owned"),
            ("expire_session", self.session != "lost"),
            ("close", not self.machine.is_closing),
        ]
        return [step for step, is_possible in conditions if is_possible]

    def _perform(self, actions):
        for action in actions:
            if isinstance(action, membership.Claim):
                assert not (self.claim or self.release or self.is_revoking)
                self.claim = "sent"
            elif isinstance(action, membership.Release):
                assert not (self.claim or self.release or self.is_consuming)
                self.release = "sent"
            elif isinstance(action, membership.Revoke):
                assert self.is_consuming and self.session == "connected"
                assert not (self.is_revoking or self.is_assigned or self.machine.is_closing)
                self.is_revoking = True
            elif isinstance(action, membership.Lose):
                self.is_consuming = False
            elif action.tps:
                assert not (self.is_consuming or self.machine.is_closing)
                self.is_consuming = True

    def _update(self, session=None, deleted=NOTHING):
        self.session = session or self.session
        self._perform(self.machine.update(self.now, self.session, PARTITION if self.is_assigned else NOTHING, deleted))

    def change_assignment(self):
        self.is_assigned = not self.is_assigned
        self._update()

    def confirm_session(self):
        self._update("connected")

    def doubt_session(self):
        self._update("doubtful")

    def fall_silent(self):
        self._update("silent")

    def expire_session(self):
        """A claim that was sent may still be applied, because kazoo resends it in the next session."""
        self.delete_znode()
        self.watch = None
        self._update("lost")

    def delete_znode(self):
        if self.owner == "me":
            self.owner = None

    def find_znode_missing(self):
        self.delete_znode()
        self._perform(self.machine.znodes_missing(self.now, PARTITION))

    def other_claims(self):
        self.owner = "other"

    def other_releases(self):
        self.owner = None
        if self.watch == "set":
            self.watch = "fired"

    def deliver_watch_event(self):
        self.watch = None
        self._update(deleted=PARTITION)

    def apply_claim(self):
        if self.owner == "other":
            self.claim = "refused"
            self.watch = self.watch or "set"
        else:
            self.claim = "claimed"
            self.owner = "me"

    def lose_response(self):
        self.claim = "unanswered"

    def complete_claim(self):
        results = [PARTITION if self.claim == each else NOTHING for each in ("claimed", "unanswered")]
        self.claim = None
        self._perform(self.machine.claim_completed(self.now, *results))

    def finish_batch(self):
        self._perform(self.machine.drained(self.now))

    def complete_revocation(self):
        self.is_revoking = False
        self.is_consuming = False
        self._perform(self.machine.revoked(self.now, PARTITION))

    def apply_release(self):
        self.release = "applied"
        self.delete_znode()

    def complete_release(self):
        self.release = None
        self._perform(self.machine.released(self.now, PARTITION))

    def tick(self):
        self.now = max(self.now, self.machine.deadline)
        self._perform(self.machine.tick(self.now))

    def close(self):
        self.machine.close()


def explore():
    """Visit every reachable World. Return {its key: the keys after its pending steps}."""
    first = World()
    queue = collections.deque([(first, first.key(), [])])
    successors = {first.key(): set()}
    while queue:
        world, key, path = queue.popleft()
        pending = world.pending_steps()
        if not (pending or world.machine.is_closing):
            assert world.is_consuming == (world.owner == "me") == world.is_assigned, "stuck after %s" % path
        for step in pending + world.optional_steps():
            following = world.after(step)
            following_key = following.key()
            if step in pending:
                successors[key].add(following_key)
            if following_key not in successors:
                successors[following_key] = set()
                queue.append((following, following_key, path + [step]))
    return successors


def test_every_order_of_events_is_safe_and_comes_to_rest():
    successors = explore()
    assert {state for _, state, _, _ in successors} == set(TRANSITIONS.values())
    while successors:
        final = {key for key, following in successors.items() if not following}
        assert final, "the pending steps can repeat forever"
        successors = {key: following - final for key, following in successors.items() if following}


def test_exploration_catches_a_lost_watch_event(monkeypatch):
    monkeypatch.setitem(TRANSITIONS, ("claiming, freed", "claim refused"), "waiting")
    with pytest.raises(AssertionError, match="stuck after .*'deliver_watch_event', 'complete_claim'"):
        explore()


def test_early_tick_keeps_the_drain_deadline():
    machine = membership.Membership(drain_seconds=30)
    machine.update(0, "connected", PARTITION, NOTHING)
    machine.claim_completed(0, PARTITION, NOTHING)
    machine.update(10, "connected", NOTHING, NOTHING)
    assert machine.tick(39.9995) == []
    assert machine.deadline == 40
    assert [type(action) for action in machine.tick(40)] == [membership.Revoke]
