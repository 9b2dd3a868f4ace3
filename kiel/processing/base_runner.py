"""Starts the handlers that the RecordTracker allows, and routes their outcomes, for every kind of group."""

from __future__ import annotations

import asyncio
import contextvars
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Awaitable, Callable, Dict, List, Optional

from tornado.ioloop import IOLoop

from kiel import clock, escaping, futures
from kiel.consuming.deserializer_holds import DeserializerHolds
from kiel.consuming.rate_limited_warnings import RateLimitedWarnings
from kiel.consuming.record_deserializer import RecordDeserializer
from kiel.exc import HandlerTimeoutError, KielError, Retry, SchemaError
from kiel.metrics.latency_histograms import LatencyHistograms
from kiel.processing import events
from kiel.processing.backoff_scheduler import BackoffScheduler
from kiel.processing.callback_results import RefusedResultError
from kiel.processing.circuit_breaker import CircuitBreaker
from kiel.processing.dead_letters import DeadLetters
from kiel.processing.deserialization import Deserialization
from kiel.processing.events import describe, summarize
from kiel.processing.failure_policy import FailurePolicy
from kiel.processing.handler_batches import HandlerBatches
from kiel.processing.handler_calls import HandlerCalls
from kiel.processing.options import Options
from kiel.processing.output_records import NotSentError
from kiel.processing.partition_state import RUNNING, TO_FOLLOW, UNDECIDED, Task
from kiel.processing.record_tracker import RecordTracker
from kiel.processing.retry_topics import RetryTopics
from kiel.processing.spans import Spans, in_trace_of

if TYPE_CHECKING:
    from kiel.processing.client_interfaces import GroupClient

log = escaping.logger(__name__)

# These are not the record's fault, so they stop process() instead of failing the record.
FATAL_ERRORS = (NotSentError, RefusedResultError, SchemaError)

# How often handler timeouts are checked
CHECK_SECONDS = 0.5


def new_schedule(options: Options) -> BackoffScheduler:
    breaker = CircuitBreaker(options.backoff, options.breaker_threshold, options.breaker_max_open)
    return BackoffScheduler(options.backoff, breaker, options.rate, lambda when: time.time() + when - clock.now())


