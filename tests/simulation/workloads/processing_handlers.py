"""The handlers of the process() workloads, and the dependency that they call."""

import asyncio
import collections
import concurrent.futures
import contextvars
import functools
import math
import time

import kiel
from tests.simulation.checks.processing_pairs import FULL_OUTAGE, PARTIAL_OUTAGE
from tests.simulation.faults.scope import overridden
from tests.simulation.history import DISTURBED, FAILED, SUCCEEDED, HandlerCall
from tests.simulation.workloads.groups import INPUT, OUTPUT

# Kinds of job. FLAKY fails until it reaches a retry topic, and THROTTLED until it has asked for a long backoff.
# The handler returns early for IGNORED, even during an outage, which misleads the circuit breaker.
# INVALID raises a wrapped ``dont_retry`` error. HANGING exceeds `handler_timeout_ms` once, if that is set.
HEALTHY = "healthy"
SLOW = "slow"
FLAKY = "flaky"
THROTTLED = "throttled"
POISON = "poison"
CRASHING = "crashing"
IGNORED = "ignored"
INVALID = "invalid"
HANGING = "hanging"

THROTTLE_MS = 5000
TIMEOUT_MS = 2500
# In a partial outage, the dependency fails for the keys with this prefix.
SHARD = b"shard"

_is_in_handler = contextvars.ContextVar("is_in_handler", default=False)


class DependencyDown(ConnectionError):
    """Some services list this in ``outage_errors``."""


class InvalidJob(Exception):
    """Some members list this in ``dont_retry``."""


class LibraryError(Exception):
    """What a client library wraps its errors in."""


def _fail_while_handling_invalid_job():
    """An error that was merely being handled must not cost the record its remaining attempts."""
    try:
        raise InvalidJob("caught")
    except InvalidJob:
        raise ValueError("poison")


class LoopExecutor(concurrent.futures.Executor):
    """Stands in for a busy thread pool: each call waits in a queue for a while, and then runs on the event loop."""

    def __init__(self, random):
        self._random = random

    def submit(self, function, *arguments):
        future = concurrent.futures.Future()
        loop = asyncio.get_running_loop()
        loop.call_later(self._random.choice([0, 0.001, 0.005]), self._run, loop, future, function, arguments)
        return future

    def _run(self, loop, future, function, arguments):
        def sleep(seconds):
            loop.selector.now += max(seconds, 1e-6)

        if future.set_running_or_notify_cancel():
            with overridden(time, "sleep", sleep):
                future.set_result(function(*arguments))


class Work:
    """Starts only when it is awaited, because kiel discards an executor's result if the call was cancelled."""

    def __init__(self, start):
        self._start = start

    def __await__(self):
        return self._start().__await__()


class Member:
    """One process's consumer and what its application knows. `assignment` counts rebalances and process() calls."""

    def __init__(self, process, options):
        self.process = process
        self.options = options
        self.consumer = None
        self.assignment = 0
        self.partitions = set()
        self.pause = None
        self.events = set()
        self.running = None


class Handlers:
    """`crashes` is how often CRASHING jobs crash their process. ``heard_at`` is {process: its last group request}."""

    def __init__(self, world, crashes):
        self._world = world
        self._history = world.history
        self.crashes = crashes
        self.is_down = False
        self.is_shard_down = False
        # The jobs that have ended process() with on_failure="raise", after which an operator repairs them
        self.repaired = set()
        self.heard_at = {}
        # {job id: its topic, partition, offset, key and headers}
        self.inputs = {}
        self._failures = collections.Counter()

    def handle(self, member, argument):
        """Record the call and the state of its gate, and return an awaitable of the work."""
        process = member.process
        consumer = member.consumer
        now = self._world.now()
        records = argument if member.options["batch_size"] else [argument]
        ids = [record.value for record in records]
        if _is_in_handler.get():
            self._history.violate("handler context shared", f"{process.name} at {ids}")
        _is_in_handler.set(True)
        call = HandlerCall(process.name, member.options, member.assignment, ids, kiel.current_attempt().number, now)
        call.stopped_at = now
        call.is_breaker_open = consumer.health()["processing"]["is_outage"]
        assigned = member.partitions.intersection(consumer.allocation.get(INPUT, ()))
        call.is_assigned = not consumer.closing and assigned.issuperset(record.partition for record in records)
        call.outage = FULL_OUTAGE if self.is_down else PARTIAL_OUTAGE if self.is_shard_down else None
        call.is_paused = member.pause is not None
        call.silent_seconds = now - self.heard_at[process]
        for record in records:
            if (record.topic, record.partition, record.offset, record.key, record.headers) != self.inputs[record.value]:
                self._history.violate("record changed", f"{process.name} got {record}")
        if not process.has_crashed:
            self._history.calls.append(call)
        work = functools.partial(self._run, member, call)
        return work() if member.options["executor"] is None else Work(work)

    async def _run(self, member, call):
        options = member.options
        call.stopped_at = math.inf
        try:
            await self._work(member, [self._history.jobs[each] for each in call.record_ids])
        except (ConnectionError, ValueError, InvalidJob, kiel.Retry) as error:
            call.has_outage_error = isinstance(error, options["outage_errors"])
            call.is_permanent = isinstance(error, options["dont_retry"])
            call.retry_after_ms = THROTTLE_MS * isinstance(error, kiel.Retry)
            self._end(member.process, call, FAILED)
            if member.process.random.random() < 0.5:
                raise LibraryError() from error
            raise
        finally:
            call.stopped_at = self._world.now()
        self._end(member.process, call, SUCCEEDED)
        messages = [kiel.Message(OUTPUT, b"%d:" % each, self._history.jobs[each].key) for each in call.record_ids]
        return messages if options["serializer"] else None

    def _end(self, process, call, outcome):
        if not process.has_crashed:
            call.outcome = outcome
            call.ended_at = self._world.now()
            process.log(f"attempt {call.attempt} at {call.record_ids} from {call.began_at:.3f} {outcome}")

    async def _work(self, member, jobs):
        """The dependency is called first, so a slow call may succeed well into an outage."""
        process = member.process
        random = process.random
        if process.has_crashed or all(job.kind == IGNORED for job in jobs):
            return
        if self.is_down or (self.is_shard_down and any((job.key or b"").startswith(SHARD) for job in jobs)):
            await asyncio.sleep(random.choice([0, 0, 0.01, 0.3]))
            raise DependencyDown("the dependency is down")
        for job in [job for job in jobs if job.id not in self.repaired]:
            if job.kind == SLOW:
                await asyncio.sleep(random.uniform(0.1, 2) / len(jobs))
            elif job.kind == POISON:
                _fail_while_handling_invalid_job()
            elif job.kind == INVALID:
                raise InvalidJob("invalid")
            elif job.kind == HANGING and member.options["handler_timeout_ms"] == TIMEOUT_MS:
                await asyncio.sleep(0.9 * TIMEOUT_MS / 1000)
                self.repaired.add(job.id)
                await asyncio.sleep(TIMEOUT_MS / 1000)
            elif job.kind == CRASHING and self.crashes:
                self.crashes -= 1
                self._history.mark(DISTURBED, process.name)
                process.crash()
            elif job.kind in (FLAKY, THROTTLED):
                self._failures[job.id] += 1
                extra_failures = self._failures[job.id] - member.options["max_attempts"]
                if extra_failures <= 0:
                    raise ConnectionError("flaky")
                if extra_failures == 1 and job.kind == THROTTLED:
                    raise kiel.Retry(after_ms=THROTTLE_MS)
