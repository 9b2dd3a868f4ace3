"""The applications of a share group: one runs process(), and the other calls consume() and acknowledges manually."""

import asyncio
import contextlib
import functools
import itertools

import kiel
from kiel.runtime import futures
from tests.simulation import situations
from tests.simulation.checks.share_locks import RACE_SECONDS
from tests.simulation.process import CallCancelled
from tests.simulation.share_history import (
    ACCEPT,
    CRASHING,
    DEFAULT_LIMIT,
    LOCK_SECONDS,
    NEVER,
    POISON,
    REJECT,
    RELEASE,
    SLOW,
    Commit,
    ConsumeCall,
    Span,
    Worker,
)
from tests.simulation.workloads import batch_uses
from tests.simulation.workloads.share_observer import GROUP, TOPIC, ObservedConsumer, job_id

CLOSE_MS = 10000

ABANDONED = situations.declare("a share worker abandoned a call")
STOPPED_EARLY = situations.declare("a share worker stopped in mid-batch")
CANCELLED_LATE = situations.declare("a share consume() was cancelled after it had taken records")


class PoisonJob(Exception):
    """The job can never succeed."""


class Application:
    """One process of a worker. `queue` is the JobQueue."""

    def __init__(self, queue, process):
        self._queue = queue
        self._observer = queue.observer
        self._process = process
        self._random = process.random
        self._now = process.world.now
        self.worker = Worker(process.name)
        self.consumer = None

    async def _connect(self, **settings):
        self._observer.workers[self._process] = self.worker
        self._observer.run.workers.append(self.worker)
        create = functools.partial(ObservedConsumer, self._observer, self._process)
        self.consumer = await self._process.connect(create, GROUP, [TOPIC], deserializer=self._deserialize, **settings)

    def _deserialize(self, value):
        if self._queue.is_outage and self._queue.fails_deserializer:
            raise ConnectionError("the schema registry is unavailable")
        return int(value)

    def _deliveries(self, value):
        """Return this worker's deliveries of the job with a raw or deserialized value."""
        job = self._observer.run.jobs[value if isinstance(value, int) else job_id(value)]
        return [each for each in job.deliveries if each.worker is self.worker and each.received_at < NEVER]

    def _delivery(self, record):
        (delivery,) = [each for each in self._deliveries(record.value) if each.count == record.delivery_count]
        return delivery

    def _decide(self, deliveries, verdict):
        for each in () if self._process.has_crashed else deliveries:
            self._observer.decide(each, verdict)

    @contextlib.contextmanager
    def _running(self, deliveries):
        self._process.log(f"handles {', '.join(map(str, deliveries))}")
        start = self._now()
        try:
            yield
        finally:
            for each in deliveries:
                each.runs.append(Span(start, self._now()))

    async def _run_job(self, delivery):
        job = delivery.job
        if job.kind == POISON:
            raise PoisonJob()
        random = self._random
        seconds = random.uniform(0.6, 1.5) * LOCK_SECONDS if job.kind == SLOW else random.choice([0, 0, 0.01, 0.2])
        if seconds:
            await asyncio.sleep(seconds)
        if job.kind == CRASHING and not self._process.has_crashed:
            self.worker.pill = delivery
            self.worker.crashed_at = self._now()
            self._process.crash()
        elif self._queue.is_outage:
            raise ConnectionError("downstream outage")


