"""A consumer group runs process() through downstream outages, deploys that change its settings, and clock steps."""

import asyncio
import collections
import contextlib
import contextvars
import functools
import itertools

import kiel
from kiel.web import health
from tests.simulation.checks.exemptions import faults_during
from tests.simulation.cluster import read_entries
from tests.simulation.faults.producing import rejected_offsets
from tests.simulation.faults.scope import overridden
from tests.simulation.history import (
    ACKNOWLEDGED,
    COMMITTED,
    DISTURBED,
    FAILED,
    OUTAGE,
    PAUSED,
    STALLED,
    SUCCEEDED,
    HandlerCall,
    Job,
    Log,
    Routing,
    record_id,
    record_value,
)
from tests.simulation.process import supervise
from tests.simulation.request_trace import RequestTrace
from tests.simulation.workloads.groups import GROUP, INPUT, OUTPUT, connect_consumer
from tests.simulation.workloads.transactions import record_fencing

# Kinds of job. FLAKY fails until it reaches a retry topic, and THROTTLED until it has asked for a long backoff.
# The handler returns early for IGNORED, even during an outage, which misleads the circuit breaker.
HEALTHY = "healthy"
SLOW = "slow"
FLAKY = "flaky"
THROTTLED = "throttled"
POISON = "poison"
CRASHING = "crashing"
IGNORED = "ignored"

# Each crash costs a session timeout.
CATCH_UP_SECONDS = 110
CLOCK_STEP_SECONDS = 3600
STUCK_SECONDS = 3
THROTTLE_MS = 5000
MAX_DELAY_MS = 2000
BUSY_KEY = b"busy"
DEAD_LETTERS = f"dlq.{GROUP}.{INPUT}"
SMALL_BUFFER_BYTES = 2**12
BACKLOG_RECORDS = 50
FAVOURED_FAULTS = ("eviction_in_commit", "freeze")
# process() must not change these.
CONSUMER_SETTINGS = ("autocommit", "auto_commit_interval_ms", "max_bytes", "max_wait_time", "prefetch_bytes")

_is_in_handler = contextvars.ContextVar("is_in_handler", default=False)


class DependencyDown(ConnectionError):
    """Some services list this in ``outage_errors``."""


async def run(world):
    RequestTrace(world, GROUP).start()
    world.cluster.state.ensure_topic(OUTPUT, 2)
    await Service(world).run()


