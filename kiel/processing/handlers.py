"""The handlers that are at work: begun, ended where they take too long, and told of when they are over."""
from __future__ import annotations

import asyncio
from functools import partial
from types import CoroutineType
from typing import Any, Awaitable, Callable, Dict, Iterable, List, Optional

from kiel import clock
from kiel.exc import DeserializationError, HandlerTimeoutError, KielError
from kiel.processing.callback_results import is_work, resolve
from kiel.processing.deserialization import Deserialization
from kiel.processing.messages import NotSentError, are_any
from kiel.processing.partition import Task
from kiel.processing.spans import Spans

# One that was cancelled has so long to end before it is gone on without it.
CANCELLED_SECONDS = 1.0


class Job:
    """A handler at work on some records; ``is_overdue``: it takes too long. ``is_cancelled``: so that it ends.
    ``has_answered``: what it has given is being sent. ``span`` is what Spans have begun for it.
    ``has_records``: deserialization has finished, and the timeout runs from ``since``.
    """

    __slots__ = (
        "tasks", "handling", "since", "has_begun", "has_records", "has_returned", "is_overdue", "is_cancelled", "span",
    )  # fmt: skip

    def __init__(self, tasks: List[Task]) -> None:
        self.tasks, self.since = tasks, clock.now()
        self.has_begun = self.has_records = self.has_returned = self.is_overdue = self.is_cancelled = False
        self.handling: asyncio.Future[None]
        self.span: Any = None

    @property
    def counts(self) -> bool:
        """Whether anything is to come of it: its partitions may have gone."""
        return any(not task.partition.is_over for task in self.tasks)


