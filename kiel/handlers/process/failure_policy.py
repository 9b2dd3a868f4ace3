"""Routes failed records to a retry topic, or applies `on_failure` or `on_error` to them."""

import asyncio
import contextvars
import weakref
from collections.abc import Awaitable, Callable, Collection
from typing import Any

from kiel.consuming.fetching.deserializer_holds import HoldStatus
from kiel.consuming.fetching.failure_actions import DEAD_LETTER, HOLD, RAISE, without_dead_letters
from kiel.coordination.skips.skip_requests import is_outage
from kiel.exc import AuthorizationError, ConfigurationError, DeserializationError, KielError, UnsupportedVersionError
from kiel.handlers.failures import events
from kiel.handlers.failures.callback_results import (
    RefusedResultError,
    StopRequestError,
    convert_base_exceptions,
    resolve,
)
from kiel.handlers.failures.events import describe
from kiel.handlers.failures.failure_producer import RefusedRecordError
from kiel.handlers.process import operator_skips
from kiel.handlers.process.context import ProcessingContext
from kiel.handlers.process.recurring_errors import REFUSED_RECORD_STEP
from kiel.handlers.process.transactional_output import RECORD_ERRORS
from kiel.handlers.tracker.partition_state import DONE, Task
from kiel.runtime import clock, escaping, futures, running_work
from kiel.runtime.log_once import INTERVAL_SECONDS, LogOnce
from kiel.type_aliases import TP
lazy from kiel.producing.producer_interface import RecordMetadata

log = escaping.logger(__name__)

# A key counts as failing once a dead letter or retry-topic write has taken this long. If it did at once, other keys
# would overtake a busy key with occasional rejections further than the commit metadata can list.
STALL_SECONDS = 1.0

_STEP = "failure handling (dead-letter topic, retry topic or on_failure)"

ON_ERROR = "on_error"
ON_FAILURE = "on_failure"

_HOLD_REMEDY = 'Fix the handler, or set on_failure to "dead-letter", "skip" or a callback'

# The task that runs the current `on_failure` or `on_error` callback
_CALLBACK: contextvars.ContextVar[Any] = contextvars.ContextVar("kiel.handlers.process.on_failure")