class Service:
    """The members, their input and the dependency that their handlers call."""

    def __init__(self, world):
        self._world = world
        self._history = world.history
        random = world.random("service")
        self._random = random
        self._kinds = [HEALTHY] * 20 + random.choice([[], [SLOW] * 4, [SLOW, FLAKY, POISON], [FLAKY, THROTTLED]])
        self._keys = [b"%d" % each for each in range(random.choice([2, 8, 60]))] + random.choice([[], [None]])
        self._orderings = random.choice([["key"], ["key"], ["key", "partition"], ["key", "unordered"]])
        wants_transactions = random.random() < 0.3 or "eviction_in_commit" in world.settings.faults
        self._is_transactional = wants_transactions and world.settings.kafka != "2.4"
        self._crashes = random.choice([0] * 6 + [1, 6])
        self._outage_errors = world.random("outage errors").choice([(), (), (DependencyDown,)])
        self._failures = collections.Counter()
        # {member: the arguments of its latest process() call}
        self._options = {}
        self._should_pause = False
        self._is_down = False
        self._can_deserialize = asyncio.Event()
        self._can_deserialize.set()
        self._finished = asyncio.Event()

    async def run(self):
        world = self._world
        random = self._random
        faults = [self._outage, self._outage, self._deploy, self._clock_step, self._deserializer_stall, self._pause]
        chosen = random.sample(faults, random.randint(1, len(faults))) + [self._abort] * self._is_transactional
        delays = [0] + [random.uniform(0, world.faults_end_at) for _ in range(random.choice([0, 0, 1, 2]))]
        await asyncio.gather(
            self._feed(),
            *(self._repeat(each) for each in dict.fromkeys(chosen)),
            *(self._run_member(f"member{number}", each) for number, each in enumerate(delays)),
        )
        self._history.dead_letters = self._committed_ids(DEAD_LETTERS)
        self._history.written = [
            Log(topic, partition, read_entries(world.cluster.state.log(topic, partition)))
            for topic, partition in world.cluster.partitions()
            if topic != INPUT
        ]

    # Faults

    async def _repeat(self, fault):
        world = self._world
        random = self._world.random(fault.__name__)
        while True:
            await world.sleep(random.expovariate(3 / world.faults_end_at))
            if world.have_faults_ended:
                return
            await fault(random)

    @contextlib.contextmanager
    def _dependency_down(self):
        self._history.log("fault", "the dependency is down")
        with overridden(self, "_is_down", True), self._history.during(OUTAGE, "dependency"):
            yield
        self._history.log("fault", "over: the dependency is down")

    async def _outage(self, random):
        with self._dependency_down():
            seconds = random.uniform(0.2, 10)
            for _ in range(3):
                await self._world.sleep(seconds / 3)
                self._append(b"during an outage %d" % len(self._history.jobs))
                self._append_ignored()

    async def _abort(self, random):
        await rejected_offsets(self._world, random)

    async def _deploy(self, random):
        for process in self._world.processes:
            if random.random() < 0.7:
                process.close(10000)

    async def _clock_step(self, random):
        step = random.choice([-CLOCK_STEP_SECONDS, CLOCK_STEP_SECONDS])
        self._history.log("fault", f"the wall clock steps by {step} s")
        self._world.network.loop.wall_clock_offset += step

    async def _deserializer_stall(self, random):
        self._history.log("fault", "the deserializer stalls")
        self._can_deserialize.clear()
        with self._history.during(STALLED, "deserializer"):
            await self._world.sleep(random.uniform(0.2, 2))
        self._can_deserialize.set()

    async def _pause(self, random):
        """Make the members pause at their next poll."""
        with overridden(self, "_should_pause", True):
            await self._world.sleep(random.uniform(0.5, 3))

    # Input

    def _append(self, key, kind=HEALTHY, is_prompt=False):
        world = self._world
        partition = sum(key or [self._random.randrange(6)]) % world.settings.topics[INPUT]
        record = self._history.add_record(
            "feed", INPUT, partition=partition, outcome=ACKNOWLEDGED, finished_at=world.now()
        )
        self._history.jobs[record.id] = Job(record.id, partition, key, kind, world.now(), is_prompt)
        offset = world.cluster.append(INPUT, partition, [record_value(record, bytes(100))], key=key)
        self._history.log("feed", f"{kind} {record} with key {key} at {INPUT}[{partition}] offset {offset}")

    def _append_ignored(self):
        if self._outage_errors:
            self._append(b"ignored %d" % len(self._history.jobs), IGNORED)

    async def _feed(self):
        world = self._world
        random = self._random
        if self._crashes:
            self._append(random.choice(self._keys), CRASHING)
        while not world.have_faults_ended:
            for _ in range(random.choice([1, 3, 25])):
                self._append(random.choice(self._keys), random.choice(self._kinds))
            await world.sleep(random.expovariate(8 / world.faults_end_at))
        if await self._catch_up(CATCH_UP_SECONDS):
            if FLAKY in self._kinds and self._is_group_stable():
                await self._feed_busy_key()
                await self._catch_up(20)
            if all(each["ordering"] != "partition" for each in self._options.values()):
                await self._feed_outage()
                await self._catch_up(CATCH_UP_SECONDS)
        self._finished.set()

    def _is_group_stable(self):
        """Whether the group's only member has just handled a record, so that no rebalance is pending."""
        running = [process for process in self._world.processes if not process.task.done()]
        last = self._history.calls[-1]
        return [each.name for each in running] == [last.process] and last.options["ordering"] == "key"

    async def _feed_busy_key(self):
        """Fail one record of a busy key while other keys fail continuously. The busy key must recover."""
        await self._world.recovery()
        self._append(BUSY_KEY, FLAKY)
        for number in range(40):
            await asyncio.sleep(0.25)
            self._append(BUSY_KEY, is_prompt=number >= 36)
            if number % 3 == 0:
                self._append(b"other %d" % number, FLAKY)

    async def _feed_outage(self):
        """Open a circuit breaker after the faults, when the checks have no reason to exempt anything."""
        keys = (b"outage %d" % number for number in itertools.count())
        keys = (key for key in keys if sum(key) % self._world.settings.topics[INPUT] == 0)
        self._append(next(keys))
        self._append(next(keys), SLOW)
        await asyncio.sleep(0.2)
        with self._dependency_down():
            for _ in range(max(each["circuit_breaker_threshold"] for each in self._options.values())):
                self._append(next(keys))
            if any(each["has_small_buffer"] for each in self._options.values()) and not self._is_transactional:
                # This backlog does not fit in memory, so the member has to reread it.
                busy_keys = list(itertools.islice(keys, 3))
                for _ in range(BACKLOG_RECORDS):
                    self._append(self._random.choice(busy_keys))
            for _ in range(3):
                await asyncio.sleep(0.7)
                self._append(next(keys))
                self._append_ignored()
            await asyncio.sleep(0.7)
        self._append(next(keys), POISON)

    def _committed_ids(self, topic):
        return {entry.record_id for entry in self._world.cluster.read_topic(topic) if entry.state == COMMITTED}

    async def _catch_up(self, seconds):
        """New records keep arriving, because only a successful call closes the circuit breaker."""
        history = self._history
        deadline = self._world.now() + seconds
        awaited = set(history.jobs)
        for number in itertools.count():
            handled = {each for call in history.calls if call.outcome == SUCCEEDED for each in call.record_ids}
            finished = self._committed_ids(OUTPUT) if self._is_transactional else handled
            finished |= self._committed_ids(DEAD_LETTERS)
            if set(history.jobs) <= finished:
                return True
            if self._world.now() > deadline:
                history.violate("no recovery", f"r{min(set(history.jobs) - finished)} is unfinished after {seconds} s")
                return False
            if not awaited <= finished:
                self._append(b"new %d" % number)
            await asyncio.sleep(1)

    # Members

    async def _run_member(self, name, delay):
        await self._world.sleep(delay)
        await supervise(self._world, name, functools.partial(self._main, name))

    def _choose_options(self, name, pick):
        # Poison records at the head of every partition would look like an outage forever.
        ordering = pick(self._orderings) if POISON not in self._kinds or not self._world.have_faults_ended else "key"
        return dict(
            ordering=ordering,
            concurrency=pick([2, 10, 100]),
            max_attempts=pick([1, 2, 3]),
            backoff_ms=pick([30, 150]),
            backoff_max_ms=300,
            retry_later_ms=() if ordering == "partition" else pick([(), (MAX_DELAY_MS,), (700, MAX_DELAY_MS)]),
            circuit_breaker_threshold=pick([4, 4, 20]),
            batch_size=pick([None, None, None, 3]),
            batch_wait_ms=20,
            outage_errors=self._outage_errors,
            max_records_per_second=pick([None, None, 40]),
            transactional_id=name if self._is_transactional else None,
            serializer=bytes if self._is_transactional else None,
        )

    async def _main(self, name, process):
        options = self._choose_options(name, process.random.choice)
        process.log(f"starts with {options}")
        assignments = []
        has_small_buffer = process.random.random() < 1 / 3
        self._options[name] = dict(options, has_small_buffer=has_small_buffer)
        consumer = await connect_consumer(
            process,
            [INPUT],
            deserializer=self._deserialize,
            max_wait_time=500,
            auto_commit_interval_ms=100,
            prefetch_bytes=SMALL_BUFFER_BYTES if has_small_buffer else 2**24,
            max_bytes=2**11,
        )
        consumer.post_rebalance_callback = lambda *_: assignments.append(None)
        handler = functools.partial(self._handle, process, consumer, self._options[name], assignments)
        settings = [getattr(consumer, each) for each in CONSUMER_SETTINGS]
        running = consumer.process(handler, on_event=functools.partial(self._record_event, process), **options)
        pause = None
        while not (running.done() or self._finished.is_set() or process.stopping.done()):
            await asyncio.wait([running, process.stopping], timeout=1, return_when=asyncio.FIRST_COMPLETED)
            self._probe_liveness(process, consumer)
            if not (process.stopping.done() or running.done()):
                self._check_consumer(process, consumer, settings, pause is not None)
                pause = self._follow_pause(process, consumer, pause)
            if self._world.have_faults_ended and POISON in self._kinds and options["ordering"] == "partition":
                process.close(10000)
        if not (running.done() or process.stopping.done()):
            await consumer.close()
        try:
            await running
        except kiel.KielError as error:
            record_fencing(process, error)
            if not (process.stopping.done() or isinstance(error, (kiel.AuthorizationError, kiel.FencedError))):
                self._history.violate("process() ended", f"{process.name}: {error!r}")
            raise

    def _check_consumer(self, process, consumer, settings, is_paused):
        if [getattr(consumer, each) for each in CONSUMER_SETTINGS] != settings:
            self._history.violate("consumer settings changed", process.name)
        paused = consumer.paused(INPUT)
        if paused and not is_paused:
            self._history.violate("pause changed", f"{process.name} has paused {paused}")

    def _follow_pause(self, process, consumer, pause):
        """Pause or resume the input. Take and return the Condition of the member's pause, or None."""
        if self._should_pause and pause is None:
            process.log("pauses")
            consumer.pause(INPUT)
            return self._history.begin(PAUSED, process.name)
        if pause is not None and not self._should_pause:
            process.log("resumes")
            consumer.resume(INPUT)
            pause.end = self._world.now()
            return None
        return pause

    def _probe_liveness(self, process, consumer):
        """Without broker faults and handler calls, records wait only for a backoff or a retry delay."""
        problems = health.problems(consumer, STUCK_SECONDS * 1000)
        since = self._world.now() - STUCK_SECONDS
        calls = (call for call in self._history.calls if call.process == process.name)
        has_fault = faults_during(self._history, since, self._world.now())
        if has_fault or not self._can_deserialize.is_set() or any(call.ended_at > since for call in calls):
            return
        for problem in problems:
            if problem.is_fatal:
                self._history.violate("liveness failed", f"{process.name}: {problem.text}")

    def _deserialize(self, value):
        async def later():
            await self._can_deserialize.wait()
            return record_id(value)

        return record_id(value) if self._can_deserialize.is_set() else later()

    def _record_event(self, process, event):
        if event.kind in ("put_off", "dead_lettered") and event.error is not None and not process.has_crashed:
            jobs = [job for job in self._history.jobs.values() if job.partition == event.partition]
            self._history.routings.append(Routing(self._world.now(), process.name, jobs[event.offset].id, event.kind))

    async def _handle(self, process, consumer, options, assignments, argument):
        ids = [record.value for record in (argument if options["batch_size"] else [argument])]
        if _is_in_handler.get():
            self._history.violate("handler context shared", f"{process.name} at {ids}")
        _is_in_handler.set(True)
        attempt = kiel.current_attempt().number
        call = HandlerCall(process.name, options, len(assignments), ids, attempt, self._world.now())
        call.is_breaker_open = consumer.health()["processing"]["is_outage"]
        if not process.has_crashed:
            self._history.calls.append(call)
        try:
            await self._work(process, [self._history.jobs[each] for each in ids], options)
        except (ConnectionError, ValueError, kiel.Retry) as error:
            call.has_outage_error = isinstance(error, self._outage_errors)
            self._end(process, call, FAILED)
            raise
        self._end(process, call, SUCCEEDED)
        return [kiel.Message(OUTPUT, b"%d:" % each) for each in ids] if self._is_transactional else None

    def _end(self, process, call, outcome):
        if not process.has_crashed:
            call.outcome = outcome
            call.ended_at = self._world.now()
            process.log(f"attempt {call.attempt} at {call.record_ids} from {call.began_at:.3f} {outcome}")

    async def _work(self, process, jobs, options):
        """The dependency is called first, so a slow call may succeed well into an outage."""
        random = process.random
        if process.has_crashed or all(job.kind == IGNORED for job in jobs):
            return
        if self._is_down:
            await asyncio.sleep(random.choice([0, 0, 0.01, 0.3]))
            raise DependencyDown("the dependency is down")
        for job in jobs:
            if job.kind == SLOW:
                await asyncio.sleep(random.uniform(0.1, 2))
            elif job.kind == POISON:
                raise ValueError("poison")
            elif job.kind == CRASHING and self._crashes:
                self._crashes -= 1
                self._history.mark(DISTURBED, process.name)
                process.crash()
            elif job.kind in (FLAKY, THROTTLED):
                self._failures[job.id] += 1
                extra_failures = self._failures[job.id] - options["max_attempts"]
                if extra_failures <= 0:
                    raise ConnectionError("flaky")
                if extra_failures == 1 and job.kind == THROTTLED:
                    raise kiel.Retry(after_ms=THROTTLE_MS)
