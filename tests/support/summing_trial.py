"""A group whose members write sums by transactions, and are killed or stopped, as are the brokers."""

import asyncio
import collections
import contextlib
import random
import time

import kiel
from tests.support import sums
from tests.support.broker_deaths import one_after_another
from tests.support.group_trial import Flow, MemberProcess

MEMBERS = 3
PARTITIONS = 6
# Short, for a group waits for the dead: most of the time it is to be at work when the next one is killed.
SESSION_MS = 2000
HEARTBEAT_MS = 400
CONFIG = {
    "min.insync.replicas": 2,
    "group.min.session.timeout.ms": 1000,
    "group.consumer.session.timeout.ms": SESSION_MS,
    # How often it is looked for transactions that were open for too long
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 1000,
}
# What members may be told while others, brokers or connections go; all else is a fault.
EXPECTED = {
    "BrokerConnectionError",
    "DeadlineError",
    "FencedError",
    "NoBrokersError",
    "RebalanceError",
    "TransactionAbortedError",
    "UncertainError",
}
# Whatever hasn't gone on after so long is stuck.
STUCK_SECONDS = 120
# Those that know which member commits offsets (KIP-447)
KNOW_MEMBERS = ("4.4.0", "2.8.2")


class Reader:
    """Reads sums as they are committed: ``sums`` has them in order, ``pause`` is the longest time without any new one
    of a partition, and ``ends`` is {partition: the last offset that is counted}."""

    def __init__(self, brokers, topic):
        self._consumer = kiel.SingleConsumer(brokers, isolation_level="read_committed")
        self._topic = topic
        self.sums = []
        self.pause = 0.0
        self.ends = {}
        self._seen = {}

    async def run(self):
        async with self._consumer as consumer:
            while True:
                for each in await consumer.consume(self._topic, start=consumer.BEGINNING):
                    self._take(each, time.monotonic())

    def _take(self, each, now):
        partition = each["partition"]
        self.sums.append(each)
        self.pause = max(self.pause, now - self._seen.get(partition, now))
        self._seen[partition] = now
        self.ends[partition] = max(each["last"], self.ends.get(partition, -1))


async def everything(brokers, topic, isolation_level="read_committed"):
    """All sums that are there, read by a consumer that has seen nothing of the trial."""
    found = []
    async with kiel.SingleConsumer(brokers, isolation_level=isolation_level) as consumer:
        while True:
            batch = await consumer.consume(topic, start=consumer.BEGINNING)
            found += batch
            if not batch and set(consumer.lag(topic).values()) == {0}:
                return found