class FailurePolicy:
    """Sends records to retry topics, or applies `on_failure` or `on_error`. Its length is the number in flight.

    ``on_retry_stored`` is called with the retry partition and the offset of each record that it stores there.

    :param finish: called with a record whose failure is handled, and whether a topic has stored it
    """

    def __init__(self, context: ProcessingContext, finish: Callable[[Task, bool], None]) -> None:
        self._context = context
        self._tracker = context.tracker
        self._finish = finish
        self._actions = {ON_ERROR: context.on_error, ON_FAILURE: context.options.on_failure}
        self.on_retry_stored: Callable[[TP, int], None] = lambda tp, offset: None
        self._in_flight: dict[asyncio.Future[None], Task] = {}
        self._held: weakref.WeakKeyDictionary[Task, HoldStatus] = weakref.WeakKeyDictionary()
        self._outage_warnings = LogOnce(log, INTERVAL_SECONDS)
        self._skip_warnings = LogOnce(log, INTERVAL_SECONDS)
        self._dead_letter_log = events.DeadLetterLog(log, context.group_name)
        self._callbacks: dict[object, Task] = {}

    def __len__(self) -> int:
        return len(self._in_flight)

    def begin(
        self, task: Task, error: BaseException | None, delay: int | None = None, setting: str = ON_FAILURE
    ) -> None:
        """Send the record to the retry topic for `delay`, or apply the `setting` if `delay` is None.

        `error` is None if the record only follows older records of its key to the retry topic.
        """
        action = self._actions[setting] if delay is None else None
        if error is not None and action == RAISE:
            return self._end_with(task, error)
        obstacle = self._context.dead_letter_access.obstacle if action == DEAD_LETTER else None
        if error is not None and (action == HOLD or obstacle is not None):
            return self._hold(task, error, setting, obstacle)
        self._held.pop(task, None)
        # The job must be in flight before a callback runs, because that may close the consumer.
        job = asyncio.create_task(self._handle(task, error, delay, setting), eager_start=False)
        self._in_flight[job] = task
        job.add_done_callback(self._in_flight.pop)
        if callable(action):
            # A working callback can take any time, and only its record's buffer space limits the concurrent calls.
            return
        timer = self._context.loop.call_later(STALL_SECONDS, self._stalled, task)
        job.add_done_callback(lambda _: timer.cancel())

    def begin_undecodable(self, task: Task, error: DeserializationError) -> None:
        """Apply `on_error` to a record that cannot be deserialized."""
        if task.attempts >= self._context.options.max_attempts:
            # The partition's next owner would apply `on_failure` to a record that has no attempt left.
            self._tracker.reset_attempts(task)
        self.begin(task, error, None, ON_ERROR)

    def _hold(self, task: Task, error: BaseException, setting: str, obstacle: str | None) -> None:
        """Retry the record until it succeeds or an operator skips it. Only the records ordered after it wait."""
        context = self._context
        if setting == ON_ERROR:
            if context.is_bounded(task.partition.source):
                # A bounded read would never end.
                return self._end_with(task, error)
            problem = str(error)
            remedy = context.holds.bad_record_remedy(context.on_error)
        else:
            problem = "the handler failed for %s: %s" % (events.origin(task), describe(error))
            remedy = _HOLD_REMEDY if obstacle is None else without_dead_letters(setting, obstacle)
        status = self._held.setdefault(task, HoldStatus(context.holds, task.tp, task.offset))
        advice = "The record is held and retried, and the records that are ordered after it wait. " + remedy
        status.found_bad_record(problem, advice + operator_skips.advice(context, task, error))
        backoff = max(context.options.backoff(status.attempts), context.options.classify(error).after)
        self._tracker.hold_record(task, clock.now(), backoff)
        operator_skips.offer(context, task, is_outage=is_outage(error), error=error)
        context.start_soon()

    def holds(self) -> list[HoldStatus]:
        """Return the status of each held record, the oldest of a partition last."""
        held = [each for task, each in self._held.copy().items() if not (task.state == DONE or task.partition.is_over)]
        return sorted(held, key=lambda each: -each.offset)

    def _stalled(self, task: Task) -> None:
        self._tracker.stalled(task)
        self._context.start_soon()

    def _end_with(self, task: Task, error: BaseException) -> None:
        self._tracker.reset_attempts(task)
        self._context.stop(error)

    @property
    def may_be_caller(self) -> bool:
        """Whether a running `on_failure` callback may be calling."""
        callback = _CALLBACK.get(None)
        return callback in self._callbacks and asyncio.current_task() in (None, callback)

    def calling_task(self) -> Task:
        """Return the record of that callback."""
        return self._callbacks[_CALLBACK.get()]

    def of(self, tps: Collection[TP]) -> list[asyncio.Future[None]]:
        """Return the jobs in flight for these partitions."""
        return [job for job, task in self._in_flight.items() if task.tp in tps]

    def cancel(self) -> list[asyncio.Future[None]]:
        """Cancel and return all jobs in flight."""
        jobs = list(self._in_flight)
        for job in jobs:
            job.cancel()
        return jobs

    async def _handle(self, task: Task, error: BaseException | None, delay: int | None, setting: str) -> None:
        is_write = delay is not None or self._actions[setting] == DEAD_LETTER
        attempt = 0
        refused: RefusedRecordError | None = None
        topic = task.record.topic
        what = "group %s: %s" % (self._context.group_name, events.origin(task))
        while not (task.partition.is_over or task.state == DONE):
            try:
                if refused is not None:
                    await self._context.topics.check_refusal(refused)
                if delay is not None:
                    await self._put(task, delay, error, what)
                elif error is not None:
                    await self._fail_permanently(task, error, what, setting)
                break
            except Exception as failure:  # an on_failure callback may raise anything
                cause = getattr(failure, "cause", failure)
                if isinstance(failure, StopRequestError):
                    return self._end_with(task, failure)
                if isinstance(cause, (UnsupportedVersionError, RefusedResultError)):
                    # Retrying cannot help: headers require Kafka 0.11, and a generator never runs.
                    return self._context.stop(failure)
                refused = failure if isinstance(failure, RefusedRecordError) else None
                if refused is not None and delay is not None and error is not None and task.outage_since:
                    # The record can still succeed when the outage ends.
                    self._tracker.keep(task, clock.now(), self._context.options.classify(error).after)
                    return self._context.start_soon()
                refusal = _refusal(failure, setting) if is_write else None
                attempt = attempt + 1
                pause = self._context.options.backoff(attempt)
                if refusal is not None:
                    self._refused(task, refusal, pause, what)
                else:
                    advice = operator_skips.advice(self._context, task, failure)
                    detail = "%s, for %s%s" % (describe(failure), events.origin(task), advice)
                    self._context.errors.retrying(_STEP, failure, topic, pause, detail, caller=what)
                await self._back_off(task, pause, failure)
        if attempt:
            self._context.errors.succeeded(_STEP, topic, caller=what)
            self._context.errors.succeeded(REFUSED_RECORD_STEP, topic, caller=what)
        if task.state != DONE:
            self._finish(task, is_write)
        self._context.start_soon()

    async def _back_off(self, task: Task, seconds: float, failure: Exception) -> None:
        """Wait for the next attempt. If an operator skips the record meanwhile, it is DONE."""
        waiting = self._context.loop.create_future()
        try:
            operator_skips.offer(self._context, task, end_wait=waiting.cancel, is_outage=is_outage(failure))
            await asyncio.wait([waiting], timeout=seconds)
        finally:
            waiting.cancel()

    def _refused(self, task: Task, failure: Exception, pause: float, what: str) -> None:
        """Only this record's key waits for the operator."""
        topic = task.record.topic
        self._context.errors.succeeded(_STEP, topic, caller=what)
        advice = operator_skips.advice(self._context, task, failure)
        self._context.errors.record_refused(failure, topic, pause, events.origin(task), what, advice)
        self._tracker.refused(task)
        self._context.start_soon()

    async def _put(self, task: Task, delay: int, error: BaseException | None, what: str) -> None:
        def stored(metadata: RecordMetadata) -> None:
            if not task.partition.is_over:
                topic, number = task.partition.source
                self._tracker.note_retry((topic, number), task.key, delay, metadata.offset)
                names = self._context.options.names
                self.on_retry_stored((names.retry(topic, delay), number), metadata.offset)

        await self._context.retries.put(task, delay, stored)
        if error is not None:
            text = "%s failed and was sent to the retry topic (delay %g s): %s"
            warn = self._outage_warnings.warning if task.outage_since else log.warning
            warn(text, what, delay / 1000.0, describe(error))
        self._context.reporter.emit(events.PUT_OFF, task, error)

    async def dead_letter(self, task: Task, error: BaseException) -> None:
        """Make one attempt to write the record to the dead-letter topic. Raises KielError on failure."""
        context = self._context
        assert context.dead_letters is not None
        await context.dead_letters.put(task.record, max(1, task.all_attempts), error, task)
        self._dead_letter_log.written(task.record, error)
        context.reporter.emit(events.DEAD_LETTERED, task, error)

    async def _fail_permanently(self, task: Task, error: BaseException, what: str, setting: str) -> None:
        action = self._actions[setting]
        topic = task.record.topic
        if action == DEAD_LETTER:
            await self.dead_letter(task, error)
        elif callable(action):
            await _ended(setting, self._call(setting, action, task, error))
        elif setting == ON_ERROR:
            self._skip_warnings.warning('%s failed and was skipped (on_error="skip"): %s', what, error, key=topic)
        else:
            log.warning("%s failed and was skipped: %s", what, describe(error))
        if setting == ON_ERROR:
            self._context.consumer.skipped[topic] += 1
        if action != DEAD_LETTER:
            self._context.holds.skipped[topic] += 1
            self._context.reporter.emit(events.SKIPPED, task, error)

    async def _call(self, setting: str, action: Callable[..., Any], task: Task, error: BaseException) -> None:
        callback = asyncio.current_task()
        assert callback is not None
        self._context.track(callback, running_work.FAILURE_CALLBACK)
        _CALLBACK.set(callback)
        self._callbacks[callback] = task
        try:
            with convert_base_exceptions(setting):
                await resolve(setting, action(task.record, error), self._await_uncancellable)
        finally:
            del self._callbacks[callback]

    def _await_uncancellable(self, work: asyncio.Future[Any]) -> Awaitable[Any]:
        self._context.track(work, running_work.FAILURE_CALLBACK)
        return futures.shielded(work)


def _refusal(failure: Exception, setting: str) -> Exception | None:
    """Return an error with the remedy if only an operator can make the write succeed, and otherwise None."""
    if isinstance(failure, (RefusedRecordError, AuthorizationError, ConfigurationError)):
        return failure
    cause = getattr(failure, "cause", failure)
    text = "topic %s refuses the record; " % getattr(failure, "topic", None)
    if isinstance(cause, AuthorizationError):
        return AuthorizationError(cause.code, cause.name, False, text=text + "grant the Write permission on it")
    if getattr(cause, "name", None) in RECORD_ERRORS:
        return ConfigurationError(text + "check the topic's configs, or change %s (%s)" % (setting, cause))
    return None


async def _ended(setting: str, result: Awaitable[None]) -> None:
    """Await the callback. A cancellation inside it raises KielError instead of cancelling the caller."""
    doing = asyncio.ensure_future(result)
    try:
        await asyncio.wait([doing])
    except asyncio.CancelledError:
        doing.cancel()
        raise
    if doing.cancelled():
        raise KielError("a Future or task that %s awaited was cancelled" % setting)
    doing.result()