class ProcessApplication(Application):
    async def run(self):
        options = dict(self._queue.options)
        self.worker.slots = options["concurrency"] * (options["batch_size"] or 1)
        self.worker.has_dead_letters = options["on_failure"] == "dead-letter"
        self.worker.backoff_seconds = options["backoff_ms"] / 1000
        if not self.worker.has_dead_letters:
            options["on_failure"] = lambda record, _: self._finish([record], REJECT)
        await self._connect(on_error=options["on_failure"])
        await self._process.call(self._process_records(options))

    async def _process_records(self, options):
        running = self.consumer.process(self._handle, **options)
        try:
            await asyncio.wait([running])
        except asyncio.CancelledError:
            self.worker.cancelled_at = self._now()
            running.cancel()
        await running

    async def _handle(self, records):
        records = records if isinstance(records, list) else [records]
        if self._process.has_crashed:
            return
        deliveries = [self._delivery(record) for record in records]
        self._check_gate(deliveries)
        with self._running(deliveries):
            try:
                for each in deliveries:
                    await self._run_job(each)
            except PoisonJob as error:
                # Runs with outages also cover Reject.
                raise kiel.Reject("poison job") if self._queue.has_outages else error from None
        self._finish(records, ACCEPT)

    def _check_gate(self, deliveries):
        """A handler starts only in an open worker that holds the job's lock, or for the job's last delivery."""
        history = self._process.world.history
        locks = self.consumer.health()["locks"].get(TOPIC, ())
        for each in deliveries:
            is_last = max(other.count for other in self._deliveries(each.job.id)) >= self._observer.run.limit
            if self.consumer.closing or not (is_last or each.job.partition[1] in locks):
                history.violate("job handled without a lock", f"{self.worker} started {each}")

    def _finish(self, records, verdict):
        """A job that was reacquired meanwhile has continued under its new lock."""
        for record in records:
            known = [each for each in self._deliveries(record.value) if each.received_at < self._now() - RACE_SECONDS]
            self._decide([max([self._delivery(record), *known], key=lambda each: each.count)], verdict)


def _unread(call):
    """Return a Future that ends with `call`, but has no records, because nothing reads them."""
    ended = asyncio.Future()

    def on_done(_):
        if call.cancelled() or call.exception() is not None:
            futures.pass_on(call, ended)
        else:
            futures.resolve(ended, [])

    call.add_done_callback(on_done)
    ended.add_done_callback(lambda _: call.done() or call.cancel())
    return ended


