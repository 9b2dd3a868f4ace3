"""A consumer group uses a three-server ZooKeeper ensemble. One server is isolated or killed under traffic."""

import time

import pytest
from tornado import gen

import kiel
from kiel.runtime import clock
from tests.support import admin, group_log
from tests.support.group_trial import NEARLY, PARTITIONS, Flow, checkpoint
from tests.support.loop import on_loop
from tests.support.recording_app import AssignmentRecorder, RecordingApp, have_reached_offsets
from tests.support.relay import Relay
from tests.support.waiting import at_most, until
from tests.support.zookeeper_ensemble import NUMBERS, ZooKeeperEnsemble

pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(400)]

# The session timeout equals the servers' sync timeout, and both are half of their defaults. The tick is a quarter of
# its default, because servers expire sessions only at whole ticks, which delays the takeover.
SESSION_SECONDS = 5
TICK_MS = 500
SYNC_LIMIT = 10
# The trial continues for this many seconds after the takeover, and again after the repair.
EXTRA_SECONDS = 1
# ZooKeeper doubles the pause between election rounds, up to a minute.
ELECTION_SECONDS = 180


@pytest.fixture(scope="module")
def ensemble():
    with ZooKeeperEnsemble(tick_ms=TICK_MS, sync_limit=SYNC_LIMIT) as started:
        yield started


class EnsembleTrial:
    """Runs a consumer group while server `number` of the ensemble fails and is repaired.

    ``events`` lists the assignments and deliveries, in group_log.py's format. A subclass defines the fault with
    ``_inject_fault`` and ``_repair``. Its ``_members`` returns each member's servers as {name: [address]}, and
    ``survivors`` names the members that can work without the failed server.
    """

    def __init__(self, kafka, ensemble, name, number):
        self.name = name
        self.number = number
        self._kafka = kafka
        self._ensemble = ensemble
        self._topic = name.replace(" ", "-")
        kafka.create_topic(self._topic, PARTITIONS, 1, {"message.timestamp.type": "LogAppendTime"})
        self.flow = Flow(kafka.bootstrap, self._topic)
        self._apps = {}
        self._assignment_logs = {}
        self._fault_at = None
        # Seconds until the members had caught up after the fault, and after the repair
        self.seconds_after_fault = None
        self.seconds_after_repair = None

    @gen.coroutine
    def run(self):
        producing = self.flow.run()
        try:
            yield [self._join(name, addresses) for name, addresses in sorted(self._members().items())]
            yield until(lambda: self._are_caught_up(self._apps))
            self.checkpoint = yield checkpoint(self._apps[self.survivors[0]].consumer, self._topic, self.flow)
            yield self._inject_fault()
            yield until(lambda: self._are_caught_up(self.survivors), ELECTION_SECONDS)
            self.seconds_after_fault = time.time() - self._fault_at
            yield gen.sleep(EXTRA_SECONDS)
            self._repair()
            repaired_at = time.time()
            yield self._ensemble.wait_for_all_peers(ELECTION_SECONDS)
            yield until(lambda: self._are_caught_up(self._apps))
            self.seconds_after_repair = time.time() - repaired_at
            yield gen.sleep(EXTRA_SECONDS)
        finally:
            self.flow.running = False
            yield producing
        yield at_most(60, lambda: have_reached_offsets(self.flow.ends, self._recorders(self._apps)))

    @gen.coroutine
    def _join(self, name, addresses):
        """Start a member that uses the first of `addresses` for as long as it can."""
        self._assignment_logs[name] = AssignmentRecorder(name)
        consumer = kiel.GroupedConsumer(
            self._kafka.bootstrap,
            self._topic,
            addresses,
            topics=[self._topic],
            client_id=name,
            zk_session_timeout_ms=SESSION_SECONDS * 1000,
            zk_options={"randomize_hosts": False},
            auto_offset_reset="earliest",
            post_rebalance_callback=self._assignment_logs[name].on_rebalance,
        )
        yield consumer.connect()
        self._apps[name] = RecordingApp(consumer, self._topic, name)

    def _recorders(self, names):
        return [self._apps[name].recorder for name in names]

    def _are_caught_up(self, names):
        """Whether these members own all partitions, each owns at least one, and they have caught up."""
        assignments = [[partition for _, partition in self._apps[name].share] for name in names]
        min_offsets = {partition: last - NEARLY for partition, last in self.flow.ends.items()}
        is_assigned = all(assignments) and sorted(sum(assignments, [])) == list(range(PARTITIONS))
        return is_assigned and have_reached_offsets(min_offsets, self._recorders(names))

    @gen.coroutine
    def stop(self):
        yield [app.stop() for app in self._apps.values()]

    @property
    def events(self):
        logs = list(self._assignment_logs.values()) + self._recorders(self._apps)
        return [event for each in logs for event in each.events]

    def committed(self):
        return admin.committed(self._kafka.port(1), self._topic, self._topic, range(PARTITIONS))

    def double_owners(self):
        """Describe the deliveries to a member from a partition that another member had taken over."""
        text = "[%d] %d to %d were delivered to %s at %.3f, but %s owned the partition from %.3f"
        return [
            text
            % (
                each.partition,
                each.first,
                each.last,
                each.member,
                each.time - self._fault_at,
                owner,
                taken - self._fault_at,
            )
            for each, owner, taken in group_log.intrusions(self.events)
        ]

    def figures(self):
        return "ZooKeeper ensemble, %s: recovered %.1f s after the fault and %.1f s after the repair; %s" % (
            self.name,
            self.seconds_after_fault,
            self.seconds_after_repair,
            group_log.summary(self.events, self.flow.appended),
        )


