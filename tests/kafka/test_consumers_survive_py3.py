"""Three brokers die one after another while groups of every kind consume one topic, librdkafka's beside kiel's.

The short round kills one group coordinator. The full trial kills each broker twice, in a seeded order.
"""

import random

import pytest

from tests.support import admin, group_log
from tests.support.broker_deaths import one_after_another
from tests.support.group_trial import PARTITIONS, Flow, MemberProcess, Standing
from tests.support.loop import on_loop
from tests.support.waiting import at_most, until

SEED = 60606
# A dead broker is taken for one after 9 s: one of the sessions is over by then, and the other isn't.
SESSIONS = (6, 30)
MEMBERS = 1
LIBRDKAFKA = "tests.support.librdkafka_member"
# A group that hasn't caught up so long after the last death is stuck, and what it hasn't handled is lost.
STUCK_SECONDS = 60
MAX_EXAMPLES = 3


class Group:
    """A group with members of one kind, each a process of its own."""

    def __init__(self, name, topic, directory, brokers, options, **program):
        self.name = name
        self.topic = topic
        self.events = []
        settings = {"brokers": brokers, "group": name, "topic": topic, "options": options}
        if not program:
            settings.update(protocol=None, on_trial=True)
        self._standing = Standing()
        self._members = [
            MemberProcess(directory, "%s, member %d" % (name, number), settings, **program) for number in range(MEMBERS)
        ]

    def _read(self):
        for member in self._members:
            for event in member.news():
                self.events.append(event)
                self._standing.follow(event)

    def has_come_to(self, ends):
        """Whether it has handled everything up to these {partition: offset}."""
        self._read()
        return all(self._standing.handled.get(partition, (-1,))[0] >= last for partition, last in ends.items())

    def terminate(self):
        for member in self._members:
            if member.running:
                member.terminate()

    def has_ended(self):
        self._read()
        return not any(member.running for member in self._members)

    @property
    def errors(self):
        """What members were told, and what has ended any before its time."""
        told = [event["error"] for event in self.events if event["kind"] == "told"]
        closed = {event["member"] for event in self.events if event["kind"] == "closed"}
        return told + [member.output()[-2000:] for member in self._members if member.name not in closed]

    def uncommitted(self, servers):
        """["[partition] so many"] of what it has handled, but not committed."""
        port = servers.port(admin.coordinator_of(servers.port(1), self.name))
        committed = admin.committed(port, self.name, self.topic, range(PARTITIONS))
        missing = {
            partition: last + 1 - (committed[partition] or 0) for partition, (last, _) in self._standing.handled.items()
        }
        return ["[%d] %d" % each for each in sorted(missing.items()) if each[1]]

    def close(self):
        for member in self._members:
            member.close()


@pytest.fixture
def pairs(kafka_cluster, kills, zookeeper, tmpdir):
    """[(a group of kiel's, the one of librdkafka's to compare its stalls with)]"""
    topic = "survived-%d" % kills
    kafka_cluster.create_topic(topic, PARTITIONS, 3, {"message.timestamp.type": "LogAppendTime"})
    groups = []

    def group(name, options, **program):
        groups.append(Group(name, topic, str(tmpdir), kafka_cluster.bootstrap, options, **program))
        return groups[-1]

    def managed(seconds):
        options = {"session_timeout_ms": seconds * 1000, "auto_offset_reset": "earliest"}
        return group("ManagedConsumer, session of %d s" % seconds, options)

    def librdkafka(seconds):
        options = {"session.timeout.ms": seconds * 1000, "auto.offset.reset": "earliest"}
        # As often as kiel commits
        options["auto.commit.interval.ms"] = 100
        return group("librdkafka, session of %d s" % seconds, options, module=LIBRDKAFKA)

    try:
        found = [(managed(seconds), librdkafka(seconds)) for seconds in SESSIONS]
        grouped = group("GroupedConsumer", {"zk_hosts": zookeeper.address, "auto_offset_reset": "earliest"})
        yield found + [(grouped, found[-1][1])]
    finally:
        for each in groups:
            each.close()


class Account:
    """What became of a group. `handled` is when the first of all groups had each record."""

    def __init__(self, group, servers, flow, deaths, handled):
        events = group.events
        uncommitted = group.uncommitted(servers)
        self.name = group.name
        # It says more of the group than the pause does, of which most is the cluster's.
        self.behind = group_log.longest(group_log.waits(events, handled))
        self.pause = group_log.longest(group_log.waits(events, flow.appended))
        self.coordinator_deaths = sum(group.name in death.coordinated for death in deaths)
        repeats = group_log.repeats(events)
        disorders = group_log.disorders(events)
        # {what: (how much of it, as texts)}
        self.faults = {
            "lost": (group_log.lost(events, flow.appended), group_log.losses(events, flow.appended)),
            "handled twice": (len(repeats), group_log.told(repeats)),
            "out of order": (len(disorders), disorders),
            "partitions not committed to their end": (len(uncommitted), uncommitted),
            "errors": (len(group.errors), group.errors),
        }

    def __str__(self):
        text = "%s: its coordinator died %d times; longest pause %.1f s, at most %.1f s behind the first group; " % (
            self.name,
            self.coordinator_deaths,
            group_log.seconds(self.pause),
            group_log.seconds(self.behind),
        )
        faults = ", ".join("%d %s" % (count, what) for what, (count, _) in self.faults.items())
        return text + faults

    def describe_faults(self):
        """Its faults as texts, with the first few of each kind."""
        return [
            "%s: %d %s:\n    %s" % (self.name, count, what, "\n    ".join(texts[:MAX_EXAMPLES]))
            for what, (count, texts) in self.faults.items()
            if count
        ]


async def trial(servers, groups, flow, count, chance):
    """[Death]; all else is told by the groups and the flow."""
    flowing = flow.run()
    first = dict.fromkeys(range(PARTITIONS), 0)
    await until(lambda: all(group.has_come_to(first) for group in groups))
    victims = chance.sample([1, 2, 3] * 2, count)
    if count == 1:
        victims = [admin.coordinator_of(servers.port(1), "ManagedConsumer, session of %d s" % SESSIONS[0])]
    deaths = await one_after_another(servers, victims, chance, groups[0].topic, [group.name for group in groups])
    flow.running = False
    await flowing
    await at_most(STUCK_SECONDS, lambda: all([group.has_come_to(flow.ends) for group in groups]))
    for group in groups:
        group.terminate()
    await at_most(STUCK_SECONDS, lambda: all([group.has_ended() for group in groups]))
    return deaths


@pytest.mark.parametrize("kills", [1, pytest.param(6, marks=pytest.mark.soak)])
@pytest.mark.slow
@pytest.mark.timeout(600)
@on_loop(timeout=580)
def test_groups_survive_broker_kills(kafka_cluster, pairs, kills, broker_outage, record_property):
    groups = sorted({group for pair in pairs for group in pair}, key=lambda group: group.name)
    flow = Flow(kafka_cluster.bootstrap, groups[0].topic)
    deaths = yield trial(kafka_cluster, groups, flow, kills, random.Random(SEED))
    handled = group_log.first_handled([event for group in groups for event in group.events])
    accounts = {group: Account(group, kafka_cluster, flow, deaths, handled) for group in groups}
    measured = ["%d records, %d brokers killed" % (len(flow.appended), len(deaths))]
    record_property("figures", "\n".join(measured + [str(accounts[group]) for group in groups]))
    faults = [fault for group, _ in pairs for fault in accounts[group].describe_faults()]
    assert not faults, "\n".join(faults)