class ConsumeApplication(Application):
    async def run(self):
        random = self._random
        self.worker.max_poll_seconds = random.choice([1.5, 300, 300])
        await self._connect(max_poll_interval_ms=int(1000 * self.worker.max_poll_seconds), on_error=self._on_error)
        self._abandons = self._process.world.random("abandons " + self._process.name)
        self._stops = self._process.world.random("early stops " + self._process.name)
        # The deliveries of the last batch that the worker has not taken
        self._left = []
        # The (partition, time) of each acquisition with a last delivery that was given back
        self._kept = set()
        held = []
        while True:
            try:
                batch = await self._next_batch(held)
                held = [delivery for delivery, _ in batch]
                held = await self._handle(batch)
                if not self._left:
                    await self._end_batch(held)
            except PoisonJob:
                self._process.log("meets an undecodable job")
                await self._pause_or_exit()
            except (kiel.KielError, CallCancelled) as error:
                self._process.log_or_raise(error)
                await self._pause_or_exit()

    async def _pause_or_exit(self):
        """After a failed call, the consumer may hold records that it has not delivered."""
        if self._random.random() < 0.6 and not self._process.world.have_faults_ended:
            await asyncio.sleep(0.1)
            if self._random.random() < 0.8:
                self._process.close(CLOSE_MS)

    def _on_error(self, record, error):
        verdict = self._random.choice([REJECT, RELEASE])
        self._decide([self._delivery(record)], verdict)
        if verdict == RELEASE:
            raise PoisonJob()

    async def _next_batch(self, held):
        """Accept `held` implicitly. Return [(Delivery, ShareRecord or None)]."""
        max_records = self._random.choice([1, 3, 10])
        # A value does not identify its delivery if a fault has made the worker acquire the job twice.
        as_values = self._queue.is_fault_free and self._random.random() < 0.3
        start = self._now()
        self.consumer.check_usable()
        self._decide(held, ACCEPT)
        self._left = []
        method = self.consumer.consume if as_values else self.consumer.consume_records
        call = method(max_records=max_records, timeout_ms=self._random.choice([None, None, None, 0, 30, 1200]))
        if self._abandons.random() < 0.1 and not self._process.world.have_faults_ended:
            call = _unread(call)
            self._process.world.history.reach(ABANDONED)
        elif self._random.random() < 0.2 and not self._process.world.have_faults_ended:
            # Like a short timeout, this leaves a fetch in flight.
            call.cancel()
        elif self._random.random() < 0.2 and not self._process.world.have_faults_ended:
            call.add_done_callback(self._cancel_late)
        try:
            result = await self._process.call(call)
        finally:
            self.worker.calls.append(ConsumeCall(start, self._now(), max_records))
        self.consumer.check_usable()
        if len(result) > max_records:
            self._process.world.history.violate("batch too large", f"{self.worker} got {len(result)} of {max_records}")
        if (
            len(result) > 1
            and not as_values
            and self._stops.random() < 0.6
            and not self._process.world.have_faults_ended
        ):
            result = self._take_first(result)
        return [(self._deliveries(each)[-1], None) if as_values else (self._delivery(each), each) for each in result]

    def _take_first(self, batch):
        """The other records keep their locks, and the next call delivers them."""
        count = self._stops.randrange(1, len(batch))
        self._process.world.history.reach(STOPPED_EARLY)
        self._left = [self._delivery(each) for each in batch_uses.peek(batch)[count:]]
        return list(itertools.islice(batch, count))

    def _cancel_late(self, call):
        """Cancel the task that awaits a completed call before it resumes, as an expiring timeout can."""
        if not call.cancelled() and call.exception() is None and batch_uses.peek(call.result()):
            for task in list(self._process.calls):
                self._process.world.history.reach(CANCELLED_LATE)
                self._process.cancel(task)

    async def _handle(self, batch):
        """Run the jobs, and release or reject those that fail. Return the deliveries that were not given back."""
        deliveries = [delivery for delivery, _ in batch]
        for index, (delivery, record) in enumerate(batch):
            self.consumer.check_usable()
            try:
                with self._running([delivery]):
                    await self._run_job(delivery)
                self._note_lost_lock(delivery)
            except (PoisonJob, ConnectionError) as error:
                choices = [RELEASE, None] + [REJECT] * 2 * isinstance(error, PoisonJob)
                verdict = record and self._random.choice(choices)
                if verdict is None:
                    self._give_back(deliveries, index)
                    return deliveries[:index]
                (self.consumer.release if verdict == RELEASE else self.consumer.reject)(record)
                self._decide([delivery], verdict)
        return deliveries

    def _note_lost_lock(self, delivery):
        is_locked = delivery.job.partition[1] in self.consumer.health()["locks"].get(TOPIC, ())
        is_kept = (delivery.job.partition, delivery.acquired_at) in self._kept
        if not (is_locked or is_kept or self._process.has_crashed):
            delivery.lost_at = self._now()

    def _give_back(self, deliveries, handled):
        """A last delivery gets no verdict, so the checks reject its release."""
        self.consumer.give_back(handled)
        self._decide(deliveries[:handled], ACCEPT)
        limit = self._observer.run.limit if self.worker.limit_read_at <= self._now() else DEFAULT_LIMIT
        rest = deliveries[handled:] + self._left
        self._decide([each for each in rest if each.count < limit], RELEASE)
        self._kept.update((each.job.partition, each.acquired_at) for each in rest if each.count >= limit)

    async def _end_batch(self, held):
        """Acknowledge the batch in one of the explicit ways, or leave that to the next call."""
        chance = self._random.random() if held else 1
        self.consumer.check_usable()
        if chance < 0.05 and not self._process.world.have_faults_ended:
            self._process.close(CLOSE_MS)
            self._decide(held, ACCEPT)
            await self.consumer.close(acknowledge=True, timeout_ms=CLOSE_MS)
        elif chance < 0.6:
            self.consumer.acknowledge()
            self._decide(held, ACCEPT)
        if 0.2 < chance < 0.7:
            await self._commit()
        elif 0.05 < chance < 0.1:
            # Only kiel's own timers send the acknowledgements meanwhile.
            await asyncio.sleep(0.6 * LOCK_SECONDS)

    async def _commit(self):
        start = self._now()
        try:
            await self._process.call(self.consumer.commit())
        except kiel.CommitFailedError:
            self.worker.commits.append(Commit(start, self._now(), has_failed=True))
            raise
        if not self._process.has_crashed:
            self.worker.commits.append(Commit(start, self._now(), has_failed=False))