class IsolatedServerTrial(EnsembleTrial):
    """Isolates one server from the ensemble. The member named "apart" knows only that server."""

    survivors = ("near-1", "near-2", "roaming")

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._relay = Relay(self._ensemble.peers[self.number].port)

    def _members(self):
        own = self._ensemble.peers[self.number].address
        others = self._ensemble.addresses_except(self.number)
        return {
            "apart": ["127.0.0.1:%d" % self._relay.port],
            "near-1": others[:1],
            "near-2": others[1:],
            "roaming": [own] + others,
        }

    @gen.coroutine
    def _inject_fault(self):
        # A follower reports active sessions to its leader twice per tick. Cut just after it has responded to the
        # member, so that it cannot report that activity.
        yield until(lambda: 0.01 < clock.now() - self._relay.passed_at < 0.03)
        self._ensemble.isolate(self.number)
        self._fault_at = time.time()

    def _repair(self):
        self._ensemble.rejoin()

    @gen.coroutine
    def stop(self):
        self._ensemble.rejoin()
        yield super().stop()
        yield self._relay.close()


class IsolatedAndStalledServerTrial(IsolatedServerTrial):
    """The isolated server is also suspended, from before it can detect the cut until the others have a new leader.

    When it resumes, a reconnecting member contacts it immediately, before it has detected the cut.
    """

    @gen.coroutine
    def _inject_fault(self):
        yield super()._inject_fault()
        peer = self._ensemble.peers[self.number]
        yield gen.sleep(0.8 * SESSION_SECONDS)
        peer.pause()
        yield gen.sleep(0.7 * SESSION_SECONDS)
        self._relay.hang_up()
        yield gen.sleep(0.1 * SESSION_SECONDS)
        peer.resume()


class KilledServerTrial(EnsembleTrial):
    """Kills one server. All members know all servers, and two of them are connected to the killed one."""

    survivors = ("one", "two", "three", "four")

    def _members(self):
        own = [self._ensemble.peers[self.number].address]
        others = self._ensemble.addresses_except(self.number)
        return {"one": own + others, "two": own + others, "three": others + own, "four": others[::-1] + own}

    @gen.coroutine
    def _inject_fault(self):
        self._ensemble.kill(self.number)
        self._fault_at = time.time()
        # Any session that does not survive the kill has expired after this wait.
        yield gen.sleep(SESSION_SECONDS + 1)

    def _repair(self):
        self._ensemble.start(self.number)


@gen.coroutine
def run_and_check(kind, role, name, kafka, ensemble, record_property):
    """Check that no partition has two owners at once, and that every record is handled despite the fault."""
    yield ensemble.connect(ELECTION_SECONDS)
    try:
        leader = ensemble.leader
        number = leader if role == "leader" else min(set(NUMBERS) - {leader})
        trial = kind(kafka, ensemble, name, number)
        try:
            yield trial.run()
        finally:
            yield trial.stop()
    finally:
        yield ensemble.disconnect()
    record_property("figures", trial.figures())
    assert trial.double_owners() == []
    assert group_log.losses(trial.events, trial.flow.appended) == []
    assert group_log.disorders(trial.events) == []
    assert group_log.committed_repeats(trial.events, trial.checkpoint) == []
    assert trial.committed() == {partition: last + 1 for partition, last in trial.flow.ends.items()}
    assert trial.flow.failures == []


@pytest.mark.parametrize(
    "kind, role, name",
    [
        pytest.param(IsolatedServerTrial, "follower", "a follower is cut off", marks=pytest.mark.soak),
        (IsolatedServerTrial, "leader", "the leader is cut off"),
        pytest.param(
            IsolatedAndStalledServerTrial, "leader", "the leader is cut off and stalls", marks=pytest.mark.soak
        ),
    ],
)
@on_loop(timeout=380)
def test_isolated_zookeeper_server_causes_no_double_ownership_or_record_loss(
    kafka, ensemble, logbook, record_property, kind, role, name
):
    try:
        yield run_and_check(kind, role, name, kafka, ensemble, record_property)
    finally:
        logbook.allow("took over these partitions while ZooKeeper was unreachable")
        logbook.allow("has not responded for the session timeout")
        logbook.expect("ZooKeeper session expired")


@pytest.mark.soak
@on_loop(timeout=380)
def test_killed_zookeeper_leader_causes_no_double_ownership_or_record_loss(kafka, ensemble, logbook, record_property):
    yield run_and_check(KilledServerTrial, "leader", "the leader is killed", kafka, ensemble, record_property)
    # On a busy machine the election can outlast the session timeout.
    logbook.allow("has not responded for the session timeout")
    logbook.allow("ZooKeeper session expired")
