"""Share group workers whose jobs are healthy, slow, always fail or crash the process."""

import asyncio
import contextlib
import functools
import logging

import kiel
from kiel.testing.state.errors import InjectedError, codes
from tests.simulation.checks import share_groups as share_checks
from tests.simulation.checks.share_groups import CRASHING, HEALTHY, POISON, SLOW, Job, JobDelivery, Setup
from tests.simulation.faults.scope import duration, fault_period, registered
from tests.simulation.history import FAULT
from tests.simulation.process import CallCancelled, supervise

GROUP = "workers"
TOPIC = "jobs"
DEAD_LETTER_TOPIC = f"dlq.{GROUP}.{TOPIC}"
TOPICS = (TOPIC,)
# A new cluster has no jobs, and size limits concern only the producer of dead letters.
EXCLUDED_FAULTS = ("replaced_cluster", "message_size_limit", "request_size_limit")

FEEDS = 6
LOCK_SECONDS = 2
# The group must finish its jobs this soon after the faults. Isolated slow jobs run one after another.
CATCH_UP_SECONDS = 90
# With less time than this, close() may be unable to write a dead letter.
SHORT_CLOSE_MS = 2000

_SESSION_ERRORS = ("SHARE_SESSION_NOT_FOUND", "INVALID_SHARE_SESSION_EPOCH", "NOT_LEADER_OR_FOLLOWER")
_TRANSIENT_ERRORS = {
    "share_fetch": _SESSION_ERRORS + ("SHARE_SESSION_LIMIT_REACHED",),
    "share_acknowledge": _SESSION_ERRORS + ("REQUEST_TIMED_OUT",),
    "share_group_heartbeat": ("COORDINATOR_LOAD_IN_PROGRESS", "UNKNOWN_MEMBER_ID"),
}


async def run(world):
    await JobQueue(world).run()


class ObservedConsumer(kiel.ShareConsumer):
    """A ShareConsumer that records its responses in the history."""

    def __init__(self, queue, process, *arguments, **settings):
        super().__init__(*arguments, **settings)
        self._queue = queue
        self._name = process.name
        self._mark = queue.world.history.mark

    def send(self, requests, *arguments):
        for request in requests.values():
            self._queue.sent_at[self._name, id(request)] = self._queue.world.now()
        return super().send(requests, *arguments)

    def handle_describe_configs_response(self, response):
        self._mark(share_checks.LIMIT_READ, self._name)
        return super().handle_describe_configs_response(response)

    def handle_share_fetch_response(self, response):
        deliveries = self._queue.deliveries(self._name, response)
        request = response.request
        for each in deliveries:
            self._mark(share_checks.RECEIVED, each)
        # A request without a byte budget only reopens the session.
        if not deliveries and request.max_bytes > 1:
            empty = self._queue.world.history.begin(share_checks.EMPTY_FETCH, (self._name, response.broker_id))
            empty.start = self._queue.sent_at[self._name, id(request)]
            empty.end = empty.start
            if response.throttle_time_ms and not response.error_code:
                self._mark(share_checks.THROTTLED, empty.subject)
        return super().handle_share_fetch_response(response)


class DropLogHandler(logging.Handler):
    def __init__(self, history):
        super().__init__(logging.ERROR)
        self._history = history

    def emit(self, record):
        if "last delivery" in record.getMessage():
            self._history.mark(share_checks.DROP_LOGGED, record.getMessage())