class BaseRunner:
    """A subclass feeds records to `tracker`, and reports the finished ones to Kafka.

    :param dead_letters: None unless `on_failure` is "dead-letter"
    :param send: produces a handler's result; None without transactions
    """

    def __init__(
        self,
        consumer: GroupClient,
        durations: LatencyHistograms,
        tracker: RecordTracker,
        deserialize: RecordDeserializer,
        holds: DeserializerHolds,
        handler: Callable[..., Any],
        options: Options,
        dead_letters: Optional[DeadLetters],
        retries: RetryTopics,
        send: Optional[Callable[[List[Task], Any], Awaitable[None]]] = None,
    ) -> None:
        self._consumer = consumer
        self._tracker = tracker
        self._options = options
        self._retries = retries
        self._group_name = consumer.group_name
        self._breaker_log = events.BreakerLog(self._group_name, tracker.breaker)
        self._outage_warnings = RateLimitedWarnings(log)
        self._batches = None
        if options.batch_size is not None:
            is_by_partition = options.ordering == "partition"
            self._batches = HandlerBatches(tracker, options.batch_size, options.batch_wait, is_by_partition)
        self._reporter = events.EventReporter(options.on_event, durations, self._start_soon)
        self._deserialization = Deserialization(deserialize, holds, tracker, self._start_soon)
        self._handlers = HandlerCalls(
            handler,
            self._batches is not None,
            self._deserialization,
            options.timeout,
            Spans(self._group_name, consumer.client_id, self._batches is not None),
            self._succeeded,
            self._ended,
            tracker.breaker,
            send,
            options.executor,
            options.rate,
        )
        self._failure_policy = FailurePolicy(
            self._group_name,
            options.on_failure,
            dead_letters,
            retries,
            options.backoff,
            self._reporter,
            self._failure_handled,
            self._note_retry,
            self._stop,
        )
        self._loop = asyncio.get_running_loop()
        self._context = contextvars.copy_context()
        # It may fail before `run` awaits it.
        self._stopped: asyncio.Future[None] = futures.keep_quiet(self._loop.create_future())
        self._alarm = clock.Alarm(IOLoop.current(), self._start)
        self._is_start_scheduled = False
        self._is_over = False

    async def _until_stopped(self, jobs: List[asyncio.Future[None]]) -> None:
        """Wait until a background job ends or processing is stopped, and raise its error."""
        ended, _ = await asyncio.wait([self._stopped, *jobs], return_when=asyncio.FIRST_COMPLETED)
        for each in ended:
            each.result()

    def _halt(self, jobs: List[asyncio.Future[None]]) -> None:
        """Start no more handlers, and cancel the background jobs."""
        self._is_over = True
        for job in jobs:
            job.cancel()
        self._alarm.stop()

    def _stop(self, error: BaseException) -> None:
        """Make ``run`` raise `error`."""
        if not self._stopped.done():
            # A Future cannot hold a StopIteration.
            is_taken = not isinstance(error, StopIteration)
            self._stopped.set_exception(error if is_taken else RuntimeError("the handler raised %r" % error))

    def _start_soon(self) -> None:
        """Schedule one `_start` call for everything that finishes in this event-loop iteration."""
        if not self._is_start_scheduled:
            self._is_start_scheduled = True
            # One handler's context variables must not leak into the next handler.
            self._loop.call_soon(self._start, context=self._context)

    def _start(self) -> None:
        self._is_start_scheduled = False
        if not (self._is_over or self._reporter.is_backlogged):
            self._start_runnable()

    def _start_runnable(self) -> None:
        now = clock.now()
        calls = []
        for task in self._tracker.take(now):
            if task.state != RUNNING:
                self._bypass_handler(task)
            elif self._batches is not None:
                self._batches.add(task, now)
            else:
                calls.append([task])
        due = self._tracker.next_due()
        if self._batches is not None:
            slots = self._options.concurrency - len(self._handlers)
            calls = self._batches.take(now, slots)
            full_at = self._batches.next_due() if slots > len(calls) else None
            due = min((each for each in (due, full_at) if each is not None), default=None)
        self._handlers.start(calls)
        self._alarm.set(due)

    def _bypass_handler(self, task: Task) -> None:
        """Pass a record directly to the failure policy."""
        if task.state == TO_FOLLOW:
            delay = task.partition.queues.delay_to_follow(task)
            in_trace_of(task.record, self._failure_policy.begin, task, None, delay)
        elif task.on_exhausted is not None:
            on_exhausted = task.on_exhausted
            task.on_exhausted = None
            on_exhausted()
        else:
            error = KielError("retries exhausted: the record failed %d times before this assignment" % task.attempts)
            in_trace_of(task.record, self._handle_failure, task, error)

    def _succeeded(self, tasks: List[Task], seconds: float) -> None:
        self._reporter.time(tasks, seconds, None)
        for task in tasks:
            if not task.partition.is_over:
                self._reporter.emit(events.DONE, task, None, seconds)
            self._tracker.done(task)
        if self._breaker_log.reported is not None:
            self._breaker_log.succeeded()
        if not self._is_start_scheduled:
            self._start_soon()

    def _ended(self, tasks: List[Task], error: BaseException, seconds: float) -> None:
        if not isinstance(error, (*FATAL_ERRORS, asyncio.CancelledError)):
            self._reporter.time(tasks, seconds, error)
        if isinstance(error, FATAL_ERRORS):
            self._tracker.cancelled(tasks)
            self._stop(error)
        elif isinstance(error, asyncio.CancelledError):
            self._tracker.cancelled(tasks)
        elif len(tasks) > 1:
            text = "group %s: the handler failed for a batch of %d records; retrying them one by one: %s"
            log.warning(text, self._group_name, len(tasks), describe(error))
            summary = summarize(error)
            for task in tasks:
                task.error = summary
            backoff = self._options.backoff(1) if self._options.is_outage(error) else 0.0
            self._tracker.split(tasks, clock.now(), max(backoff, _retry_delay(error)))
        else:
            self._failed(tasks[0], error, seconds)
        self._start_soon()

    def _failed(self, task: Task, error: BaseException, seconds: float) -> None:
        if task.partition.is_over:
            return
        is_outage = self._options.is_outage(error)
        is_final = not is_outage and isinstance(error, self._options.dont_retry)
        record = task.record
        task.error = summarize(error)
        is_exhausted = self._tracker.failed(task, clock.now(), _retry_delay(error), is_final, is_outage)
        self._reporter.emit(
            events.TIMED_OUT if isinstance(error, HandlerTimeoutError) else events.FAILED, task, error, seconds
        )
        if is_exhausted:
            self._handle_failure(task, error, is_final)
        elif task.state == UNDECIDED:
            # The handler's context has its trace.
            task.on_exhausted = partial(contextvars.copy_context().run, self._handle_failure, task, error)
        elif not self._tracker.breaker.is_open:
            what = "group %s: the handler failed for %s[%d] at offset %d"
            what %= self._group_name, record.topic, record.partition, record.offset
            if is_outage:
                text = "%s with one of the outage_errors; retrying without using an attempt: %s"
                self._outage_warnings.warn(record.topic, text, what, describe(error))
            else:
                log.warning("%s; retrying: %s", what, describe(error))
        self._breaker_log.failed(error)

    def _handle_failure(self, task: Task, error: BaseException, is_final: bool = False) -> None:
        """Send the record to its next retry topic. Apply `on_failure` if there is none or the error `is_final`."""
        delay = None if is_final else self._retries.next_delay(task.partition.delay)
        self._failure_policy.begin(task, error, delay)

    def _failure_handled(self, task: Task) -> None:
        self._tracker.done(task)
        self._start_soon()

    async def _enforce_timeouts(self) -> None:
        """Cancel overdue handlers. Raise KielError if stuck handlers occupy every concurrency slot."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            self._handlers.check_timeouts()
            stuck = self._handlers.stuck
            for job in stuck:
                for task in job.tasks:
                    self._tracker.breaker.end_probe(task, clock.now())
                self._start_soon()
            if len(stuck) >= self._options.concurrency:
                text = "all %d handlers exceeded timeout_ms (%g s) and are still running after cancellation; "
                text += "give the calls they make a timeout, or raise timeout_ms"
                raise KielError(text % (len(stuck), self._options.timeout))

    def _note_retry(self, task: Task, delay: int, offset: int) -> None:
        if not task.partition.is_over:
            self._tracker.note_retry(task.partition.source, task.key, delay, offset)

    def health(self) -> Dict[str, Any]:
        """Return the status that docs/processing.rst describes, with the keys of INITIAL_HEALTH."""
        counts = self._tracker.counts()
        if self._batches is not None:
            counts["running"] -= len(self._batches)
            counts["waiting"] += len(self._batches)
        stuck = [task.record for job in self._handlers.stuck for task in job.tasks]
        return dict(
            counts,
            stuck=len(self._handlers.stuck),
            stuck_at=["%s[%d] at %d" % (each.topic, each.partition, each.offset) for each in stuck if each is not None],
            given_up=len(self._failure_policy),
            is_outage=self._tracker.breaker.is_open,
            held=self._deserialization.health(),
            events=self._reporter.counts(),
            partitions=events.partitions(self._tracker),
        )


# The status before processing has started
INITIAL_HEALTH = dict(
    dict.fromkeys(("running", "waiting", "retrying", "stuck", "given_up"), 0),
    stuck_at=[],
    is_outage=False,
    held={},
    events=dict.fromkeys(events.KINDS, 0),
    partitions={},
)


def metrics_of(health: Dict[str, Any]) -> Dict[str, Any]:
    """Return the part of ``metrics()["processing"]`` that derives from the status."""
    partitions = {
        topic: {
            number: {"unfinished": status["undone"], "oldest_seconds": status.get("oldest", {}).get("seconds", 0.0)}
            for number, status in statuses.items()
        }
        for topic, statuses in health["partitions"].items()
    }
    return dict({name: health[name] for name in ("running", "events", "is_outage")}, partitions=partitions)


def _retry_delay(error: BaseException) -> float:
    """Return the minimum retry delay that the error requests, in seconds."""
    return error.after_ms / 1000.0 if isinstance(error, Retry) else 0.0
