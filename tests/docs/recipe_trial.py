"""Runs a recipe of the manual as several group members, through rebalances, crashes and a network partition."""

import ast
import asyncio
import collections
import contextvars
import itertools
import logging
import random
import struct

from tornado import iostream

import kiel
from tests.docs import blocks
from tests.support.relay import Relay
from tests.support.waiting import until

# With one more partition in a second topic, a balanced assignment still gives each of three members one of these.
PARTITIONS = 6
SESSION_MS = 1000
PROTOCOLS = {
    "eager": {},
    "cooperative": {"membership_protocol": kiel.CooperativeStickyProtocol},
    "kip848": {"group_protocol": "consumer"},
}
# The API keys of OffsetCommit and EndTxn
COMMITS = 8, 26
# The points at which a member can fail
HANDLER = "in the handler"
BEFORE_COMMIT = "before the commit"
AFTER_COMMIT = "before the commit's response"

current = contextvars.ContextVar("member")


def is_in_failed_member():
    """Whether the caller runs in a member that crashed or was isolated. Only such a member may log warnings."""
    member = current.get(None)
    return member is not None and member.has_failed


def recipe(page, text):
    (block,) = [block for block in blocks.python(page) if text in block]
    return block


class Link(Relay):
    """A member's network. It reports each commit request to the member, before and after forwarding it."""

    def __init__(self, target, member):
        super().__init__(target)
        self._member = member

    async def _pass(self, source, target, is_response):
        target.set_nodelay(True)
        try:
            while True:
                size = await source.read_bytes(4)
                frame = await source.read_bytes(struct.unpack(">i", size)[0])
                is_commit = not is_response and struct.unpack_from(">h", frame)[0] in COMMITS
                if is_commit:
                    self._member.reach(BEFORE_COMMIT)
                await self._whole.wait()
                await target.write(size + frame)
                if is_commit:
                    self._member.reach(AFTER_COMMIT)
        except iostream.StreamClosedError:
            await self._whole.wait()
            source.close()
            target.close()


