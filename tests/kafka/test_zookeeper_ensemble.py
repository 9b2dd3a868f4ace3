"""Members of a group at three ZooKeepers, one of which is cut off from the others, or dies, while records flow."""

import time

import pytest
from tornado import gen

import kiel
from kiel import clock
from tests.support import admin, group_log
from tests.support.ensemble import NUMBERS, Ensemble
from tests.support.group_trial import NEARLY, PARTITIONS, Flow, checkpoint
from tests.support.loop import on_loop
from tests.support.noting import NotingApp, Takings, have_come_to
from tests.support.relay import Relay
from tests.support.waiting import at_most, until

pytestmark = [pytest.mark.kafka, pytest.mark.slow, pytest.mark.timeout(400)]

# Half of the defaults: a member's session lasts as long as the servers believe in each other. But ticks are a quarter
# of the default. The servers end sessions at whole ticks, and that much later others take over.
SESSION = 5
TICK_MS = 500
SYNC_LIMIT = 10
# So many seconds all goes on after others have taken over from a server, and after it is mended.
MORE = 1
# ZooKeeper doubles the pause between election rounds, up to a minute.
ELECTION_SECONDS = 180


@pytest.fixture(scope="module")
def ensemble():
    with Ensemble(tick_ms=TICK_MS, sync_limit=SYNC_LIMIT) as started:
        yield started


