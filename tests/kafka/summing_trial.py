"""An exactly-once test harness: group members produce sums in transactions while they and the brokers fail."""

import asyncio
import collections
import contextlib
import random
import time

import kiel
from tests.support import sums
from tests.support.broker_kills import kill_brokers_in_turn
from tests.support.group_trial import Flow, MemberProcess
from tests.support.waiting import until

MEMBERS = 3
PARTITIONS = 6
# The session is short because the group waits for killed members, and should usually be running at the next kill.
SESSION_MS = 2000
HEARTBEAT_MS = 400
CONFIG = {
    "min.insync.replicas": 2,
    "group.min.session.timeout.ms": 1000,
    "group.consumer.session.timeout.ms": SESSION_MS,
    # The interval at which the coordinator aborts timed-out transactions
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 1000,
}
# Members may get these errors when other members, brokers or connections fail. Any other error fails the test.
EXPECTED_ERRORS = {
    "BrokerConnectionError",
    "DeadlineError",
    "FencedError",
    "NoBrokersError",
    "RebalanceError",
    "TransactionAbortedError",
    "UncertainError",
}
# A wait that takes longer than this fails the test.
STUCK_SECONDS = 120
# These versions fence transactional offset commits by group member (KIP-447).
KIP_447_VERSIONS = ("4.4.0", "2.8.2")


class SumReader:
    """Reads sums as they are committed.

    ``sums`` lists them in order. ``longest_stall`` is the longest time between two sums of one partition. ``ends`` is
    {partition: last input offset that a sum covers}.
    """

    def __init__(self, brokers, topic):
        self._consumer = kiel.SingleConsumer(brokers, isolation_level="read_committed")
        self._topic = topic
        self.sums = []
        self.longest_stall = 0.0
        self.ends = {}
        self._last_seen_at = {}

    async def run(self):
        async with self._consumer as consumer:
            while True:
                for each in await consumer.consume(self._topic, start=consumer.BEGINNING):
                    self._add(each, time.monotonic())

    def _add(self, each, now):
        partition = each["partition"]
        self.sums.append(each)
        self.longest_stall = max(self.longest_stall, now - self._last_seen_at.get(partition, now))
        self._last_seen_at[partition] = now
        self.ends[partition] = max(each["last"], self.ends.get(partition, -1))


async def read_all_sums(brokers, topic, isolation_level="read_committed"):
    """Return all sums in the topic, read by a new consumer."""
    found = []
    async with kiel.SingleConsumer(brokers, isolation_level=isolation_level) as consumer:
        while True:
            batch = await consumer.consume(topic, start=consumer.BEGINNING)
            found += batch
            if not batch and set(consumer.lag(topic).values()) == {0}:
                return found


