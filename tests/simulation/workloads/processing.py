"""A consumer group runs process() through downstream outages, deploys that change its settings, and clock steps."""

import asyncio
import contextlib
import functools
import itertools

import kiel
from kiel.protocol import records
from kiel.web import health
from tests.simulation import knobs, situations
from tests.simulation.checks import processing_pairs as pairs
from tests.simulation.checks.exemptions import faults_during
from tests.simulation.cluster import read_entries
from tests.simulation.faults import moments
from tests.simulation.faults.producing import rejected_offsets
from tests.simulation.faults.scope import overridden
from tests.simulation.history import (
    ACKNOWLEDGED,
    CLOCK_STEP,
    COMMITTED,
    DISTURBED,
    ENCOUNTER,
    FAILED,
    OUTAGE,
    PAUSED,
    STALLED,
    SUCCEEDED,
    Job,
    Log,
    Routing,
    record_id,
    record_value,
)
from tests.simulation.process import supervise
from tests.simulation.request_trace import TRANSACTION_APIS, RequestTrace
from tests.simulation.workloads.groups import GROUP, INPUT, OUTPUT, connect_consumer
from tests.simulation.workloads.processing_handlers import (
    CRASHING,
    FLAKY,
    HEALTHY,
    IGNORED,
    POISON,
    SLOW,
    THROTTLED,
    DependencyDown,
    Handlers,
    Member,
)
from tests.simulation.workloads.transactions import record_fencing

# Each crash costs a session timeout.
CATCH_UP_SECONDS = 110
CLOCK_STEP_SECONDS = 3600
STUCK_SECONDS = 3
MAX_DELAY_MS = 2000
BUSY_KEY = b"busy"
SMALL_BUFFER_BYTES = 2**12
BACKLOG_RECORDS = 50
# A poison pill crashes up to six members in a row, and the checks expect a fetch to return a single record at once.
FIXED_SETTINGS = ("session_timeout_ms", "min_bytes")
FAVOURED_FAULTS = ("eviction_in_commit", "freeze")
EXTRA_FAULTS = ("held_request", "lost_requests", "coordinator_error", "unconfirmed_commit", "member_removal")
HEADERS = ([], [], [("tag", b"a"), ("empty", None), ("tag", b"b")])
# process() must not change these.
CONSUMER_SETTINGS = ("autocommit", "auto_commit_interval_ms", "max_bytes", "max_wait_time", "prefetch_bytes")
# The requests that renew a session
GROUP_APIS = ("heartbeat", "join_group", "sync_group", "consumer_group_heartbeat")

INTERRUPTED = situations.declare("process() was cancelled or closed while it waited for a write or a commit")


async def run(world):
    await Service(world).run()