class Trial(object):
    """Members of a group at work while something happens to server `number` of the ensemble, and is mended.

    ``events`` are who took what, and was handed what, as group_log.py has it. A subclass says by ``_hurt`` and
    ``_mend`` what happens, by ``_members`` which servers each member knows, {name: [address]}, and by ``near`` which of
    them can do without that server.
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
        self._takings = {}
        self._hurt_at = None
        # So many seconds it took after that, and after the mending, until all was handled as it came.
        self.without_it = None
        self.with_it = None

    @gen.coroutine
    def run(self):
        flowing = self.flow.run()
        try:
            yield [self._join(name, addresses) for name, addresses in sorted(self._members().items())]
            yield until(lambda: self._flows(self._apps))
            self.checkpoint = yield checkpoint(self._apps[self.near[0]].consumer, self._topic, self.flow)
            yield self._hurt()
            yield until(lambda: self._flows(self.near), ELECTION_SECONDS)
            self.without_it = time.time() - self._hurt_at
            yield gen.sleep(MORE)
            self._mend()
            mended_at = time.time()
            yield self._ensemble.until_whole(ELECTION_SECONDS)
            yield until(lambda: self._flows(self._apps))
            self.with_it = time.time() - mended_at
            yield gen.sleep(MORE)
        finally:
            self.flow.running = False
            yield flowing
        yield at_most(60, lambda: have_come_to(self.flow.ends, self._notes(self._apps)))

    @gen.coroutine
    def _join(self, name, addresses):
        """It goes to the first of the addresses as long as it can."""
        self._takings[name] = Takings(name)
        consumer = kiel.GroupedConsumer(
            self._kafka.bootstrap,
            self._topic,
            addresses,
            topics=[self._topic],
            client_id=name,
            zk_session_timeout_ms=SESSION * 1000,
            zk_options={"randomize_hosts": False},
            auto_offset_reset="earliest",
            post_rebalance_callback=self._takings[name].note,
        )
        yield consumer.connect()
        self._apps[name] = NotingApp(consumer, self._topic, name)

    def _notes(self, names):
        return [self._apps[name].notes for name in names]

    def _flows(self, names):
        """Whether these members have all partitions among them, each of them some, and have caught up."""
        shares = [[partition for _, partition in self._apps[name].share] for name in names]
        nearly = {partition: last - NEARLY for partition, last in self.flow.ends.items()}
        is_shared = all(shares) and sorted(sum(shares, [])) == list(range(PARTITIONS))
        return is_shared and have_come_to(nearly, self._notes(names))

    @gen.coroutine
    def stop(self):
        yield [app.stop() for app in self._apps.values()]

    @property
    def events(self):
        kept = list(self._takings.values()) + self._notes(self._apps)
        return [event for each in kept for event in each.events]

    def committed(self):
        return admin.committed(self._kafka.port(1), self._topic, self._topic, range(PARTITIONS))

    def two_owners(self):
        """Faults: somebody was handed records of a partition that another had taken."""
        text = "[%d] %d to %d were handed to %s at %.3f, and %s had it from %.3f"
        return [
            text
            % (
                each.partition,
                each.first,
                each.last,
                each.member,
                each.time - self._hurt_at,
                owner,
                taken - self._hurt_at,
            )
            for each, owner, taken in group_log.intrusions(self.events)
        ]

    def figures(self):
        return "ZooKeeper ensemble, %s: recovered %.1f s after the fault and %.1f s after the repair; %s" % (
            self.name,
            self.without_it,
            self.with_it,
            group_log.summary(self.events, self.flow.appended),
        )


class CutOff(Trial):
    """The member that is named "apart" knows the server that is cut off, and no other."""

    near = ("near-1", "near-2", "roaming")

    def __init__(self, *arguments):
        super(CutOff, self).__init__(*arguments)
        self._line = Relay(self._ensemble.peers[self.number].port)

    def _members(self):
        own = self._ensemble.peers[self.number].address
        others = self._ensemble.addresses_but(self.number)
        return {
            "apart": ["127.0.0.1:%d" % self._line.port],
            "near-1": others[:1],
            "near-2": others[1:],
            "roaming": [own] + others,
        }

    @gen.coroutine
    def _hurt(self):
        # A follower tells its leader twice a tick who was there. It has just answered, and can't do so any more.
        yield until(lambda: 0.01 < clock.now() - self._line.passed_at < 0.03)
        self._ensemble.cut(self.number)
        self._hurt_at = time.time()

    def _mend(self):
        self._ensemble.mend()

    @gen.coroutine
    def stop(self):
        self._ensemble.mend()
        yield super(CutOff, self).stop()
        yield self._line.close()


class CutOffAndStalled(CutOff):
    """The server stands still from before it could notice the cut until the others have another leader.

    Then it is asked at once, by a member that has to connect anew, and takes a moment to find out.
    """

    @gen.coroutine
    def _hurt(self):
        yield super(CutOffAndStalled, self)._hurt()
        peer = self._ensemble.peers[self.number]
        yield gen.sleep(0.8 * SESSION)
        peer.pause()
        yield gen.sleep(0.7 * SESSION)
        self._line.hang_up()
        yield gen.sleep(0.1 * SESSION)
        peer.resume()


class Killed(Trial):
    """All members know all servers, and two of them are at the one that is killed."""

    near = ("one", "two", "three", "four")

    def _members(self):
        own = [self._ensemble.peers[self.number].address]
        others = self._ensemble.addresses_but(self.number)
        return {"one": own + others, "two": own + others, "three": others + own, "four": others[::-1] + own}

    @gen.coroutine
    def _hurt(self):
        self._ensemble.kill(self.number)
        self._hurt_at = time.time()
        # Whose session doesn't outlast that has lost it by then.
        yield gen.sleep(SESSION + 1)

    def _mend(self):
        self._ensemble.start(self.number)


@gen.coroutine
def prove(kind, role, name, kafka, ensemble, record_property):
    """No partition has two owners at a time, and whatever happens to a server, each record is handled."""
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
    assert trial.two_owners() == []
    assert group_log.losses(trial.events, trial.flow.appended) == []
    assert group_log.disorders(trial.events) == []
    assert group_log.committed_repeats(trial.events, trial.checkpoint) == []
    assert trial.committed() == {partition: last + 1 for partition, last in trial.flow.ends.items()}
    assert trial.flow.failures == []


@pytest.mark.parametrize(
    "kind, role, name",
    [
        pytest.param(CutOff, "follower", "a follower is cut off", marks=pytest.mark.soak),
        (CutOff, "leader", "the leader is cut off"),
        pytest.param(CutOffAndStalled, "leader", "the leader is cut off and stalls", marks=pytest.mark.soak),
    ],
)
@on_loop(timeout=380)
def test_a_server_is_cut_off_from_the_others(kafka, ensemble, logbook, record_property, kind, role, name):
    try:
        yield prove(kind, role, name, kafka, ensemble, record_property)
    finally:
        logbook.allow("took over these partitions while ZooKeeper was unreachable")
        logbook.expect("has not responded for the session timeout")
        logbook.expect("ZooKeeper session expired")


@pytest.mark.soak
@on_loop(timeout=380)
def test_the_leader_is_killed_and_comes_back(kafka, ensemble, logbook, record_property):
    yield prove(Killed, "leader", "the leader is killed", kafka, ensemble, record_property)
    # On a busy machine the election can outlast the session timeout.
    logbook.allow("has not responded for the session timeout")
    logbook.allow("ZooKeeper session expired")