class Trial:
    """Numbers flow, and members, each in a place of its own, count them. ``events`` are what they have logged.

    `settings` are those of the members (see summing_member.py), if others than the usual ones.
    """

    def __init__(self, servers, directory, name, seed, group_protocol="classic", **settings):
        self._servers = servers
        self._directory = str(directory)
        self.chance = random.Random(seed)
        self._numbers, self._sums, self._group = ["%s-%s" % (name, what) for what in ("numbers", "sums", "group")]
        copies = min(3, len(servers.bootstrap))
        config = {"message.timestamp.type": "LogAppendTime"}
        for topic in (self._numbers, self._sums):
            servers.create_topic(topic, PARTITIONS, copies, config)
        self._settings = dict(
            brokers=servers.bootstrap,
            group=self._group,
            numbers=self._numbers,
            sums=self._sums,
            options={"session_timeout_ms": SESSION_MS, "heartbeat_interval_ms": HEARTBEAT_MS},
            place=None,
        )
        self._settings.update(settings)
        self._settings["options"]["group_protocol"] = group_protocol
        self.flow = Flow(servers.bootstrap, self._numbers)
        self.reader = Reader(servers.bootstrap, self._sums)
        self.flow.partitions = PARTITIONS
        self.events = []
        self.processes = []
        self.places = {}
        self.killed = []
        self.deaths = []
        self._kinds = {}  # {name of a member: the kinds of its events}

    def close(self):
        for each in self.processes:
            each.close()

    def begin(self, place, **settings):
        """Start a member in this place, whoever had it."""
        if self._servers.version in KNOW_MEMBERS:
            settings["place"] = "%s-%d" % (self._group, place)
        name = "m%d" % len(self.processes)
        member = MemberProcess(self._directory, name, dict(self._settings, **settings), "tests.support.summing_member")
        self.processes.append(member)
        self.places[place] = member
        return member

    @contextlib.asynccontextmanager
    async def counting(self):
        """Numbers flow and are counted meanwhile; at the end of it all of them are, and the members have left."""
        flowing = asyncio.ensure_future(_ended(self.flow.run()))
        reading = asyncio.ensure_future(self.reader.run())
        try:
            for place in range(MEMBERS):
                self.begin(place)
            await self._until(lambda: len(self.reader.ends) == PARTITIONS, "every partition is counted")
            yield
            self.flow.running = False
            await flowing
            assert self.flow.failures == []
            await self._until(lambda: self.reader.ends == self.flow.ends, "all numbers are counted")
        finally:
            self.flow.running = False
            reading.cancel()
            await asyncio.wait([reading])
        for member in self.places.values():
            await self._terminate(member)
        await self._until(lambda: not any(member.running for member in self.places.values()), "all members have left")
        self.read_logs()

    async def _terminate(self, member):
        # SIGTERM would kill a process that has not installed its signal handler yet.
        await self._until(lambda: self._has_logged(member, "take"), "a member has joined")
        member.terminate()

    async def _until(self, condition, what):
        end = time.monotonic() + STUCK_SECONDS
        while not condition():
            if time.monotonic() > end:
                raise AssertionError("it isn't so after %d s: %s\n%s" % (STUCK_SECONDS, what, self.output()))
            await asyncio.sleep(0.05)
            self.read_logs()

    def read_logs(self):
        for member in self.processes:
            for event in member.news():
                self.events.append(event)
                self._kinds.setdefault(event["member"], set()).add(event["kind"])

    async def run(self, member_kills, broker_kills):
        """Kill so many of each, and end in order when all is counted."""
        async with self.counting():
            victims = [1 + self.chance.randrange(3) for _ in range(broker_kills)]
            dying = _ended(one_after_another(self._servers, victims, self.chance, self._sums))
            _, self.deaths = await asyncio.gather(self._kill_members(member_kills), dying)

    async def _kill_members(self, count):
        for _ in range(count):
            place = self.chance.randrange(MEMBERS)
            await self._until(lambda: self._has_logged(self.places[place], "counted"), "a new member counts")
            await asyncio.sleep(self.chance.uniform(0, 2))
            self.places[place].kill()
            self.killed.append(self.places[place].name)
            self.begin(place)

    async def hang_up(self, relays, times):
        """End all connections that go by way of these relays, so many times."""
        async with self.counting():
            for _ in range(times):
                await asyncio.sleep(self.chance.uniform(0.05, 1))
                for relay in relays:
                    relay.hang_up()

    def _has_logged(self, member, *kinds):
        return not self._kinds.get(member.name, set()).isdisjoint(kinds)

    async def stop(self, *moments):
        """Once for each of these moments (see summing_member.py) a member stops there, until others have counted what
        it had; then it goes on."""
        async with self.counting():
            for moment in moments:
                await self._stop_one(self.chance.randrange(MEMBERS), moment)

    async def _stop_one(self, place, moment):
        before = self.places[place]
        await self._terminate(before)
        await self._until(lambda: not before.running, "a member has left")
        member = self.begin(place, stops=moment)
        await self._until(lambda: self._has_logged(member, "stops"), "a member has stopped")
        (stopped,) = [each for each in self.events if (each["member"], each["kind"]) == (member.name, "stops")]
        ends = {**self.flow.ends, **{each["partition"]: each["last"] for each in stopped["sums"]}}
        await self._until(
            lambda: all(self.reader.ends[partition] >= last for partition, last in ends.items()), "others count"
        )
        member.resume()
        await self._until(lambda: self._has_logged(member, "told", "anew"), "who was stopped hears of it")

    async def stopped_with(self):
        """(the sums that members had written when they stopped, those of them that are there, those that count)"""
        had = [each for event in self.events if event["kind"] == "stops" for each in event["sums"]]
        written = await everything(self._servers.bootstrap, self._sums, "read_uncommitted")
        counted = await everything(self._servers.bootstrap, self._sums)
        return had, [each for each in had if each in written], [each for each in had if each in counted]

    async def faults(self):
        """What is wrong, in a text; empty where nothing is."""
        counted = await everything(self._servers.bootstrap, self._sums)
        found = sums.faults(counted, self.flow.ends)
        # What was read meanwhile is the same.
        found["read otherwise"] = [
            "[%d]" % partition
            for partition in range(PARTITIONS)
            if _of(partition, counted) != _of(partition, self.reader.sums)
        ]
        async with kiel.Admin(self._servers.bootstrap) as admin:
            committed = (await admin.committed(self._group))[self._numbers]
        ends = {partition: last + 1 for partition, last in self.flow.ends.items()}
        found["committed otherwise"] = [] if committed == ends else ["%r, not %r" % (committed, ends)]
        found["errors"] = [each["error"] for each in self.events if _error_in(each) not in EXPECTED | {None}]
        found["ended by themselves"] = [
            "%s: %s" % (member.name, member.output()[-2000:])
            for member in self.processes
            if member.name not in self.killed and not self._has_logged(member, "closed")
        ]
        return sums.told(found)

    def figures(self):
        """What was measured, in a text."""
        told = collections.Counter(
            "%s: %s" % (each["kind"], _error_in(each)) for each in self.events if "error" in each
        )
        return (
            "Kafka %s: %d numbers in %d sums; %d members and %d brokers killed; longest pause of a partition %.1f s; "
            "%s"
            % (
                self._servers.version,
                len(self.flow.appended),
                len(self.reader.sums),
                len(self.killed),
                len(self.deaths),
                self.reader.pause,
                ", ".join("%s %d times" % each for each in sorted(told.items())) or "no errors",
            )
        )

    def output(self):
        """What the members have written to stderr, the last of it."""
        return "\n".join("-- %s:\n%s" % (member.name, member.output()[-3000:]) for member in self.processes)


def _error_in(event):
    """The name of the error's class; None where there is none."""
    return event["error"].split(":")[0] if "error" in event else None


async def _ended(future):
    return await future


def _of(partition, counted):
    return [each for each in counted if each["partition"] == partition]
