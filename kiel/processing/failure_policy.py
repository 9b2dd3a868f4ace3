"""Routes failed records to a retry topic, the dead-letter topic or ``on_failure``."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Awaitable, Callable, Collection, Dict, List, Optional, Union

from kiel import escaping, futures
from kiel.exc import AuthorizationError, ConfigurationError, KielError, UnsupportedVersionError
from kiel.processing import events
from kiel.processing.callback_results import RefusedResultError, resolve
from kiel.processing.dead_letters import DeadLetters, is_too_large
from kiel.processing.events import describe
from kiel.processing.partition_state import Task
from kiel.processing.retry_topics import RetryTopics
from kiel.processing.transactional_output import RECORD_ERRORS
from kiel.type_aliases import TP

if TYPE_CHECKING:
    from kiel.protocol.records.record_interface import Record

log = escaping.logger(__name__)

# process() ends after a write is refused this often. A new ACL or topic config takes a moment to reach every broker.
MAX_REFUSALS = 3


class FailurePolicy:
    """Sends records to retry topics or applies `on_failure`. Its length is the number of records in flight.

    :param group: the consumer group's name
    :param on_failure: as for ``process()``
    :param dead_letters: None unless `on_failure` is "dead-letter"
    :param backoff: number of failures (from 1) -> seconds until the next attempt
    :param done: called with the Task once its failure is handled; only then is the record finished
    :param note_retry: called before `done` with the Task, delay and offset of a record stored in a retry topic
    :param stop: called with the error that ends ``process()``
    """

    def __init__(
        self,
        group: str,
        on_failure: Union[str, Callable[..., Any]],
        dead_letters: Optional[DeadLetters],
        retries: RetryTopics,
        backoff: Callable[[int], float],
        reporter: events.EventReporter,
        done: Callable[[Task], None],
        note_retry: Callable[[Task, int, int], None],
        stop: Callable[[BaseException], None],
    ) -> None:
        self._group = group
        self._on_failure = on_failure
        self._dead_letters = dead_letters
        self._retries = retries
        self._backoff = backoff
        self._reporter = reporter
        self._done = done
        self._note_retry = note_retry
        self._stop = stop
        self._in_flight: Dict[asyncio.Future[None], Task] = {}

    def __len__(self) -> int:
        return len(self._in_flight)

    def begin(self, task: Task, error: Optional[BaseException], delay: Optional[int] = None) -> None:
        """Send the record to the retry topic for `delay`, or apply `on_failure` if `delay` is None.

        `error` is None if the record only follows older records of its key to the retry topic.
        """
        if delay is None and self._on_failure == "raise":
            assert error is not None
            return self._end_with(task, error)
        job = asyncio.ensure_future(self._handle(task, error, delay))
        self._in_flight[job] = task
        job.add_done_callback(self._in_flight.pop)

    def _end_with(self, task: Task, error: BaseException) -> None:
        # The handler must receive the record again after a restart.
        task.attempts = 0
        self._stop(error)

    def of(self, tps: Collection[TP]) -> List[asyncio.Future[None]]:
        """Return the jobs in flight for these partitions."""
        return [job for job, task in self._in_flight.items() if task.tp in tps]

    def cancel(self) -> List[asyncio.Future[None]]:
        """Cancel and return all jobs in flight."""
        jobs = list(self._in_flight)
        for job in jobs:
            job.cancel()
        return jobs

    async def _handle(self, task: Task, error: Optional[BaseException], delay: Optional[int]) -> None:
        record = task.record
        attempt = 0
        refusals = 0
        what = "group %s: %s[%d] at offset %d" % (self._group, record.topic, record.partition, record.offset)
        while not task.partition.is_over:
            try:
                if delay is not None:
                    await self._put(task, delay, error, what)
                elif error is not None:
                    await self._fail_permanently(task, error, what)
                break
            except Exception as failure:  # an on_failure callback may raise anything
                cause = getattr(failure, "cause", failure)
                if isinstance(cause, (UnsupportedVersionError, RefusedResultError)):
                    # Retrying cannot help: headers require Kafka 0.11, and a generator never runs.
                    self._stop(failure)
                    return
                if is_too_large(cause) and delay is not None:
                    # The retry topic cannot store it, so it fails permanently.
                    return self.begin(task, error or cause)
                is_write = delay is not None or self._dead_letters is not None
                fatal = _refusal(failure, what) if is_write else None
                attempt = attempt + 1
                refusals = refusals + (fatal is not None)
                if fatal is not None and refusals >= MAX_REFUSALS:
                    return self._end_with(task, fatal)
                text = "%s: failure handling (dead-letter topic, retry topic or on_failure) failed; retrying: %s"
                log.warning(text, what, describe(failure))
                await asyncio.sleep(self._backoff(attempt))
        self._done(task)

    async def _put(self, task: Task, delay: int, error: Optional[BaseException], what: str) -> None:
        await self._retries.put(task, delay, lambda metadata: self._note_retry(task, delay, metadata.offset))
        if error is not None:
            text = "%s failed and was sent to the retry topic (delay %g s): %s"
            log.warning(text, what, delay / 1000.0, describe(error))
        self._reporter.emit(events.PUT_OFF, task, error)

    async def _fail_permanently(self, task: Task, error: BaseException, what: str) -> None:
        if self._dead_letters is not None:
            await self._dead_letters.put(task.record, task.all_attempts, error, task.partition)
            log.warning("%s failed and was sent to the dead-letter topic: %s", what, describe(error))
            self._reporter.emit(events.DEAD_LETTERED, task, error)
            return
        if callable(self._on_failure):
            await _ended(_call_on_failure(self._on_failure, task.record, error))
        else:
            log.warning("%s failed and was skipped: %s", what, describe(error))
        self._reporter.emit(events.SKIPPED, task, error)


def _refusal(failure: Exception, what: str) -> Optional[Exception]:
    """Return the error to raise for a write that cannot succeed without an operator, or None for any other."""
    if isinstance(failure, (AuthorizationError, ConfigurationError)):
        return failure
    cause = getattr(failure, "cause", failure)
    topic = getattr(failure, "topic", None)
    text = "%s cannot be written to topic %s and stays uncommitted; " % (what, topic)
    error: Exception
    if isinstance(cause, AuthorizationError):
        error = AuthorizationError(cause.code, cause.name, False, text=text + "grant the Write permission on it")
    elif is_too_large(cause):
        error = ConfigurationError(text + "raise the topic's max.message.bytes, or change on_failure (%s)" % cause)
    elif getattr(cause, "name", None) in RECORD_ERRORS:
        error = ConfigurationError(text + "check the topic's configs, or change on_failure (%s)" % cause)
    else:
        return None
    error.__cause__ = failure
    return error


async def _call_on_failure(on_failure: Callable[..., Any], record: Record, error: BaseException) -> None:
    await resolve("on_failure", on_failure(record, error), futures.shielded)


async def _ended(result: Awaitable[None]) -> None:
    """Await the callback. A cancellation inside it raises KielError instead of cancelling the caller."""
    doing = asyncio.ensure_future(result)
    try:
        await asyncio.wait([doing])
    except asyncio.CancelledError:
        doing.cancel()
        raise
    if doing.cancelled():
        raise KielError("a Future or task that on_failure awaited was cancelled")
    doing.result()
