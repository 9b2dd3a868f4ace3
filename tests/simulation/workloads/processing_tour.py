"""Takes a series of members, each with other options of process(), through every event that they must survive.

Random faults seldom meet a member while a given option is in use, so the tour aims each event at pending records.
checks/processing_pairs.py computes which pairs have really occurred.
"""

import asyncio
import contextlib
import itertools

from tests.simulation import situations
from tests.simulation.faults import moments
from tests.simulation.faults.scope import overridden, registered
from tests.simulation.history import DISTURBED, FAULT
from tests.simulation.workloads.groups import INPUT
from tests.simulation.workloads.processing import CATCH_UP_SECONDS, GROUP_APIS, Service
from tests.simulation.workloads.processing_handlers import (
    FLAKY,
    HANGING,
    HEALTHY,
    INVALID,
    POISON,
    SHARD,
    SLOW,
    TIMEOUT_MS,
    DependencyDown,
    InvalidJob,
    LoopExecutor,
)

SIZE_LIMIT_RAISED = situations.declare("process() raised the size limit of a dead-letter topic")

ORDERINGS = ("key", "partition", "unordered")
ON_FAILURE = ("dead-letter", "skip", "callback", "raise")


async def run(world):
    await Tour(world).run()


class Tour(Service):
    def __init__(self, world):
        super().__init__(world)
        random = world.random("tour")
        # No choice that depends on timing uses this, so a change to a client keeps each seed's options and events.
        self._plan = random
        self._handlers.crashes = 0
        self._kinds = []
        self._is_transactional = random.random() < 0.5 and world.settings.kafka != "2.4"
        self._outage_errors = random.choice([(), (DependencyDown,), (DependencyDown,)])
        self._names = dict(
            retry_topic=random.choice([None] + ["retry.{topic}.{delay}.of.{group}"] * 3),
            dead_letter_topic=random.choice([None] + ["dlq.{topic}"] * 3),
        )
        self._consumer_settings.update(
            max_wait_time=random.choice([500, 1000, 1000]), auto_commit_interval_ms=random.choice([30, 100, 300, 300])
        )
        if world.settings.topics[INPUT] == 1 and random.random() < 0.6:
            # With one partition and ordering="partition", every outage is a full one.
            world.settings.topics[INPUT] = 1 + world.cluster.add_partition(INPUT)
        self._round = {}
        self._numbers = itertools.count()
        self._on_failures = random.sample(ON_FAILURE, len(ON_FAILURE))
        self._orderings = random.sample(ORDERINGS, len(ORDERINGS))
        self._next_round()

    def _next_round(self):
        pick = self._plan.choice
        self._orderings.append(self._orderings.pop(0))
        ordering = self._orderings[0]
        threshold = pick([None, 2, 2])
        self._on_failures.append(self._on_failures.pop(0))
        self._round = dict(
            ordering=ordering,
            concurrency=pick([1, 2, 100]),
            handler_timeout_ms=pick([TIMEOUT_MS, TIMEOUT_MS, 300000]),
            max_attempts=pick([1, 2, 2]),
            dont_retry=pick([(), InvalidJob, InvalidJob]),
            on_failure=self._on_failures[0],
            retry_later_ms=() if ordering == "partition" else pick([(), (300,), (300,)]),
            batch_size=pick([None, 3]),
            max_records_per_second=pick([None, 40]),
            executor=pick([None, LoopExecutor(self._random)]),
            circuit_breaker_threshold=threshold,
            # Bad records at the head of every partition would keep the breaker open.
            circuit_breaker_max_open_ms=threshold and (700 if ordering == "partition" else pick([None, 700])),
            is_on_event_async=pick([False, True]),
        )

    def _choose_options(self, name, pick):
        return {**super()._choose_options(name, pick), **self._names, **self._round}

    def _work(self):
        return [self._run_member("member0", 0), self._tour()]

    async def _tour(self):
        """Each member meets failures, a full outage, close(), and its part of the other events."""
        events = [self._busy_key, self._paused, self._expiry, self._partial_outage, self._revocation]
        for _ in ON_FAILURE:
            steps = [self._failures, self._full_outage, *self._plan.sample(events, 2)]
            steps += [self._partial_outage] * (self._plan.random() < 0.3)
            self._plan.shuffle(steps)
            # A second member would take the records of later steps.
            for step in sorted(steps, key=lambda each: each == self._revocation):
                if not await self._catch_up(CATCH_UP_SECONDS, 0.25):
                    return self._finished.set()
                await step()
            if self._round["on_failure"] == "dead-letter" and self._plan.random() < 0.4:
                await self._dead_letter_limit()
            self._next_round()
            await self._plan.choice([self._behind_backlog, self._behind_backlog, self._in_write])(self._replace_members)
        await self._catch_up(CATCH_UP_SECONDS)
        self._finished.set()

    def _append_distinct(self, count, prefix=b"key", **job):
        for _ in range(count):
            self._append(b"%s %d" % (prefix, next(self._numbers)), **job)

    async def _behind_backlog(self, event):
        """Run `event` while records wait for their deserializer, their key and a concurrency slot."""
        with self._deserializer_stalled():
            self._append_distinct(3)
            for _ in range(3):
                self._append(b"backlog")
            await asyncio.sleep(0.3)
            await event()

    async def _in_write(self, event):
        """Run `event` while records are being written to another topic, and newer ones of their keys follow them."""
        for kind in self._plan.sample([FLAKY, FLAKY, INVALID, HEALTHY], 3):
            key = b"key %d" % next(self._numbers)
            for each in kind, HEALTHY:
                self._append(key, each)
        for _ in range(self._plan.randint(1, 2)):
            await moments.aim(self._world, self._random, ("produce",), seconds=0.5)
        await event()
        self._append(key)

    async def _release_deserializer(self, seconds):
        self._can_deserialize.set()
        await asyncio.sleep(seconds)

    async def _failures(self):
        for kind in self._plan.sample([FLAKY, POISON, INVALID, HANGING], 4):
            self._append_distinct(1, kind=kind)
            self._append_distinct(1)
        await asyncio.sleep(1)

    async def _busy_key(self):
        self._append(b"hot", SLOW)
        for _ in range(4):
            self._append(b"hot")
        self._append_distinct(2)

    async def _paused(self):
        async def pause():
            with self._pausing():
                await self._release_deserializer(0.5)

        await self._behind_backlog(pause)

    async def _expiry(self):
        """The coordinator hears nothing for longer than the session timeout, while the leaders stay reachable."""
        world = self._world
        seconds = world.settings.consumer["session_timeout_ms"] / 1000 + 0.3

        async def cut_off():
            end = world.now() + seconds + 0.5

            def hold(connection, api):
                if api in GROUP_APIS:
                    # hold() has no effect after the random faults.
                    connection.requests.held_until = end

            self._history.log("fault", "the coordinator is cut off")
            with registered(world.network.on_request, hold), self._history.during(FAULT, "cut_off"):
                await asyncio.sleep(seconds)
                self._note_expired_sessions()
                await self._release_deserializer(0.5)

        async def freeze():
            """The waiting records become ready before the member's timers have told it of the expiry."""
            members = [each for each in self._members if not (each.process.stopping.done() or each.process.is_frozen)]
            self._history.log("fault", "the members freeze")
            with self._history.during(FAULT, "freeze"), contextlib.ExitStack() as stack:
                for member in members:
                    stack.enter_context(self._history.during(DISTURBED, member.process.name))
                    stack.enter_context(overridden(member.process, "is_frozen", True))
                self._can_deserialize.set()
                await asyncio.sleep(seconds)
                self._note_expired_sessions()
            for member in members:
                asyncio.get_running_loop().run_postponed(member.process)

        await self._behind_backlog(self._plan.choice([cut_off, cut_off, cut_off, freeze]))

    async def _full_outage(self):
        with self._dependency_down():
            for _ in range(2):
                self._append_distinct(3)
                await asyncio.sleep(0.6)

    async def _partial_outage(self):
        self._history.log("fault", "a shard of the dependency is down")
        with overridden(self._handlers, "is_shard_down", True):
            self._append_distinct(1 if self._round["ordering"] == "partition" else 2, SHARD)
            for _ in range(3):
                self._append_distinct(self._world.settings.topics[INPUT])
                await asyncio.sleep(0.5)
        self._history.log("fault", "over: a shard of the dependency is down")

    async def _dead_letter_limit(self):
        """No dead letter fits in its topic, so process() must raise the limit instead of dropping one."""
        all_configs = self._world.cluster.state.topic_configs
        for topic in [each for each in all_configs if each.startswith("dlq.")]:
            self._history.log("fault", "dead letters are too large")
            all_configs[topic]["max.message.bytes"] = "100"
            with self._history.during(FAULT, "dead_letter_limit"):
                self._append_distinct(1, kind=POISON)
                await asyncio.sleep(2.5)
            if all_configs[topic].pop("max.message.bytes") != "100":
                self._history.reach(SIZE_LIMIT_RAISED)

    async def _revocation(self):
        async def join():
            self._start_member(f"member{1 + next(self._numbers)}")
            await asyncio.sleep(1.5)

        await self._behind_backlog(join)

    async def _replace_members(self):
        """Close every member. Only the first one has a successor, which gets the next round's options."""
        self._retired.update(name for name in self._options if name != "member0")
        for process in self._world.processes:
            process.close(10000)
        await self._release_deserializer(0.5)
