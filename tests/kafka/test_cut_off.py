"""A member is cut off from whoever keeps its group for longer than the session, and another takes over."""

import time

import pytest
from tornado import gen

import kiel
from tests.support import group_log
from tests.support.group_trial import PARTITIONS, Flow, checkpoint
from tests.support.loop import on_loop
from tests.support.noting import NotingApp, have_come_to
from tests.support.relay import Relay
from tests.support.waiting import at_most, until

pytestmark = [pytest.mark.kafka, pytest.mark.slow, pytest.mark.timeout(150), pytest.mark.usefixtures("broker_outage")]

SESSION = 6  # seconds
# The cut lasts this many seconds after the other member has taken over.
MORE = 1


class CutOff(object):
    """Two members of a group. The one that is named "far" is cut off at ``cut_at``, and is so until ``mended_at``.

    ``share`` are the partitions that it had then. ``events`` are what was handed out when, as group_log.py has it.
    A subclass gives ``_consumer(name)``, and ``_line()``: the Relay that is to be cut.
    """

    def __init__(self, servers, name, relays):
        self.topic = "cut-off-%s" % name
        self._name = name
        self._relays = relays
        servers.create_topic(self.topic, PARTITIONS, 3, {"message.timestamp.type": "LogAppendTime"})
        self.flow = Flow(servers.bootstrap, self.topic)
        self._apps = {}
        self.share = frozenset()
        self.cut_at = None
        self.mended_at = None

    @gen.coroutine
    def run(self):
        flowing = self.flow.run()
        try:
            yield [self._join("far"), self._join("near")]
            yield until(self._is_shared)
            self.committed = yield checkpoint(self._apps["near"].consumer, self.topic, self.flow)
            yield self._cut()
            yield until(self._is_shared)
            yield checkpoint(self._apps["near"].consumer, self.topic, self.flow)
        finally:
            self.flow.running = False
            yield flowing
        yield at_most(60, lambda: have_come_to(self.flow.ends, [app.notes for app in self._apps.values()]))

    @gen.coroutine
    def _join(self, name):
        consumer = self._consumer(name)
        yield consumer.connect()
        self._apps[name] = NotingApp(consumer, self.topic, name)

    def _is_shared(self):
        return [len(self._apps[name].share) for name in ("far", "near")] == [PARTITIONS // 2] * 2

    @gen.coroutine
    def _cut(self):
        relay = self._line()
        self.share = {partition for _, partition in self._apps["far"].share}
        relay.cut()
        self.cut_at = time.time()
        yield until(lambda: len(self._apps["near"].share) == PARTITIONS)
        yield checkpoint(self._apps["near"].consumer, self.topic, self.flow)
        yield gen.sleep(MORE)
        self.mended_at = time.time()
        relay.mend()

    @property
    def events(self):
        return [event for app in self._apps.values() for event in app.notes.events]

    @gen.coroutine
    def stop(self):
        for relay in self._relays:
            relay.mend()
        yield [app.stop() for app in self._apps.values()]
        for relay in self._relays:
            relay.stop()

    @property
    def stopped(self):
        """How long after the cut the far member got its last batch."""
        return max([self.cut_at] + [each.time for each in self._during_the_cut("far")]) - self.cut_at

    @property
    def began(self):
        """How long after it the near one got the first of what had been the far one's."""
        return self._during_the_cut("near")[0].time - self.cut_at

    def _during_the_cut(self, member):
        return [
            each
            for each in group_log.handlings(self.events)
            if each.member == member and each.partition in self.share and self.cut_at < each.time < self.mended_at
        ]

    def both_at_once(self):
        """Faults: a partition went to and fro more often than it was taken over and given back."""
        events = [event for event in self.events if event["time"] > self.cut_at]
        return [
            "[%d] was handed out by %s"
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
            self.stopped,
            self.began,
            group_log.summary(self.events, self.flow.appended),
        )

    def undue_repeats(self):
        """Faults: what the far member could have committed came again, or it had nothing to do with the cut."""
        return group_log.told(
            [
                each
                for each in group_log.repeats(self.events)
                if (each.before.member, each.again.member) != ("far", "near")
                or each.offset < self.committed[each.partition]
                or not self.cut_at < each.again.time < self.mended_at
            ],
            since=self.cut_at,
        )


class FromCoordinator(CutOff):
    """The far member reaches each broker by way of a relay."""

    def __init__(self, servers, protocol):
        self._addresses = {"near": servers.bootstrap, "far": servers.relayed}
        self._by_broker = servers.relays()
        self._protocol = protocol
        super(FromCoordinator, self).__init__(servers, protocol.name, list(self._by_broker.values()))

    def _consumer(self, name):
        return kiel.ManagedConsumer(
            self._addresses[name],
            "group of " + self.topic,
            [self.topic],
            membership_protocol=self._protocol,
            session_timeout_ms=SESSION * 1000,
            auto_offset_reset="earliest",
        )

    def _line(self):
        return self._by_broker[self._apps["far"].consumer.coordinator_id]


class FromZooKeeper(CutOff):
    """The far member reaches ZooKeeper by way of a relay."""

    def __init__(self, servers, zookeeper):
        self._servers = servers
        relay = Relay(zookeeper.port)
        self._addresses = {"near": zookeeper.address, "far": "127.0.0.1:%d" % relay.port}
        super(FromZooKeeper, self).__init__(servers, "zookeeper", [relay])

    def _consumer(self, name):
        return kiel.GroupedConsumer(
            self._servers.bootstrap,
            "group of " + self.topic,
            self._addresses[name],
            topics=[self.topic],
            zk_session_timeout_ms=SESSION * 1000,
            auto_offset_reset="earliest",
        )

    def _line(self):
        return self._relays[0]


@gen.coroutine
def prove(trial, record_property):
    """What is taken over is handed out by both at no time, nothing is lost, and nothing comes twice without need."""
    try:
        yield trial.run()
    finally:
        yield trial.stop()
    record_property("figures", trial.figures())
    assert trial.stopped < trial.began
    assert trial.both_at_once() == []
    assert group_log.losses(trial.events, trial.flow.appended) == []
    assert group_log.disorders(trial.events) == []
    assert trial.undue_repeats() == []


@pytest.mark.parametrize(
    "protocol",
    [
        kiel.RangeProtocol,
        pytest.param(kiel.CooperativeStickyProtocol, marks=pytest.mark.soak),
    ],
)
@on_loop(timeout=120)
def test_member_stops_when_cut_off_from_coordinator(kafka_cluster, protocol, logbook, record_property):
    yield prove(FromCoordinator(kafka_cluster, protocol), record_property)
    logbook.expect("delivery is paused")
    logbook.expect("lost membership of generation")


@on_loop(timeout=120)
def test_member_stops_when_cut_off_from_zookeeper(kafka_cluster, zookeeper, logbook, record_property):
    yield prove(FromZooKeeper(kafka_cluster, zookeeper), record_property)
    logbook.expect("has not responded for the session timeout")
    logbook.expect("ZooKeeper session expired")
