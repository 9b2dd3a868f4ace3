"""The broker that coordinates a group goes away, in each way that there is, while the group's members are at work.

The short round with a killed coordinator is in test_group_failover.py. For a classic group whose coordinator
shuts down, it is in test_rolling_upgrade.py.
"""
import itertools
import re
import threading
import time

import pytest
from tornado import gen

from tests.support import admin, group_log, maven, needs
from tests.support import kafka as kafka_servers
from tests.support.admin import coordinator_of
from tests.support.group_trial import PARTITIONS, Trial
from tests.support.loop import on_loop

pytestmark = [
    pytest.mark.release,
    pytest.mark.kafka,
    pytest.mark.timeout(200),
    pytest.mark.usefixtures("broker_outage"),
]

SEED = 40404
MEMBERS = 3
BROKERS = {1, 2, 3}
# After so long a broker that is dead is taken for one, and the group's records are led by another.
BROKER_SECONDS = 5.5
HASTY, PATIENT = 4, 30  # seconds of a group's session: less than that, and more
KIP_848 = "consumer"
PROTOCOLS = [pytest.param(each, marks=pytest.mark.soak) for each in (None, "CooperativeStickyProtocol")] + [KIP_848]
OFFSETS = "__consumer_offsets"
QUORUM = "org.apache.kafka.tools.MetadataQuorumCommand"
# The batch that a member finishes when it has lost its partitions.
HANDLING_SECONDS = 0.2

NUMBERS = itertools.count()


@pytest.fixture(scope="module", params=[maven.KAFKA, pytest.param("3.9.2", marks=pytest.mark.soak)])
def servers(request):
    needs.kafka(request.param)
    config = {
        "broker.session.timeout.ms": int(BROKER_SECONDS * 1000),
        "broker.heartbeat.interval.ms": 500,
        "auto.leader.rebalance.enable": "false",
        "group.min.session.timeout.ms": 1000,
        # A coordinator that is left alone with its records isn't to write any.
        "min.insync.replicas": 2,
    }
    with kafka_servers.KafkaServers(request.param, brokers=len(BROKERS), config=config) as started:
        yield started


def find_group(servers, prefix):
    """(a new group whose coordinator doesn't lead the quorum of controllers, that coordinator).

    Else the cluster's own pause is longer: first the others elect a controller, and that gives every broker its time
    anew.
    """
    if not admin.metadata(servers.port(1), [OFFSETS]).topics[0].error_code:
        # Earlier faults may have moved every coordinator to the controller.
        for partition in range(len(BROKERS)):
            servers.lead_again(OFFSETS, partition)
    status = servers.tool(QUORUM, ["describe", "--status"]).decode("utf-8")
    controller = int(re.search(r"LeaderId:\s+(\d+)", status).group(1))
    end = time.time() + 30
    while time.time() < end:
        for _ in range(20):
            group = "%s-%d" % (prefix, next(NUMBERS))
            coordinator = coordinator_of(servers.port(1), group)
            if coordinator not in (-1, controller):
                return group, coordinator
        time.sleep(0.1)
    raise AssertionError("no broker but %d coordinates groups" % controller)


class CoordinatorTrial(Trial):
    """A group at work, whose coordinator, the broker `victim`, is away for a while."""

    def __init__(self, servers, directory, group, victim, session_seconds, protocol, record_property):
        topic = "topic-of-%s" % group
        options = {
            "session_timeout_ms": session_seconds * 1000, "heartbeat_interval_ms": 500, "auto_offset_reset": "earliest",
        }
        if protocol == KIP_848:
            options["group_protocol"], protocol = protocol, None
        settings = {"group": group, "topic": topic, "protocol": protocol, "options": options}
        super(CoordinatorTrial, self).__init__(servers, directory, SEED, settings)
        self.servers, self._group, self._topic, self.victim = servers, group, topic, victim
        self._record_property = record_property
        one, other = sorted(BROKERS - {victim})
        self._port = servers.port(one)
        # All of them can be written while it is away, and those that it doesn't lead all the time.
        # It leads only one, so every member also has a partition that shows when it has found the new coordinator.
        self.led = {PARTITIONS - 1}
        self.others = set(range(PARTITIONS)) - self.led
        replicas = [[[one, other], [other, one]][number % 2] for number in range(PARTITIONS)]
        for number in self.led:
            replicas[number] = [victim, one]
        servers.place_topic(topic, replicas, {"min.insync.replicas": 1, "message.timestamp.type": "LogAppendTime"})

    @gen.coroutine
    def run(self, leave, come_back):
        """`leave` and `come_back` are coroutines: functions of the trial."""
        yield self._begin(MEMBERS)
        yield self._until(lambda: all(self.committed().values()), "every partition has a committed offset")
        self.checkpoint, self._coordinator_port = self.committed(), None
        self.gone_at = time.time()
        yield leave(self)
        yield self._rest()
        yield come_back(self)
        yield self._rest()
        yield self._settle(time.time())
        yield self._end()

    def beside(self, function, *args):
        """Have servers do what takes its time, on a thread: a Future of its end."""
        thread = threading.Thread(target=function, args=args)
        thread.start()
        return self._until(lambda: not thread.is_alive(), "%s is done" % function, kafka_servers.START_SECONDS)

    def replaced(self):
        """Wait until another broker coordinates the group, and leads what the victim led."""
        return self._until(self._is_replaced, "broker %d is replaced" % self.victim)

    def _is_replaced(self):
        partitions = admin.metadata(self._port, [self._topic]).topics[0].partitions
        gone = (-1, self.victim)
        return coordinator_of(self._port, self._group) not in gone and not any(
            each.leader_id in gone for each in partitions
        )

    def settled(self, flowing=range(PARTITIONS)):
        return self._settle(time.time(), flowing)

    def prove(self, thrown_out=False):
        """Members that a coordinator may have `thrown_out` hear of it after others were given their partitions."""
        events, appended = self.events, self.flow.appended
        self._record_property("figures", "Coordinator %s, Kafka %s: %s" % (self._group, self.version, self.summary()))
        assert group_log.losses(events, appended) == []
        assert group_log.disorders(events) == []
        assert group_log.committed_repeats(events, self.checkpoint) == []
        if thrown_out:
            intrusions = group_log.intrusions(events)
            assert [each for each in intrusions if each.handling.time - each.taken > HANDLING_SECONDS] == []
        else:
            assert group_log.double_owners(events) == []
        assert group_log.trespasses(events, HANDLING_SECONDS) == []
        assert self.committed() == {partition: last + 1 for partition, last in self.flow.ends.items()}

    def changes(self):
        """What members have taken and given up from when the broker went away until the test ended."""
        ended = max(self.flow.appended.values())
        return [
            event for event in self.events
            if event["kind"] not in ("handled", "closed") and self.gone_at < event["time"] < ended
        ]


