"""Starts handler calls, cancels them on timeout, and reports their outcomes."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
from functools import partial
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Awaitable, Callable, Dict, Iterable, List, Optional, Union

from kiel import clock, futures
from kiel.exc import DeserializationError, HandlerTimeoutError, KielError
from kiel.processing.callback_results import RefusedResultError, is_work, resolve
from kiel.processing.circuit_breaker import CircuitBreaker
from kiel.processing.current_attempt import CURRENT_TASKS
from kiel.processing.deserialization import Deserialization
from kiel.processing.handler_rate_limiter import HandlerRateLimiter
from kiel.processing.output_records import NotSentError, has_messages
from kiel.processing.partition_state import Task
from kiel.processing.spans import Spans
from kiel.processing.time_slices import SLICE_SECONDS, TimeSlices

if TYPE_CHECKING:
    from kiel.protocol.records.record_interface import Record

# How long to wait for a cancelled handler before continuing without it
CANCELLED_SECONDS = 1.0


class Job:
    """One handler call.

    - ``is_called``: the handler has been called, and the timeout runs from ``since``
    - ``has_returned``: the handler's result is being produced
    - ``is_overdue``: it has exceeded the timeout
    - ``is_cancelled``: kiel has cancelled it for a rebalance or shutdown
    - ``span``: its tracing span, or None
    - ``submitted``: its Future in the executor, or None
    """

    __slots__ = (
        "tasks",
        "handling",
        "since",
        "has_begun",
        "is_called",
        "has_returned",
        "is_overdue",
        "is_cancelled",
        "span",
        "submitted",
    )

    def __init__(self, tasks: List[Task], now: float) -> None:
        self.tasks = tasks
        self.since = now
        self.has_begun = False
        self.is_called = False
        self.has_returned = False
        self.is_overdue = False
        self.is_cancelled = False
        self.handling: asyncio.Future[None]
        self.span: Any = None
        self.submitted: Optional[concurrent.futures.Future[Any]] = None

    @property
    def counts(self) -> bool:
        """Whether its outcome matters: at least one of its partitions is still owned."""
        return any(not task.partition.is_over for task in self.tasks)


class HandlerCalls:
    """The running handler calls. ``stuck`` lists the Jobs that timed out and ignore cancellation.

    :param handler: the application's callback
    :param takes_batches: whether it takes a list of Records instead of one
    :param deserialization: provides its Records
    :param timeout: seconds that one call may take
    :param spans: traces the calls
    :param send: produces a handler's result; None without transactions
    :param executor: runs the handler; None for the event loop
    :param rate: maximum number of records per second, or None
    :param breaker: needs to know when each call began
    :param succeeded: called with the Tasks and the duration in seconds
    :param ended: called instead with the Tasks, the error and the duration. The error is CancelledError if kiel
        cancelled the call
    """

    def __init__(
        self,
        handler: Callable[..., Any],
        takes_batches: bool,
        deserialization: Deserialization,
        timeout: float,
        spans: Spans,
        succeeded: Callable[[List[Task], float], None],
        ended: Callable[[List[Task], BaseException, float], None],
        breaker: CircuitBreaker,
        send: Optional[Callable[[List[Task], Any], Awaitable[None]]] = None,
        executor: Optional[concurrent.futures.Executor] = None,
        rate: Optional[float] = None,
    ) -> None:
        self._handler = handler
        self._takes_batches = takes_batches
        self._deserialization = deserialization
        self._timeout = timeout
        self._spans = spans
        self._ended = ended
        self._send = send
        self._succeeded = succeeded
        self._loop = asyncio.get_running_loop()
        self._executor = executor
        self._slices = TimeSlices()
        self._breaker = breaker
        self._pacer = None if rate is None else HandlerRateLimiter(rate)
        self._active: Dict[Job, None] = {}
        self.stuck: List[Job] = []

    def __len__(self) -> int:
        """The number of running calls for partitions that are still owned."""
        return sum(job.counts for job in self._active)

    def start(self, calls: Iterable[List[Task]]) -> None:
        """Start one handler call for each list of Tasks.

        Each gets an asyncio task of its own, which separates its context variables and its cancellation from the rest.
        """
        now = clock.now()
        is_traced = self._spans.is_enabled
        create_task = self._loop.create_task
        for tasks in calls:
            job = Job(tasks, now)
            self._active[job] = None
            job.handling = create_task(self._handle(job, is_traced), name="handler")

    async def _handle(self, job: Job, is_traced: bool) -> None:
        job.has_begun = True
        error = None
        tasks = job.tasks
        try:
            if self._slices.is_congested or clock.now() - job.since > SLICE_SECONDS:
                await self._slices.wait()
                job.since = clock.now()
            records: List[Record] = []
            obstacle = self._deserialization.decode(tasks, records)
            if obstacle is not None:
                await self._deserialization.settle(tasks, records, obstacle, self._reject)
            if records:
                now = clock.now()
                if now - job.since > SLICE_SECONDS:
                    # An asynchronous deserializer may release many calls at once.
                    await self._slices.wait()
                    now = clock.now()
                if self._executor is None:
                    if self._pacer is not None:
                        await self._pacer.wait(len(tasks))
                        now = clock.now()
                    job.is_called = True
                    job.since = now
                    if tasks[0].began != self._breaker.sequence:
                        self._note_beginning(tasks)
                if is_traced:
                    job.span = await self._spans.begin([task.record for task in tasks])
                CURRENT_TASKS.set(tasks)
                argument = records if self._takes_batches else records[0]
                result = self._handler(argument) if self._executor is None else await self._submit(job, argument)
                if type(result) is CoroutineType:
                    # The usual case avoids the cost of resolve().
                    result = await result
                    is_final = result is None or not is_work(result)
                else:
                    is_final = result is None
                    seconds = clock.now() - now
                    if seconds > SLICE_SECONDS and self._executor is None:
                        self._slices.pause(seconds)
                if not is_final:
                    result = await resolve("the handler", result, partial(self._await_uncancellable, job))
                if result is not None and not job.is_overdue:
                    await self._send_result(job, result)
        except (GeneratorExit, KeyboardInterrupt, SystemExit) as end:
            if job.span is not None:
                self._spans.end(job.span, end)
            raise
        except BaseException as raised:  # the handler may raise anything
            error = raised
        if error is not None and isinstance(error, asyncio.CancelledError) and not (job.is_cancelled or job.is_overdue):
            # The program may be exiting and cancelling all tasks. If so, `end` marks the job in this event-loop
            # iteration.
            self._loop.call_soon(self._handled, job, error)
        else:
            # A done callback would delay the key's next record by one event-loop iteration.
            self._handled(job, error)

    def _note_beginning(self, tasks: List[Task]) -> None:
        for task in tasks:
            task.began = self._breaker.sequence

    async def _submit(self, job: Job, argument: Union[Record, List[Record]]) -> Any:
        """Return the handler's result from the executor."""
        assert self._executor is not None
        try:
            job.submitted = self._executor.submit(contextvars.copy_context().run, self._call_in_thread, job, argument)
        except RuntimeError as error:
            raise _executor_error(str(error)) from error
        result = futures.keep_quiet(asyncio.wrap_future(job.submitted))
        try:
            return await self._await_uncancellable(job, result)
        except concurrent.futures.BrokenExecutor as error:
            if job.is_called:
                raise
            raise _executor_error(str(error)) from error
        except asyncio.CancelledError:
            if job.submitted.cancelled() and not job.is_cancelled:
                raise _executor_error("it cancelled the call") from None
            job.submitted.cancel()
            # Otherwise Python 3.8 logs an error if the thread finishes after the event loop has closed.
            result.cancel()
            raise

    def _call_in_thread(self, job: Job, argument: Union[Record, List[Record]]) -> Any:
        if self._pacer is not None and not self._pacer.wait_in_thread(len(job.tasks), lambda: job.is_cancelled):
            return None
        self._note_beginning(job.tasks)
        # The wait for a free thread does not count towards the timeout.
        job.since = clock.now()
        job.is_called = True
        try:
            return self._handler(argument)
        except StopIteration as error:
            # A Future cannot hold a StopIteration.
            raise RuntimeError("the handler raised %r" % error) from error

    async def _send_result(self, job: Job, result: Any) -> None:
        """Produce the handler's result. The handler timeout does not apply to this."""
        if self._send is not None:
            job.has_returned = True
            await self._send(job.tasks, result)
        elif has_messages(result):
            raise NotSentError("the handler returned a Message; to produce it, process() needs a transactional_id")

    def _reject(self, task: Task, error: DeserializationError) -> None:
        """The record's value is undecodable, so no handler runs."""
        self._spans.unreadable(task.record, error)
        self._ended([task], error, 0.0)

    async def _await_uncancellable(self, job: Job, result: asyncio.Future[Any]) -> Any:
        """Await work that cannot be cancelled. After a timeout, its key and concurrency slot still wait for it."""
        try:
            return await futures.shielded(result)
        except asyncio.CancelledError:
            if job.is_overdue and not result.done():
                await asyncio.wait([result])
            raise

    def _handled(self, job: Job, error: Optional[BaseException]) -> None:
        del self._active[job]
        if job.is_overdue:
            error = HandlerTimeoutError("the handler took longer than %g s (timeout_ms)" % self._timeout)
        elif error is not None and isinstance(error, asyncio.CancelledError):
            if not (job.is_cancelled or _are_revoked(job.tasks)):
                error = KielError("a Future or task that the handler awaited was cancelled")
        if job.span is not None:
            self._spans.end(job.span, error)
        if not job.tasks:
            return
        if error is None:
            self._succeeded(job.tasks, clock.now() - job.since)
        else:
            self._ended(job.tasks, error, clock.now() - job.since)

    def of(self, tasks: Iterable[Task]) -> List[Job]:
        """Return the jobs that contain any of these tasks."""
        chosen = set(tasks)
        return [job for job in self._active if not chosen.isdisjoint(job.tasks)]

    def handling(self, tasks: Iterable[Task], has_returned: bool) -> List[asyncio.Future[None]]:
        """Return the Futures of these tasks' jobs that match `has_returned`."""
        return [job.handling for job in self.of(tasks) if job.has_returned == has_returned]

    def cancel(self, tasks: Iterable[Task]) -> List[asyncio.Future[None]]:
        """Cancel these tasks' jobs and return their Futures."""
        return self._cancel(self.of(tasks))

    def cancel_waiting(self, tasks: Iterable[Task]) -> None:
        """Cancel the jobs of these tasks whose handler has not been called yet."""
        waiting = [job for job in self.of(tasks) if not job.is_called]
        self._cancel([job for job in waiting if job.submitted is None or job.submitted.cancel()])

    def _cancel(self, jobs: List[Job]) -> List[asyncio.Future[None]]:
        for job in jobs:
            job.is_cancelled = True
            job.handling.cancel()
            if not job.has_begun:
                # A task that is cancelled before it starts never runs _handle.
                self._handled(job, asyncio.CancelledError())
        return [job.handling for job in jobs]

    async def end(self, tasks: Optional[Iterable[Task]] = None) -> None:
        """Cancel these tasks' jobs, by default all, and wait up to CANCELLED_SECONDS for them."""
        handling = self._cancel(list(self._active)) if tasks is None else self.cancel(tasks)
        if handling:
            await asyncio.wait(handling, timeout=CANCELLED_SECONDS)

    def check_timeouts(self) -> None:
        """Cancel overdue jobs and update ``stuck``."""
        before = clock.now() - self._timeout
        self.stuck = []
        for job in self._active:
            if job.has_returned or not job.is_called:
                continue
            if job.since < before and not job.is_overdue:
                job.is_overdue = True
                job.handling.cancel()
            elif job.since < before - CANCELLED_SECONDS and job.counts:
                self.stuck.append(job)


def _executor_error(reason: str) -> RefusedResultError:
    return RefusedResultError("the executor cannot run the handler (%s); keep it running while process() runs" % reason)


def _are_revoked(tasks: List[Task]) -> bool:
    """Whether all their partitions are being revoked. A shutdown may cancel what their handlers await."""
    return all(task.partition.is_closing or task.partition.is_over for task in tasks)
