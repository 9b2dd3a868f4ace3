"""Three brokers are killed in turn while kiel and librdkafka consumer groups of every kind consume one topic.

The short run kills one group coordinator. The full run kills each broker twice, in a seeded order.
"""

import random

import pytest

from tests.support import admin, group_log
from tests.support.broker_kills import kill_brokers_in_turn
from tests.support.group_trial import PARTITIONS, Flow, MemberProcess, Standing
from tests.support.loop import on_loop
from tests.support.waiting import at_most, until

SEED = 60606
# Session timeouts in seconds. Kafka detects a dead broker after 9 s: one session has expired by then, the other not.
SESSION_SECONDS = (6, 30)
MEMBERS = 1
LIBRDKAFKA = "tests.support.librdkafka_member"
# A group that has not caught up this long after the last kill is stalled, and its unhandled records count as lost.
STALL_SECONDS = 60
MAX_EXAMPLES = 3


class Group:
    """A consumer group whose members use the same client. Each member runs in its own process."""

    def __init__(self, name, topic, directory, brokers, options, **program):
        self.name = name
        self.topic = topic
        self.events = []
        settings = {"brokers": brokers, "group": name, "topic": topic, "options": options}
        if not program:
            settings.update(protocol=None, on_trial=True)
        self._progress = Standing()
        self._members = [
            MemberProcess(directory, "%s, member %d" % (name, number), settings, **program) for number in range(MEMBERS)
        ]

    def _read(self):
        for member in self._members:
            for event in member.news():
                self.events.append(event)
                self._progress.follow(event)

    def has_reached(self, ends):
        """Whether the group has handled all records up to `ends`, which is {partition: offset}."""
        self._read()
        return all(self._progress.handled.get(partition, (-1,))[0] >= last for partition, last in ends.items())

    def terminate(self):
        for member in self._members:
            if member.running:
                member.terminate()

    def has_ended(self):
        self._read()
        return not any(member.running for member in self._members)

    @property
    def errors(self):
        """The errors that members reported, and the output of members that did not close gracefully."""
        reported = [event["error"] for event in self.events if event["kind"] == "told"]
        closed = {event["member"] for event in self.events if event["kind"] == "closed"}
        return reported + [member.output()[-2000:] for member in self._members if member.name not in closed]

    def uncommitted(self, servers):
        """Return "[partition] count" for each partition with handled but uncommitted records."""
        port = servers.port(admin.coordinator_of(servers.port(1), self.name))
        committed = admin.committed(port, self.name, self.topic, range(PARTITIONS))
        missing = {
            partition: last + 1 - (committed[partition] or 0) for partition, (last, _) in self._progress.handled.items()
        }
        return ["[%d] %d" % each for each in sorted(missing.items()) if each[1]]

    def close(self):
        for member in self._members:
            member.close()


@pytest.fixture
def pairs(kafka_cluster, kills, zookeeper, tmpdir):
    """A list of (kiel group, librdkafka group to compare its stalls with)."""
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
        # Commit as often as kiel does.
        options["auto.commit.interval.ms"] = 100
        return group("librdkafka, session of %d s" % seconds, options, module=LIBRDKAFKA)

    try:
        found = [(managed(seconds), librdkafka(seconds)) for seconds in SESSION_SECONDS]
        grouped = group("GroupedConsumer", {"zk_hosts": zookeeper.address, "auto_offset_reset": "earliest"})
        yield found + [(grouped, found[-1][1])]
    finally:
        for each in groups:
            each.close()


class GroupReport:
    """The results of one group. `handled` has the time at which any group first handled each record."""

    def __init__(self, group, servers, flow, broker_kills, handled):
        events = group.events
        uncommitted = group.uncommitted(servers)
        self.name = group.name
        # The delay behind the fastest group is more informative than the pause, which is mostly caused by the cluster.
        self.behind = group_log.longest(group_log.waits(events, handled))
        self.pause = group_log.longest(group_log.waits(events, flow.appended))
        self.coordinator_kills = sum(group.name in kill.coordinated_groups for kill in broker_kills)
        repeats = group_log.repeats(events)
        disorders = group_log.disorders(events)
        # {fault kind: (count, descriptions)}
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
            self.coordinator_kills,
            group_log.seconds(self.pause),
            group_log.seconds(self.behind),
        )
        faults = ", ".join("%d %s" % (count, kind) for kind, (count, _) in self.faults.items())
        return text + faults

    def describe_faults(self):
        """Describe the group's faults, with the first few examples of each kind."""
        return [
            "%s: %d %s:\n    %s" % (self.name, count, kind, "\n    ".join(descriptions[:MAX_EXAMPLES]))
            for kind, (count, descriptions) in self.faults.items()
            if count
        ]


async def run_trial(servers, groups, flow, count, rng):
    """Kill `count` brokers and return a list of BrokerKill. The groups and the flow record all other results."""
    producing = flow.run()
    first = dict.fromkeys(range(PARTITIONS), 0)
    await until(lambda: all(group.has_reached(first) for group in groups))
    victims = rng.sample([1, 2, 3] * 2, count)
    if count == 1:
        victims = [admin.coordinator_of(servers.port(1), "ManagedConsumer, session of %d s" % SESSION_SECONDS[0])]
    broker_kills = await kill_brokers_in_turn(servers, victims, rng, groups[0].topic, [group.name for group in groups])
    flow.running = False
    await producing
    await at_most(STALL_SECONDS, lambda: all([group.has_reached(flow.ends) for group in groups]))
    for group in groups:
        group.terminate()
    await at_most(STALL_SECONDS, lambda: all([group.has_ended() for group in groups]))
    return broker_kills


@pytest.mark.parametrize("kills", [1, pytest.param(6, marks=pytest.mark.soak)])
@pytest.mark.slow
@pytest.mark.timeout(600)
@on_loop(timeout=580)
def test_groups_handle_each_record_once_and_in_order_across_broker_kills(
    kafka_cluster, pairs, kills, broker_outage, record_property
):
    groups = sorted({group for pair in pairs for group in pair}, key=lambda group: group.name)
    flow = Flow(kafka_cluster.bootstrap, groups[0].topic)
    broker_kills = yield run_trial(kafka_cluster, groups, flow, kills, random.Random(SEED))
    handled = group_log.first_handled([event for group in groups for event in group.events])
    reports = {group: GroupReport(group, kafka_cluster, flow, broker_kills, handled) for group in groups}
    measured = ["%d records, %d brokers killed" % (len(flow.appended), len(broker_kills))]
    record_property("figures", "\n".join(measured + [str(reports[group]) for group in groups]))
    faults = [fault for group, _ in pairs for fault in reports[group].describe_faults()]
    assert not faults, "\n".join(faults)