@pytest.fixture
def trial_of(servers, tmpdir, record_property):
    """A function (the group's prefix, its session in seconds, its protocol) that makes a trial."""
    trials = []

    def make(prefix, session_seconds, protocol=None):
        if protocol == KIP_848 and servers.version != maven.KAFKA:
            pytest.skip("the consumer protocol requires Kafka 4")
        servers.heal()
        group, victim = find_group(servers, "%s-%s" % (prefix, protocol))
        trials.append(CoordinatorTrial(servers, tmpdir, group, victim, session_seconds, protocol, record_property))
        return trials[-1]

    yield make
    for trial in trials:
        trial.close()


def prove_that_nothing_changed(trial):
    trial.prove()
    assert trial.changes() == []
    assert group_log.repeats(trial.events) == []


@pytest.mark.soak
@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=180)
def test_a_group_stays_as_it_is_while_a_killed_coordinator_is_replaced(servers, trial_of, protocol):
    trial = trial_of("killed-patient", PATIENT, protocol)

    @gen.coroutine
    def leave(trial):
        servers.kill(trial.victim)
        yield trial.replaced()
        yield trial.settled()

    yield trial.run(leave, lambda trial: trial.beside(servers.start_broker, trial.victim))
    prove_that_nothing_changed(trial)


@pytest.mark.soak
@on_loop(timeout=180)
def test_a_group_goes_on_as_it_was_though_its_session_ends_before_a_killed_coordinator_is_replaced(servers, trial_of):
    trial = trial_of("killed-hasty", HASTY)

    @gen.coroutine
    def leave(trial):
        servers.kill(trial.victim)
        yield trial.replaced()
        yield trial.settled()

    yield trial.run(leave, lambda trial: trial.beside(servers.start_broker, trial.victim))
    prove_that_nothing_changed(trial)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=180)
def test_a_group_stays_as_it_is_when_its_coordinator_is_shut_down(servers, trial_of, protocol):
    trial = trial_of("closed", PATIENT, protocol)

    @gen.coroutine
    def leave(trial):
        yield trial.beside(servers.shut_down, trial.victim)
        yield trial.replaced()
        yield trial.settled()

    yield trial.run(leave, lambda trial: trial.beside(servers.start_broker, trial.victim))
    prove_that_nothing_changed(trial)


@gen.coroutine
def resume(trial):
    trial.servers.resume(trial.victim)
    yield trial.beside(trial.servers.wait_until_ready)


@pytest.mark.parametrize("protocol", [None, pytest.param(KIP_848, marks=pytest.mark.soak)])
@on_loop(timeout=180)
def test_a_coordinator_that_was_replaced_while_it_stood_still_has_no_say_any_more(servers, trial_of, protocol):
    trial = trial_of("stopped-long", HASTY, protocol)

    @gen.coroutine
    def leave(trial):
        servers.pause(trial.victim)
        yield trial.replaced()
        # What is written to it, and what is asked of it, waits for its request's time-out.
        yield trial.settled(trial.others)

    yield trial.run(leave, resume)
    prove_that_nothing_changed(trial)


@pytest.mark.soak
@on_loop(timeout=180)
def test_a_coordinator_that_stands_still_until_the_session_is_over_may_throw_its_members_out(servers, trial_of):
    trial = trial_of("stopped-short", 2)

    @gen.coroutine
    def leave(trial):
        servers.pause(trial.victim)
        yield gen.sleep(4)

    @gen.coroutine
    def come_back(trial):
        yield resume(trial)
        yield trial.settled()

    yield trial.run(leave, come_back)
    trial.prove(thrown_out=True)


@pytest.mark.soak
@on_loop(timeout=180)
def test_a_coordinator_that_stands_still_for_a_moment_changes_nothing(servers, trial_of):
    trial = trial_of("stopped-moment", PATIENT)

    @gen.coroutine
    def leave(trial):
        servers.pause(trial.victim)
        yield gen.sleep(3)

    @gen.coroutine
    def come_back(trial):
        yield resume(trial)
        yield trial.settled()

    yield trial.run(leave, come_back)
    prove_that_nothing_changed(trial)
