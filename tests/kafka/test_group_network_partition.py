"""A network partition separates a member from its coordinator or ZooKeeper until another member takes over.

The network partition lasts longer than the session timeout.
"""

import time

import pytest
from tornado import gen

import kiel
from tests.support import group_log
from tests.support.group_trial import PARTITIONS, Flow, checkpoint
from tests.support.loop import on_loop
from tests.support.recording_app import RecordingApp, have_reached_offsets
from tests.support.relay import Relay
from tests.support.waiting import at_most, until

pytestmark = [pytest.mark.kafka, pytest.mark.slow, pytest.mark.timeout(150), pytest.mark.usefixtures("broker_outage")]

SESSION_SECONDS = 6  # seconds
# The network partition lasts this many seconds after the other member has taken over.
EXTRA_SECONDS = 1


class NetworkPartitionTrial:
    """Two members of a consumer group. The member named "far" is isolated from ``cut_at`` until ``restored_at``.

    ``assignment`` is its set of partitions at ``cut_at``. ``events`` lists the deliveries, in group_log.py's format.
    A subclass implements ``_consumer(name)``, and ``_relay_to_cut()``, which returns a Relay.
    """

    def __init__(self, servers, name, relays):
        self.topic = "cut-off-%s" % name
        self._name = name
        self._relays = relays
        servers.create_topic(self.topic, PARTITIONS, 3, {"message.timestamp.type": "LogAppendTime"})
        self.flow = Flow(servers.bootstrap, self.topic)
        self._apps = {}
        self.assignment = frozenset()
        self.cut_at = None
        self.restored_at = None

    @gen.coroutine
    def run(self):
        producing = self.flow.run()
        try:
            yield [self._join("far"), self._join("near")]
            yield until(self._is_balanced)
            self.committed = yield checkpoint(self._apps["near"].consumer, self.topic, self.flow)
            yield self._cut()
            yield until(self._is_balanced)
            yield checkpoint(self._apps["near"].consumer, self.topic, self.flow)
        finally:
            self.flow.running = False
            yield producing
        yield at_most(60, lambda: have_reached_offsets(self.flow.ends, [app.recorder for app in self._apps.values()]))

    @gen.coroutine
    def _join(self, name):
        consumer = self._consumer(name)
        yield consumer.connect()
        self._apps[name] = RecordingApp(consumer, self.topic, name)

    def _is_balanced(self):
        return [len(self._apps[name].share) for name in ("far", "near")] == [PARTITIONS // 2] * 2

    @gen.coroutine
    def _cut(self):
        relay = self._relay_to_cut()
        self.assignment = {partition for _, partition in self._apps["far"].share}
        relay.cut()
        self.cut_at = time.time()
        yield until(lambda: len(self._apps["near"].share) == PARTITIONS)
        yield checkpoint(self._apps["near"].consumer, self.topic, self.flow)
        yield gen.sleep(EXTRA_SECONDS)
        self.restored_at = time.time()
        relay.mend()

    @property
    def events(self):
        return [event for app in self._apps.values() for event in app.recorder.events]

    @gen.coroutine
    def stop(self):
        for relay in self._relays:
            relay.mend()
        yield [app.stop() for app in self._apps.values()]
        for relay in self._relays:
            relay.stop()

    @property
    def last_delivery_seconds(self):
        """Seconds from the network partition until the far member received its last batch."""
        return max([self.cut_at] + [each.time for each in self._deliveries_while_isolated("far")]) - self.cut_at

    @property
    def takeover_seconds(self):
        """Seconds from the network partition until the near member first consumed the far member's partitions."""
        return self._deliveries_while_isolated("near")[0].time - self.cut_at

    def _deliveries_while_isolated(self, member):
        return [
            each
            for each in group_log.handlings(self.events)
            if each.member == member
            and each.partition in self.assignment
            and self.cut_at < each.time < self.restored_at
        ]

    def double_owners(self):
        """Describe the partitions that changed members more often than one takeover and one return explain."""
        events = [event for event in self.events if event["time"] > self.cut_at]
        return [
            "[%d] was delivered by %s"
            % (
                partition,
                ", ".join(
                    "%s from %+.3f to %+.3f" % (turn[0].member, turn[0].time - self.cut_at, turn[-1].time - self.cut_at)
                    for turn in turns
                ),
            )
            for partition, turns in sorted(group_log.turns(events).items())
            if len(turns) > 3
        ]

    def figures(self):
        return "Network partition, %s: last delivery after %.2f s, takeover after %.2f s; %s" % (
            self._name,
            self.last_delivery_seconds,
            self.takeover_seconds,
            group_log.summary(self.events, self.flow.appended),
        )

    def unexpected_redeliveries(self):
        """Describe the redeliveries of committed records, and those that the network partition did not cause."""
        return group_log.told(
            [
                each
                for each in group_log.repeats(self.events)
                if (each.before.member, each.again.member) != ("far", "near")
                or each.offset < self.committed[each.partition]
                or not self.cut_at < each.again.time < self.restored_at
            ],
            since=self.cut_at,
        )


class CoordinatorTrial(NetworkPartitionTrial):
    """The far member connects to each broker through a relay."""

    def __init__(self, servers, assignor):
        self._addresses = {"near": servers.bootstrap, "far": servers.relayed_bootstrap}
        self._by_broker = servers.relays()
        self._assignor = assignor
        super().__init__(servers, assignor.name, list(self._by_broker.values()))

    def _consumer(self, name):
        return kiel.ManagedConsumer(
            self._addresses[name],
            "group of " + self.topic,
            [self.topic],
            membership_protocol=self._assignor,
            session_timeout_ms=SESSION_SECONDS * 1000,
            auto_offset_reset="earliest",
        )

    def _relay_to_cut(self):
        return self._by_broker[self._apps["far"].consumer.coordinator_id]


class ZooKeeperTrial(NetworkPartitionTrial):
    """The far member connects to ZooKeeper through a relay."""

    def __init__(self, servers, zookeeper):
        self._servers = servers
        relay = Relay(zookeeper.port)
        self._addresses = {"near": zookeeper.address, "far": "127.0.0.1:%d" % relay.port}
        super().__init__(servers, "zookeeper", [relay])

    def _consumer(self, name):
        return kiel.GroupedConsumer(
            self._servers.bootstrap,
            "group of " + self.topic,
            self._addresses[name],
            topics=[self.topic],
            zk_session_timeout_ms=SESSION_SECONDS * 1000,
            auto_offset_reset="earliest",
        )

    def _relay_to_cut(self):
        return self._relays[0]


@gen.coroutine
def run_and_check(trial, record_property):
    """Check that no partition has two owners at once, no record is lost, and none is redelivered needlessly."""
    try:
        yield trial.run()
    finally:
        yield trial.stop()
    record_property("figures", trial.figures())
    assert trial.last_delivery_seconds < trial.takeover_seconds
    assert trial.double_owners() == []
    assert group_log.losses(trial.events, trial.flow.appended) == []
    assert group_log.disorders(trial.events) == []
    assert trial.unexpected_redeliveries() == []


@pytest.mark.parametrize(
    "assignor",
    [
        kiel.RangeProtocol,
        pytest.param(kiel.CooperativeStickyProtocol, marks=pytest.mark.soak),
    ],
)
@on_loop(timeout=120)
def test_member_stops_delivery_before_takeover_when_coordinator_is_unreachable(
    kafka_cluster, assignor, logbook, record_property
):
    yield run_and_check(CoordinatorTrial(kafka_cluster, assignor), record_property)
    logbook.expect("delivery is paused")
    logbook.expect("lost membership of generation")


@on_loop(timeout=120)
def test_member_stops_delivery_before_takeover_when_zookeeper_is_unreachable(
    kafka_cluster, zookeeper, logbook, record_property
):
    yield run_and_check(ZooKeeperTrial(kafka_cluster, zookeeper), record_property)
    logbook.allow("has not responded for the session timeout")
    logbook.expect("ZooKeeper session expired")