class SummingTrial:
    """Produces numbers continuously while members sum them. ``events`` are the members' log entries.

    Each member occupies a slot, and its replacement inherits the slot's transactional id. `settings` override the
    members' default settings (see summing_member.py).
    """

    def __init__(self, servers, directory, name, seed, group_protocol="classic", **settings):
        self._servers = servers
        self._directory = str(directory)
        self.rng = random.Random(seed)
        self._input_topic, self._output_topic, self._group = [
            "%s-%s" % (name, what) for what in ("numbers", "sums", "group")
        ]
        replication_factor = min(3, len(servers.bootstrap))
        config = {"message.timestamp.type": "LogAppendTime"}
        for topic in (self._input_topic, self._output_topic):
            servers.create_topic(topic, PARTITIONS, replication_factor, config)
        self._settings = dict(
            brokers=servers.bootstrap,
            group=self._group,
            numbers=self._input_topic,
            sums=self._output_topic,
            options={"session_timeout_ms": SESSION_MS, "heartbeat_interval_ms": HEARTBEAT_MS},
            place=None,
        )
        self._settings.update(settings)
        self._settings["options"]["group_protocol"] = group_protocol
        self.flow = Flow(servers.bootstrap, self._input_topic)
        self.reader = SumReader(servers.bootstrap, self._output_topic)
        self.flow.partitions = PARTITIONS
        self.events = []
        self.processes = []
        self.slots = {}
        self.killed = []
        self.killed_brokers = []
        self._event_kinds = {}  # {member name: the kinds of events that it has logged}

    def close(self):
        for each in self.processes:
            each.close()

    def start_member(self, slot, **settings):
        """Start a member in this slot, replacing any previous one."""
        if self._servers.version in KIP_447_VERSIONS:
            settings["place"] = "%s-%d" % (self._group, slot)
        name = "m%d" % len(self.processes)
        member = MemberProcess(self._directory, name, dict(self._settings, **settings), "tests.kafka.summing_member")
        self.processes.append(member)
        self.slots[slot] = member
        return member

    @contextlib.asynccontextmanager
    async def _pipeline(self):
        """Run the producer and the members during the block. On exit, await the last sums and stop the members."""
        producing = asyncio.ensure_future(_awaited(self.flow.run()))
        reading = asyncio.ensure_future(self.reader.run())
        try:
            for slot in range(MEMBERS):
                self.start_member(slot)
            await self._until(lambda: len(self.reader.ends) == PARTITIONS, "every partition has a sum")
            yield
            self.flow.running = False
            await producing
            assert self.flow.failures == []
            await self._until(lambda: self.reader.ends == self.flow.ends, "all numbers are summed")
        finally:
            self.flow.running = False
            reading.cancel()
            await asyncio.wait([reading])
        for member in self.slots.values():
            await self._terminate(member)
        await self._until(lambda: not any(member.running for member in self.slots.values()), "all members have left")
        self.read_logs()

    async def _terminate(self, member):
        # SIGTERM would kill a process that has not installed its signal handler yet.
        await self._until(lambda: self._has_logged(member, "take"), "a member has joined")
        member.terminate()

    async def _until(self, condition, description):
        def holds():
            self.read_logs()
            return condition()

        await until(
            holds, STUCK_SECONDS, interval=0.05, describe=lambda: "waiting until %s\n%s" % (description, self.output())
        )

    def read_logs(self):
        for member in self.processes:
            for event in member.news():
                self.events.append(event)
                self._event_kinds.setdefault(event["member"], set()).add(event["kind"])

    async def run(self, member_kills, broker_kills):
        """Kill the given numbers of members and brokers, and shut down gracefully once all numbers are summed."""
        async with self._pipeline():
            victims = [1 + self.rng.randrange(3) for _ in range(broker_kills)]
            killing_brokers = _awaited(kill_brokers_in_turn(self._servers, victims, self.rng, self._output_topic))
            _, self.killed_brokers = await asyncio.gather(self._kill_members(member_kills), killing_brokers)

    async def _kill_members(self, count):
        for _ in range(count):
            slot = self.rng.randrange(MEMBERS)
            await self._until(lambda: self._has_logged(self.slots[slot], "counted"), "a new member has committed")
            await asyncio.sleep(self.rng.uniform(0, 2))
            self.slots[slot].kill()
            self.killed.append(self.slots[slot].name)
            self.start_member(slot)

    async def run_with_disconnects(self, relays, times):
        """Close all connections through these relays, `times` times."""
        async with self._pipeline():
            for _ in range(times):
                await asyncio.sleep(self.rng.uniform(0.05, 1))
                for relay in relays:
                    relay.hang_up()

    def _has_logged(self, member, *kinds):
        return not self._event_kinds.get(member.name, set()).isdisjoint(kinds)

    async def run_with_pauses(self, *points):
        """Pause one member at each of these points (see summing_member.py), and resume it after others take over."""
        async with self._pipeline():
            for point in points:
                await self._pause_member(self.rng.randrange(MEMBERS), point)

    async def _pause_member(self, slot, point):
        previous = self.slots[slot]
        await self._terminate(previous)
        await self._until(lambda: not previous.running, "a member has left")
        member = self.start_member(slot, stops=point)
        await self._until(lambda: self._has_logged(member, "stops"), "a member has paused")
        (stopped,) = [each for each in self.events if (each["member"], each["kind"]) == (member.name, "stops")]
        ends = {**self.flow.ends, **{each["partition"]: each["last"] for each in stopped["sums"]}}
        await self._until(
            lambda: all(self.reader.ends[partition] >= last for partition, last in ends.items()),
            "other members have taken over",
        )
        member.resume()
        await self._until(lambda: self._has_logged(member, "told", "anew"), "the resumed member has logged an error")

    async def sums_at_pauses(self):
        """Return the sums that members produced just before pausing: (all, those in the log, those committed)."""
        paused = [each for event in self.events if event["kind"] == "stops" for each in event["sums"]]
        written = await read_all_sums(self._servers.bootstrap, self._output_topic, "read_uncommitted")
        committed_sums = await read_all_sums(self._servers.bootstrap, self._output_topic)
        return paused, [each for each in paused if each in written], [each for each in paused if each in committed_sums]

    async def violations(self):
        """Return a description of all violations, or an empty string if there are none."""
        committed_sums = await read_all_sums(self._servers.bootstrap, self._output_topic)
        violations = sums.find_violations(committed_sums, self.flow.ends)
        # The reader that ran during the faults must have seen the same sums.
        violations["partitions read differently during the run"] = [
            "[%d]" % partition
            for partition in range(PARTITIONS)
            if _in_partition(partition, committed_sums) != _in_partition(partition, self.reader.sums)
        ]
        async with kiel.Admin(self._servers.bootstrap) as admin:
            committed = (await admin.committed(self._group))[self._input_topic]
        ends = {partition: last + 1 for partition, last in self.flow.ends.items()}
        violations["wrong committed offsets"] = [] if committed == ends else ["%r, not %r" % (committed, ends)]
        violations["errors"] = [
            each["error"] for each in self.events if _error_name(each) not in EXPECTED_ERRORS | {None}
        ]
        violations["members exited unexpectedly"] = [
            "%s: %s" % (member.name, member.output()[-2000:])
            for member in self.processes
            if member.name not in self.killed and not self._has_logged(member, "closed")
        ]
        return sums.format_violations(violations)

    def summary(self):
        """Return a one-line summary of the measurements."""
        error_counts = collections.Counter(
            "%s: %s" % (each["kind"], _error_name(each)) for each in self.events if "error" in each
        )
        return (
            "Kafka %s: %d numbers in %d sums; %d members and %d brokers killed; longest stall of a partition %.1f s; "
            "%s"
            % (
                self._servers.version,
                len(self.flow.appended),
                len(self.reader.sums),
                len(self.killed),
                len(self.killed_brokers),
                self.reader.longest_stall,
                ", ".join("%s %d times" % each for each in sorted(error_counts.items())) or "no errors",
            )
        )

    def output(self):
        """Return the end of each member's stderr."""
        return "\n".join("-- %s:\n%s" % (member.name, member.output()[-3000:]) for member in self.processes)


def _error_name(event):
    """Return the class name of the event's error, or None if it has no error."""
    return event["error"].split(":")[0] if "error" in event else None


async def _awaited(future):
    return await future


def _in_partition(partition, all_sums):
    return [each for each in all_sums if each["partition"] == partition]