class Service:
    """The members, their input and the dependency that their handlers call."""

    def __init__(self, world):
        self._world = world
        self._history = world.history
        self._now = world.now
        random = world.random("service")
        self._random = random
        self._kinds = [HEALTHY] * 20 + random.choice([[], [SLOW] * 4, [SLOW, FLAKY, POISON], [FLAKY, THROTTLED]])
        self._keys = [b"%d" % each for each in range(random.choice([2, 8, 60]))] + random.choice([[], [None]])
        self._orderings = random.choice([["key"], ["key"], ["key", "partition"], ["key", "unordered"]])
        wants_transactions = random.random() < 0.3 or "eviction_in_commit" in world.settings.faults
        self._is_transactional = wants_transactions and world.settings.kafka != "2.4"
        self._handlers = Handlers(world, crashes=random.choice([0] * 6 + [1, 6]))
        self._outage_errors = world.random("outage errors").choice([(), (), (DependencyDown,)])
        # {member: the arguments of its latest process() call}
        self._options = {}
        self._should_pause = False
        self._consumer_settings = dict(
            max_wait_time=500, auto_commit_interval_ms=100, max_poll_interval_ms=random.choice([10000, 60000, 60000])
        )
        self._members = []
        self._retired = set()
        self._late_members = []
        self._can_deserialize = asyncio.Event()
        self._can_deserialize.set()
        self._finished = asyncio.Event()

    def _work(self):
        """Return the coroutines of the input, the members and the application's own faults."""
        random = self._random
        faults = [self._outage, self._outage, self._deploy, self._clock_step, self._deserializer_stall, self._pause]
        chosen = random.sample(faults, random.randint(1, len(faults))) + [self._abort] * self._is_transactional
        chosen += [self._interrupt] * (random.random() < 0.7)
        delays = [0] + [random.uniform(0, self._world.faults_end_at) for _ in range(random.choice([0, 0, 1, 2]))]
        return [
            self._feed(),
            *(self._repeat(each) for each in dict.fromkeys(chosen)),
            *(self._run_member(f"member{number}", each) for number, each in enumerate(delays)),
        ]

    async def run(self):
        world = self._world
        RequestTrace(world, GROUP).start()
        world.cluster.state.ensure_topic(OUTPUT, 2)
        world.cluster.on_response.append(self._note_group_request)
        with knobs.lowered(self._history, world.random("knobs")):
            await asyncio.gather(*self._work())
            await asyncio.gather(*self._late_members)
        self._history.dead_letters = self._dead_letters()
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
        with overridden(self._handlers, "is_down", True), self._history.during(OUTAGE, "dependency"):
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
        for _ in range(random.choice([0, 3])):
            self._append(self._keys[0])
        await rejected_offsets(self._world, random)
        if random.random() < 0.5:
            # The aborted records wait for the next transaction.
            await self._stop_at(random, ("end_txn", "init_producer_id"))

    async def _interrupt(self, random):
        for _ in range(random.randint(1, 3)):
            for _ in range(3):
                self._append(random.choice(self._keys), random.choice([*self._kinds[-2:], HEALTHY]))
            await self._stop_at(random, random.choice([("produce",), ("produce", "offset_commit", *TRANSACTION_APIS)]))

    async def _stop_at(self, random, apis):
        """Close a member, or make it call process() anew, when it has sent one of these requests."""
        moment = await moments.aim(self._world, random, apis)
        for member in self._members if moment else ():
            process = member.process
            if process is moment.process and member.running and not process.is_frozen:
                self._history.reach(INTERRUPTED)
                if random.random() < 0.3:
                    process.close(10000)
                else:
                    self._history.mark(DISTURBED, process.name)
                    process.cancel(member.running)

    async def _deploy(self, random):
        for process in self._world.processes:
            if random.random() < 0.7:
                process.close(10000)

    async def _clock_step(self, random):
        step = random.choice([-CLOCK_STEP_SECONDS, CLOCK_STEP_SECONDS])
        self._history.log("fault", f"the wall clock steps by {step} s")
        self._history.mark(CLOCK_STEP, step)
        self._world.network.loop.wall_clock_offset += step

    @contextlib.contextmanager
    def _deserializer_stalled(self):
        self._history.log("fault", "the deserializer stalls")
        self._can_deserialize.clear()
        with self._history.during(STALLED, "deserializer"):
            yield
        self._can_deserialize.set()

    async def _deserializer_stall(self, random):
        with self._deserializer_stalled():
            await self._world.sleep(random.uniform(0.2, 2))

    @contextlib.contextmanager
    def _pausing(self):
        """Make the running members pause now, and others once they have started."""
        with overridden(self, "_should_pause", True):
            self._follow_pauses()
            yield
        self._follow_pauses()

    async def _pause(self, random):
        with self._pausing():
            await self._world.sleep(random.uniform(0.5, 3))

    def _note_group_request(self, channel, call, response):
        if call.api in GROUP_APIS:
            self._handlers.heard_at[channel.connection.socket.process] = self._world.now()

    # Input

    def _append(self, key, kind=HEALTHY, is_prompt=False):
        if self._finished.is_set():
            # A fault can end just after the last catch-up, when the members are closing.
            return
        world = self._world
        partition = sum(key or [self._random.randrange(6)]) % world.settings.topics[INPUT]
        record = self._history.add_record(
            "feed", INPUT, partition=partition, outcome=ACKNOWLEDGED, finished_at=world.now()
        )
        self._history.jobs[record.id] = Job(record.id, partition, key, kind, world.now(), is_prompt)
        headers = HEADERS[record.id % len(HEADERS)]
        builder = records.BatchBuilder()
        builder.append(world.cluster.state.timers.timestamp(), key, record_value(record, bytes(100)), headers)
        offset = world.cluster.state.write(INPUT, partition, builder.build())
        self._handlers.inputs[record.id] = INPUT, partition, offset, key, headers
        self._history.log("feed", f"{kind} {record} with key {key} at {INPUT}[{partition}] offset {offset}")

    def _append_ignored(self):
        if self._outage_errors:
            self._append(b"ignored %d" % len(self._history.jobs), IGNORED)

    async def _feed(self):
        world = self._world
        random = self._random
        if self._handlers.crashes:
            self._append(random.choice(self._keys), CRASHING)
        while not world.have_faults_ended:
            for _ in range(random.choice([1, 3, 25])):
                self._append(random.choice(self._keys), random.choice(self._kinds))
            await world.sleep(random.expovariate(8 / world.faults_end_at))
        if await self._catch_up(CATCH_UP_SECONDS):
            if self._is_group_stable():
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

    def _dead_letters(self):
        topics = [topic for topic in self._world.cluster.state.topics if topic.startswith("dlq.")]
        return set().union(*map(self._committed_ids, topics))

    async def _catch_up(self, seconds, interval=1):
        """New records keep arriving, because only a successful call closes the circuit breaker."""
        history = self._history
        deadline = self._world.now() + seconds
        probes = set()
        for number in itertools.count():
            handled = {each for call in history.calls if call.outcome == SUCCEEDED for each in call.record_ids}
            finished = self._committed_ids(OUTPUT) if self._is_transactional else handled
            finished |= self._dead_letters() | {each.record_id for each in history.routings if each.kind == "skipped"}
            if set(history.jobs) <= finished:
                return True
            if self._world.now() > deadline:
                history.violate("no recovery", f"r{min(set(history.jobs) - finished)} is unfinished after {seconds} s")
                return False
            if set(history.jobs) - probes - finished and (number * interval) % 1 == 0:
                self._append(b"new %d" % number)
                probes.add(max(history.jobs))
            await asyncio.sleep(interval)

    # Members

    async def _run_member(self, name, delay):
        await self._world.sleep(delay)
        await supervise(self._world, name, functools.partial(self._main, name))

    def _start_member(self, name):
        self._late_members.append(asyncio.ensure_future(self._run_member(name, 0)))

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
            key_serializer=bytes if self._is_transactional else None,
            handler_timeout_ms=300000,
            dont_retry=(),
            on_failure="dead-letter",
            executor=None,
            retry_topic=None,
            dead_letter_topic=None,
            circuit_breaker_max_open_ms=None,
            is_on_event_async=False,
        )

    def _drain_seconds(self):
        """With the short max_poll_interval_ms, the final commit leaves the handlers little or no time."""
        is_short = self._consumer_settings["max_poll_interval_ms"] <= 10000 and self._is_transactional
        return 0 if is_short else self._world.settings.consumer["rebalance_drain_ms"] / 1000

    async def _main(self, name, process):
        if name in self._retired:
            return
        options = self._choose_options(name, process.random.choice)
        process.log(f"starts with {dict(options, executor=bool(options['executor']))}")
        has_small_buffer = process.random.random() < 1 / 3
        self._options[name] = dict(options, has_small_buffer=has_small_buffer, drain_seconds=self._drain_seconds())
        member = Member(process, self._options[name])
        member.consumer = await connect_consumer(
            process,
            [INPUT],
            deserializer=self._deserialize,
            prefetch_bytes=SMALL_BUFFER_BYTES if has_small_buffer else 2**24,
            max_bytes=2**11,
            pre_rebalance_callback=functools.partial(self._revoked, member),
            post_rebalance_callback=functools.partial(self._assigned, member),
            **self._consumer_settings,
        )
        self._members.append(member)
        process.stopping.add_done_callback(lambda _: self._note_if_pending(member, pairs.CLOSE))
        try:
            while await self._process_records(member, options):
                member.assignment += 1
        except kiel.KielError as error:
            record_fencing(process, error)
            if not (process.stopping.done() or isinstance(error, (kiel.AuthorizationError, kiel.FencedError))):
                self._history.violate("process() ended", f"{process.name}: {error!r}")
            raise
        finally:
            self._members.remove(member)

    async def _process_records(self, member, options):
        """Run process() until it ends. Return whether to call it again, after a cancellation or a record's error."""
        process = member.process
        consumer = member.consumer
        settings = [getattr(consumer, each) for each in CONSUMER_SETTINGS]
        arguments = dict(options, on_event=functools.partial(self._record_event, member))
        del arguments["is_on_event_async"]
        if options["on_failure"] == "callback":
            arguments["on_failure"] = lambda record, error: asyncio.sleep(0.01)
        running = consumer.process(functools.partial(self._handlers.handle, member), **arguments)
        member.running = running
        while not (running.done() or self._finished.is_set() or process.stopping.done()):
            await asyncio.wait([running, process.stopping], timeout=1, return_when=asyncio.FIRST_COMPLETED)
            self._probe_liveness(process, consumer)
            if not (process.stopping.done() or running.done()):
                self._check_consumer(process, consumer, settings, member.pause is not None)
                self._follow_pauses()
            if self._world.have_faults_ended and POISON in self._kinds and options["ordering"] == "partition":
                process.close(10000)
        if not (running.done() or process.stopping.done()):
            await consumer.close()
        await asyncio.wait([running])
        if running.cancelled():
            return not (process.stopping.done() or consumer.closing)
        if options["on_failure"] != "raise" or not self._is_record_error(running.exception()):
            return await running
        self._history.mark(ENCOUNTER, (process.name, pairs.RAISED))
        if self._is_transactional:
            # The end of process() cancels the calls whose output is still in flight.
            self._history.mark(DISTURBED, process.name)
        failed = [call for call in self._history.calls if call.process == process.name and call.outcome == FAILED]
        self._handlers.repaired.update(each for call in failed for each in call.record_ids)
        await asyncio.sleep(0.1)
        return not (process.stopping.done() or consumer.closing)

    @staticmethod
    def _is_record_error(error):
        is_handler_error = isinstance(error, (kiel.Retry, kiel.HandlerTimeoutError)) or "retries exhausted" in str(
            error
        )
        return is_handler_error or not (error is None or isinstance(error, kiel.KielError))

    def _assigned(self, member, consumer, old, new):
        member.assignment += 1
        member.partitions = {partition for _, partition in new}

    def _revoked(self, member, consumer, revoked):
        partitions = {partition for _, partition in revoked}
        member.partitions -= partitions
        started = {each for call in self._history.calls for each in call.record_ids}
        jobs = [job for job in self._history.jobs.values() if job.id not in started]
        if not consumer.closing and any(job.partition in partitions for job in jobs):
            self._history.mark(ENCOUNTER, (member.process.name, pairs.REVOCATION))

    def _note_if_pending(self, member, event):
        status = member.process.run(member.consumer.health).get("processing")
        if status is not None and status["running"] + status["waiting"] + status["retrying"]:
            self._history.mark(ENCOUNTER, (member.process.name, event))

    def _note_expired_sessions(self):
        for member in self._members:
            silence = self._now() - self._handlers.heard_at.get(member.process, self._now())
            if silence > self._world.settings.consumer["session_timeout_ms"] / 1000:
                self._note_if_pending(member, pairs.SESSION_EXPIRY)

    def _check_consumer(self, process, consumer, settings, is_paused):
        if [getattr(consumer, each) for each in CONSUMER_SETTINGS] != settings:
            self._history.violate("consumer settings changed", process.name)
        paused = consumer.paused(INPUT)
        if paused and not is_paused:
            self._history.violate("pause changed", f"{process.name} has paused {paused}")

    def _follow_pauses(self):
        """Pause or resume each running member's input, unless it already has."""
        for member in self._members:
            process = member.process
            if process.stopping.done() or process.is_frozen or member.consumer.closing:
                continue
            if self._should_pause and member.pause is None:
                process.log("pauses")
                process.run(member.consumer.pause, INPUT)
                member.pause = self._history.begin(PAUSED, process.name)
                self._note_if_pending(member, pairs.PAUSE)
            elif member.pause is not None and not self._should_pause:
                process.log("resumes")
                member.pause.end = self._now()
                member.pause = None
                process.run(member.consumer.resume, INPUT)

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

    def _record_event(self, member, event):
        process = member.process
        if event.kind not in member.events:
            member.events.add(event.kind)
            self._history.mark(ENCOUNTER, (process.name, event.kind))
        if event.kind in ("put_off", "dead_lettered", "skipped") and event.error is not None:
            jobs = [job for job in self._history.jobs.values() if job.partition == event.partition]
            if not process.has_crashed:
                self._history.routings.append(Routing(self._now(), process.name, jobs[event.offset].id, event.kind))
        return asyncio.sleep(0.01) if member.options["is_on_event_async"] else None