class Handlers:
    """``stuck`` are the Jobs that were cancelled since they take too long, and go on.

    :param handler: the application's, a function of a Record, or of a list of them
    :param takes_lists: which of them
    :param deserialization: provides the Records that it gets
    :param timeout: how many seconds one may take
    :param spans: in which they are at work
    :param send: None, or has what a handler gives sent
    :param ended: called with Tasks, the error that their handler has ended with, and how many seconds it took: None if
        all went well, CancelledError if it was ended here
    """

    def __init__(
        self, handler: Callable[..., Any], takes_batches: bool, deserialization: Deserialization, timeout: float,
        spans: Spans, ended: Callable[[List[Task], Optional[BaseException], float], None],
        send: Optional[Callable[[List[Task], Any], Awaitable[None]]] = None,
    ) -> None:  # fmt: skip
        self._handler, self._takes_batches, self._deserialization = handler, takes_batches, deserialization
        self._timeout, self._spans, self._ended, self._send = timeout, spans, ended, send
        self._loop = asyncio.get_running_loop()
        self._active: Dict[Job, None] = {}
        self.stuck: List[Job] = []

    def __len__(self) -> int:
        """How many are at work on what this member has."""
        return sum(job.counts for job in self._active)

    def start(self, tasks: List[Task]) -> None:
        """Have the tasks' records handled."""
        job = Job(tasks)
        self._active[job] = None
        job.handling = self._loop.create_task(self._handle(job), name="handler")

    async def _handle(self, job: Job) -> None:
        job.has_begun, error = True, None
        try:
            records = await self._deserialization.records(job.tasks, self._reject)
            job.has_records, job.since = True, clock.now()
            if records:
                if self._spans.are_wanted:
                    job.span = await self._spans.begin([task.record for task in job.tasks])
                result = self._handler(records if self._takes_batches else records[0])
                if type(result) is CoroutineType:
                    # The usual case avoids the cost of resolve().
                    result = await result
                    is_final = result is None or not is_work(result)
                else:
                    is_final = result is None
                if not is_final:
                    result = await resolve("the handler", result, partial(self._await_uncancellable, job))
                if result is not None and not job.is_overdue:
                    await self._send_result(job, result)
        except (GeneratorExit, KeyboardInterrupt, SystemExit) as end:
            if job.span is not None:
                self._spans.end(job.span, end)
            raise
        except BaseException as raised:  # the handler is the application's
            error = raised
        if isinstance(error, asyncio.CancelledError) and not (job.is_cancelled or job.is_overdue):
            # It may be that the program ends, and all tasks are cancelled: `end` says so in this round of the loop.
            self._loop.call_soon(self._handled, job, error)
        else:
            # (A callback of the asyncio task would have the next record of its key wait for one more round.)
            self._handled(job, error)

    async def _send_result(self, job: Job, result: Any) -> None:
        """Have that sent which a handler has given. (However long that takes, the handler has ended.)"""
        if self._send is not None:
            job.has_returned = True
            await self._send(job.tasks, result)
        elif are_any(result):
            raise NotSentError("the handler returned a Message; to produce it, process() needs a transactional_id")

    def _reject(self, task: Task, error: DeserializationError) -> None:
        """The record's value is undecodable, so no handler runs."""
        self._spans.unreadable(task.record, error)
        self._ended([task], error, 0.0)

    async def _await_uncancellable(self, job: Job, result: asyncio.Future[Any]) -> Any:
        """Nothing ends a gen.coroutine before its time: if it takes too long, its key and its place wait for it."""
        try:
            return await asyncio.shield(result)
        except asyncio.CancelledError:
            if job.is_overdue and not result.done():
                await asyncio.wait([result])
            raise

    def _handled(self, job: Job, error: Optional[BaseException]) -> None:
        del self._active[job]
        if job.is_overdue:
            error = HandlerTimeoutError("the handler took longer than %g s (timeout_ms)" % self._timeout)
        elif isinstance(error, asyncio.CancelledError) and not (job.is_cancelled or _are_revoked(job.tasks)):
            error = KielError("a Future or task that the handler awaited was cancelled")
        if job.span is not None:
            self._spans.end(job.span, error)
        if job.tasks:
            self._ended(job.tasks, error, clock.now() - job.since)

    def of(self, tasks: Iterable[Task]) -> List[Job]:
        """Those that have any of these."""
        chosen = set(tasks)
        return [job for job in self._active if not chosen.isdisjoint(job.tasks)]

    def handling(self, tasks: Iterable[Task], has_returned: bool) -> List[asyncio.Future[None]]:
        """What ends with those that have any of these, of those whose answer is being sent, or of the others."""
        return [job.handling for job in self.of(tasks) if job.has_returned == has_returned]

    def cancel(self, tasks: Iterable[Task]) -> List[asyncio.Future[None]]:
        """Cancel those that have any of these, and give what ends with them: that is soon."""
        return self._cancel(self.of(tasks))

    def cancel_deserializing(self, tasks: Iterable[Task]) -> None:
        """Cancel the jobs of these tasks whose handler has not been called yet."""
        self._cancel([job for job in self.of(tasks) if not job.has_records])

    def _cancel(self, jobs: List[Job]) -> List[asyncio.Future[None]]:
        for job in jobs:
            job.is_cancelled = True
            job.handling.cancel()
            if not job.has_begun:
                # (It never will.)
                self._handled(job, asyncio.CancelledError())
        return [job.handling for job in jobs]

    async def end(self, tasks: Optional[Iterable[Task]] = None) -> None:
        """Cancel those of some tasks, by default all, and wait until they have ended, but not for long."""
        handling = self._cancel(list(self._active)) if tasks is None else self.cancel(tasks)
        if handling:
            await asyncio.wait(handling, timeout=CANCELLED_SECONDS)

    def check_timeouts(self) -> None:
        """Cancel those that take too long, and see which are ``stuck``."""
        before = clock.now() - self._timeout
        self.stuck = []
        for job in self._active:
            if job.has_returned or not job.has_records:
                continue
            if job.since < before and not job.is_overdue:
                job.is_overdue = True
                job.handling.cancel()
            elif job.since < before - CANCELLED_SECONDS and job.counts:
                self.stuck.append(job)


def _are_revoked(tasks: List[Task]) -> bool:
    """A shutdown may cancel what handlers wait for."""
    return all(task.partition.is_closing or task.partition.is_over for task in tasks)