class JobQueue:
    """Chooses the group's configs, the workers' options and the jobs, and runs them."""

    def __init__(self, world):
        self.world = world
        self._history = world.history
        self._state = world.cluster.state
        random = world.random("share group")
        self._random = random
        pick = random.choice
        self._setup = Setup(
            limit=pick([2, 3, 3, 5, 5]), has_dead_letters=pick([True] * 3 + [False]), renews=random.random() < 0.9
        )
        self._has_outages = random.random() < 0.35
        self._fails_deserializer = random.random() < 0.3
        self._options = dict(
            concurrency=pick([1, 3, 10]),
            batch_size=pick([None, None, None, 3]),
            max_records_per_second=pick([None] * 5 + [50]),
            on_failure="dead-letter" if self._setup.has_dead_letters else "skip",
            # Too few failures to open the circuit breaker would exhaust the attempts of healthy jobs.
            max_attempts=10**6 if self._has_outages else pick([1, 3]),
            backoff_ms=pick([100, 1000]),
            backoff_max_ms=1000,
            circuit_breaker_threshold=pick([2, 5, 20]),
            # The last jobs may all be poison, which looks like an outage.
            circuit_breaker_max_open_ms=15000,
        )
        self._jobs = []
        self._consumers = []
        self._positions = {}
        self.sent_at = {}
        self._is_outage = False
        self._is_finished = False

    async def run(self):
        world = self.world
        random = self._random
        setup = self._setup
        self._history.mark(share_checks.SETUP, setup)
        self._history.log("workload", f"{setup} {self._options}")
        self._state.features["share.version"] = 1
        self._state.group_configs[GROUP] = {
            "share.auto.offset.reset": "earliest",
            "share.delivery.count.limit": str(setup.limit),
            "share.record.lock.duration.ms": str(LOCK_SECONDS * 1000),
            "share.renew.acknowledge.enable": str(setup.renews).lower(),
        }
        faults = [self._session_errors, self._throttled_fetches] if world.settings.faults else []
        work = [self._repeat(each) for each in faults if random.random() < 0.25]
        work += [self._interrupt_deliveries()] if random.random() < 0.4 else []
        work += [self._outages()] if self._has_outages else []
        delays = [0] + [random.uniform(0, world.faults_end_at) for _ in range(random.choice([0, 0, 1, 2]))]
        work += [self._supervise(f"worker{number}", delay) for number, delay in enumerate(delays)]
        with contextlib.ExitStack() as stack:
            stack.enter_context(registered(logging.getLogger("kiel").handlers, DropLogHandler(self._history)))
            stack.enter_context(registered(world.cluster.on_response, self._record_acquired))
            await asyncio.gather(self._feed_and_finish(), *work)
            await asyncio.gather(*(process.task for process in world.processes))
        self._record_results()

    # Jobs

    async def _feed_and_finish(self):
        world = self.world
        random = self.world.random("jobs")
        pills = random.choice([0, 0, 1, 1, 1, 3])
        has_bad_import = random.random() < 0.25
        while not world.have_faults_ended:
            kinds = random.choices([HEALTHY, SLOW, POISON], [20, 1, 2], k=random.choice([1, 2, 5, 10]))
            if pills and random.random() < 0.5:
                kinds[random.randrange(len(kinds))] = CRASHING
                pills = pills - 1
            if has_bad_import and random.random() < 0.5:
                kinds = [POISON] * 30 + kinds
                has_bad_import = False
            self._enqueue(random, kinds)
            await world.sleep(random.expovariate(FEEDS / world.faults_end_at) * random.choice([0, 1, 1]))
        await world.recovery()
        self._enqueue(random, [HEALTHY] * 3)
        deadline = world.now() + CATCH_UP_SECONDS
        while not self._has_caught_up() and world.now() < deadline:
            await asyncio.sleep(0.5)
        if not self._has_caught_up():
            self._history.stop_early("no recovery", f"the share group has not caught up after {CATCH_UP_SECONDS} s")
        self._is_finished = True
        for process in world.processes:
            process.close(10000)

    def _enqueue(self, random, kinds):
        """Append the jobs in one batch per partition."""
        partitions = list(self._state.topics.get(TOPIC, ()))
        chosen = [random.choice(partitions) for _ in kinds if partitions]
        for partition in sorted(set(chosen)):
            partition_kinds = [kind for kind, each in zip(kinds, chosen) if each == partition]
            values = [b"%d" % (len(self._jobs) + index) for index in range(len(partition_kinds))]
            for offset, kind in enumerate(partition_kinds, self.world.cluster.append(TOPIC, partition, values)):
                job = Job(len(self._jobs), kind, TOPIC, partition, offset)
                self._jobs.append(job)
                self._positions[self._state.topic_id(TOPIC), partition, offset] = job
                self._history.mark(share_checks.ENQUEUED, job)
                self._history.log("feed", str(job))

    def _has_caught_up(self):
        """Whether the broker has no job left, and no worker is still busy with one whose lock it has lost."""
        windows = getattr(self._state.groups.get(GROUP), "partitions", {})
        tps = [(TOPIC, partition) for partition in self._state.topics[TOPIC]]
        is_empty = all(windows[tp].lag == 0 if tp in windows else self._state.log(*tp).end == 0 for tp in tps)
        statuses = [each.health().get("processing") for each in self._consumers if not each.closing]
        return is_empty and not any(
            each[name] for each in filter(None, statuses) for name in ("running", "waiting", "retrying")
        )

    def deliveries(self, process, response):
        """Return a JobDelivery for each record that a ShareFetch response acquires."""
        return [
            JobDelivery(process, self._positions[topic.topic_id, each.partition_index, offset], run.delivery_count)
            for topic in response.responses
            for each in topic.partitions
            for run in each.acquired_records
            for offset in range(run.first_offset, run.last_offset + 1)
        ]

    def _record_acquired(self, channel, call, response):
        deliveries = self.deliveries(channel.connection.socket.process.name, response) if _is_fetch(call) else ()
        for each in deliveries:
            self._history.mark(share_checks.ACQUIRED, each)
        if deliveries:
            self._history.log("broker", f"{channel.connection.name} acquires {_describe(deliveries)}")

    def _record_results(self):
        for (topic_id, _, _), job in self._positions.items():
            if topic_id != self._state.topic_id(TOPIC):
                self._history.mark(share_checks.DELETED, job)
        for partition in self._state.topics.get(DEAD_LETTER_TOPIC, ()):
            for record in self._state.log(DEAD_LETTER_TOPIC, partition).records(DEAD_LETTER_TOPIC, partition, 0, False):
                self._history.mark(share_checks.DEAD_LETTERED, self._jobs[int(record.value)])
        for process in self.world.processes:
            if process.has_crashed:
                self._history.mark(share_checks.CRASHED, process.name)
            if process.stopping.result() < SHORT_CLOSE_MS:
                self._history.mark(share_checks.SHORT_CLOSE, process.name)

    # Workers

    async def _supervise(self, name, delay):
        await self.world.sleep(delay)
        await supervise(self.world, name, self._work)

    async def _work(self, process):
        if self._is_finished:
            return
        create = functools.partial(ObservedConsumer, self, process)
        consumer = await process.connect(create, GROUP, [TOPIC], deserializer=self._deserialize)
        self._consumers.append(consumer)
        options = dict(self._options)
        if options["on_failure"] == "skip":
            options["on_failure"] = lambda record, _: self._history.mark(
                share_checks.SKIPPED, self._jobs[int(record.value)]
            )
        try:
            await process.call(consumer.process(functools.partial(self._handle, process), **options))
        except (kiel.KielError, CallCancelled):
            self._history.mark(share_checks.STOPPED, process.name)
            raise
        if not self._is_finished:
            self._history.mark(share_checks.STOPPED, process.name)

    def _deserialize(self, value):
        if self._is_outage and self._fails_deserializer:
            raise ConnectionError("the schema registry is unavailable")
        return int(value)

    async def _handle(self, process, records):
        for record in records if isinstance(records, list) else [records]:
            if process.has_crashed:
                return
            delivery = JobDelivery(process.name, self._jobs[record.value], record.delivery_count)
            process.log(f"handles {_describe([delivery])}")
            with self._history.during(share_checks.HANDLING, delivery):
                await self._run_job(process, delivery.job)

    async def _run_job(self, process, job):
        random = process.random
        if job.kind == POISON:
            raise kiel.Reject("poison job") if self._has_outages else ValueError("poison job")
        seconds = random.uniform(0.6, 1.5) * LOCK_SECONDS if job.kind == SLOW else random.choice([0, 0.01, 0.2])
        if seconds:
            await asyncio.sleep(seconds)
        if process.has_crashed:
            return
        if job.kind == CRASHING:
            process.crash()
        elif self._is_outage:
            raise ConnectionError("downstream outage")
        else:
            process.log(f"finishes j{job.id}")
            self._history.mark(share_checks.FINISHED, job)

    # Faults that only share groups have

    async def _outages(self):
        random = self.world.random("outages")
        while not self.world.have_faults_ended:
            await self.world.sleep(duration(random))
            self._is_outage = True
            with self._history.during(share_checks.OUTAGE, None):
                await fault_period(self.world, random, "downstream outage")
            self._is_outage = False

    async def _repeat(self, fault):
        random = self.world.random(fault.__name__)
        await self.world.sleep(duration(random))
        while not self.world.have_faults_ended:
            await fault(random)
            await self.world.sleep(duration(random))

    async def _session_errors(self, random):
        def inject(call):
            if call.api in _TRANSIENT_ERRORS and random.random() < 0.3:
                return InjectedError(getattr(codes, random.choice(_TRANSIENT_ERRORS[call.api])))
            return None

        with registered(self.world.cluster.error_sources, inject), self._history.during(FAULT, "session_errors"):
            await fault_period(self.world, random, "share session errors")

    async def _throttled_fetches(self, random):
        """Like Kafka, omit the records that a fetch has acquired."""

        def on_response(channel, call, response):
            if _is_fetch(call) and random.random() < 0.3:
                seconds = random.uniform(0.01, 1)
                response.throttle_time_ms = int(seconds * 1000)
                channel.muted_until = self.world.now() + seconds
                for each in (each for topic in response.responses for each in topic.partitions):
                    each.records = b""
                    each.acquired_records = []

        with registered(self.world.cluster.on_response, on_response), self._history.during(FAULT, "throttled_fetches"):
            await fault_period(self.world, random, "fetches are throttled")

    async def _interrupt_deliveries(self):
        """Stop or disconnect workers just as they acquire jobs, which brings those to their last delivery."""
        world = self.world
        random = self.world.random("interruptions")
        kind = random.choice(["close", "close", "cancellation", "reset"])

        def interrupt(connection):
            process = connection.socket.process
            if world.have_faults_ended or process.stopping.done():
                return
            self._history.mark(FAULT, kind)
            if kind == "close":
                process.close(SHORT_CLOSE_MS)
            elif kind == "reset":
                connection.reset()
            for call in list(process.calls) if kind == "cancellation" else ():
                process.cancel(call)

        def on_response(channel, call, response):
            if _is_fetch(call) and self.deliveries(None, response) and random.random() < 0.6:
                delay = random.uniform(0, random.choice([2 * world.network.latency, 0.3]))
                world.network.call_at(world.now() + delay, interrupt, channel.connection)

        with registered(world.cluster.on_response, on_response):
            await world.sleep(world.faults_end_at)


def _is_fetch(call):
    return call.api == "share_fetch"


def _describe(deliveries):
    return ", ".join(f"j{each.job.id} (delivery {each.count})" for each in deliveries)