class Member:
    """Simulates one application process. It is truthy while it should keep serving."""

    def __init__(self, trial, name):
        self.trial = trial
        self.name = name
        self.consumer = None
        self.producers = []
        self.handled = 0
        self.fails_at = None
        self._crashes = False
        self.has_failed = False
        self.has_crashed = False
        self.stopping = asyncio.Event()
        self.connected = asyncio.Event()
        self.connected.set()
        self.link = Link(int(trial.cluster.brokers[0].rpartition(":")[2]), self)
        self.task = asyncio.ensure_future(self._run())

    def __bool__(self):
        return not self.stopping.is_set()

    async def _run(self):
        current.set(self)
        try:
            await self.trial.program(self)
        finally:
            for client in [self.consumer] + self.producers:
                await client.close(**({"timeout_ms": 1} if self.has_crashed else {}))

    async def run_block(self, code, **names):
        """Run a block of the manual, and return the names that it defines."""
        brokers = self.trial.cluster.brokers
        names.update(asyncio=asyncio, collections=collections, kiel=kiel, BROKERS=brokers, serving=self)
        names["log"] = logging.getLogger("application")
        code = code.replace("localhost:9092", brokers[0])
        coroutine = eval(compile(code, "<block>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
        if coroutine is not None:
            await coroutine
        return names

    @property
    def partitions(self):
        return [] if self.consumer is None else list(self.consumer.allocation.get(self.trial.topic, ()))

    def reach(self, point):
        if point == self.fails_at:
            self.fails_at = None
            self.has_failed = True
            self.link.cut()
            self.connected.clear()
            if self._crashes:
                self.has_crashed = True
                self.task.cancel()

    def work(self):
        """Call this in a synchronous handler, before its side effect."""
        self.reach(HANDLER)
        if self.has_crashed:
            raise asyncio.CancelledError()
        self.handled += 1

    async def wait_for_io(self):
        """Call this in an asynchronous handler, before its side effect. It stalls while the member is isolated."""
        await asyncio.sleep(0.01)
        self.work()
        await self.connected.wait()

    async def fail(self, point, crashes):
        self.fails_at = point
        self._crashes = crashes
        await self.trial.until(lambda: self.fails_at is None, "%s is %s" % (self.name, point))

    def reconnect(self):
        self.link.mend()
        self.connected.set()


class RecipeTrial:
    """``await program(member)`` is the application. ``sent`` has the amount of every record produced to `topic`."""

    def __init__(self, cluster, monkeypatch, protocol, group, topic, program, value=lambda amount: amount):
        self.cluster = cluster
        self.group = group
        self.topic = topic
        self.program = program
        self._value = value
        self.sent = []
        self._members = []
        self._running = {}
        consumer_class = kiel.ManagedConsumer
        producer_class = kiel.Producer

        def route(member):
            return {"address_map": {cluster.brokers[0]: "127.0.0.1:%d" % member.link.port}}

        def consumer(*args, **options):
            member = current.get()
            options.update(PROTOCOLS[protocol], session_timeout_ms=SESSION_MS, heartbeat_interval_ms=200)
            member.consumer = consumer_class(*args, **options, **route(member))
            return member.consumer

        def producer(*args, **options):
            member = current.get()
            if "transactional_id" in options:
                options["transaction_timeout_ms"] = 4 * SESSION_MS
            member.producers.append(producer_class(*args, **options, **route(member)))
            return member.producers[-1]

        monkeypatch.setattr(kiel, "ManagedConsumer", consumer)
        monkeypatch.setattr(kiel, "Producer", producer)
        cluster.create_topic(topic, partitions=PARTITIONS)
        # Retention has trimmed the topic, so a recipe cannot rely on offset 0.
        for partition in range(PARTITIONS):
            cluster.produce(topic, None, partition=partition)
            cluster.delete_records(topic, partition, 1)
        cluster.set_rtt(1, ms=5)

    async def run(self, points, is_complete, may_raise=()):
        """Fail a member at each of `points`, then stop the traffic and wait for ``is_complete()``.

        Only a member that was isolated beyond its session may raise, and only `may_raise`. It is then restarted.
        """
        self._may_raise = may_raise
        async with kiel.Admin(self.cluster.brokers) as admin:
            await admin.alter_configs("group", {self.group: {"consumer.session.timeout.ms": SESSION_MS}})
        self._start("a")
        producing = asyncio.ensure_future(self._produce())
        try:
            await self._inject_faults(points)
            producing.cancel()
            await self.until(is_complete, "every record is handled")
            for name in list(self._running):
                await self._stop(name)
        finally:
            producing.cancel()
            for member in self._members:
                member.has_crashed = True
                member.task.cancel()
            await asyncio.gather(producing, *(member.task for member in self._members), return_exceptions=True)
            for member in self._members:
                member.link.hang_up()
                await member.link.close()
            # The background tasks of a crashed process end with it.
            orphans = asyncio.all_tasks() - {asyncio.current_task()}
            for task in orphans:
                task.cancel()
            await asyncio.gather(*orphans, return_exceptions=True)

    async def _inject_faults(self, points):
        # The first crash comes before any record's offset is committed.
        await self._running["a"].fail(HANDLER, crashes=True)
        self._start("a")
        await self._wait_until_stable()
        self._start("b")
        await self._wait_until_stable()
        for point in points:
            await self._running["a"].fail(point, crashes=True)
            self._start("a")
            await self._wait_until_stable()

            await self._isolate(point)
            await self._wait_until_stable()
        self._start("c")
        await self._wait_until_stable()
        await self._stop("a")
        await self._wait_until_stable()

    async def _isolate(self, point):
        """Disconnect a member until another has taken over its partitions, then let it finish its stale work."""
        zombie = self._running["b"]
        other = self._running["a"]
        await zombie.fail(point, crashes=False)
        await self.until(lambda: len(other.partitions) == PARTITIONS, "the isolated member is expelled")
        goal = other.handled + 2 * PARTITIONS
        await self.until(lambda: other.handled >= goal, "the new owner handles records")
        zombie.reconnect()

    async def _produce(self):
        def has_positions():
            consumer = self._running["a"].consumer
            return consumer is not None and len(consumer.offsets.get(self.topic, ())) == PARTITIONS

        # Some recipes start at the end of the topic.
        await until(has_positions, interval=0.05, describe=lambda: "waiting until the first member has its positions")
        # With distinct random amounts, a lost record and a duplicate cannot cancel out in a sum.
        amounts = iter(random.Random(0).sample(range(1, 2**40), 20000))
        for partition in itertools.cycle(range(PARTITIONS)):
            self.sent += itertools.islice(amounts, 3)
            self.cluster.produce_many(self.topic, map(self._value, self.sent[-3:]), partition=partition)
            await asyncio.sleep(0.1)

    def _start(self, name):
        self._running[name] = Member(self, name)
        self._members.append(self._running[name])

    async def _stop(self, name):
        member = self._running.pop(name)
        member.stopping.set()
        await member.task

    async def until(self, condition, description):
        def supervise():
            for name, member in list(self._running.items()):
                if member.task.done() and not member.has_crashed:
                    if not member.has_failed or not isinstance(member.task.exception(), self._may_raise):
                        raise AssertionError("member %s exited" % name) from member.task.exception()
                    self._start(name)
            return condition()

        try:
            await until(supervise, interval=0.05, describe=lambda: "waiting until " + description)
        except AssertionError as error:
            state = {name: each.consumer and each.consumer.allocation for name, each in self._running.items()}
            raise AssertionError("%s; assignments: %r" % (error, state)) from error

    async def _wait_until_stable(self):
        """Wait until the partitions are divided among the running members, and each has handled more records."""

        def is_working():
            members = list(self._running.values())
            assigned = sorted(partition for member in members for partition in member.partitions)
            if assigned != list(range(PARTITIONS)) or not all(member.partitions for member in members):
                counts.clear()
                return False
            return all([member.handled >= counts.setdefault(member, member.handled) + 4 for member in members])

        counts = {}
        await self.until(is_working, "the group is stable and every member handles records")
