"""Runs ``process()`` for a share group: locks and acknowledgements replace positions and offset commits."""

import asyncio
import contextlib
import math
import sys
from collections.abc import Callable, Collection, Coroutine
from typing import Any

from kiel.exc import KielError
from kiel.handlers.failures import events
from kiel.handlers.process.base_runner import BaseRunner
from kiel.handlers.process.context import ProcessingContext
from kiel.handlers.process.handler_calls import CHECK_SECONDS, drain
from kiel.handlers.process.record_feeder import is_final
from kiel.handlers.tracker.circuit_breaker import MAX_PROBE_SECONDS
from kiel.handlers.tracker.partition_state import EXHAUSTED, PartitionState, Task
from kiel.runtime import clock, escaping, futures
from kiel.share.delivery_limit import WINDOW_CONFIG
from kiel.share.fetcher import ShareFetcher
from kiel.share.lock_tracker import ACCEPT, RELEASE, Acquisition
from kiel.share.record_decoder import RecordSlice
from kiel.share.record_tracker import ISOLATED_DELIVERIES, ShareRecordTracker
from kiel.share.window_monitor import ShareWindowMonitor
from kiel.type_aliases import TP
lazy from kiel.share.member import ShareMember

log = escaping.logger(__name__)

# With a rate limit, the member acquires the records that it may start within this time.
RATE_WINDOW_SECONDS = 0.1

# With this many records in retry backoff, or this many bytes, the member acquires only probes. The number is Kafka's
# default for share.partition.max.record.locks.
MAX_RETRYING_RECORDS = 2000
MAX_RETRYING_BYTES = 64 * 2**20


class ShareGroupRunner(BaseRunner):
    """The fetcher's Receiver while ``process()`` runs."""

    _tracker: ShareRecordTracker

    def __init__(
        self, context: ProcessingContext, handler: Callable[..., Any], fetcher: ShareFetcher, member: ShareMember
    ) -> None:
        super().__init__(context, handler)
        self._tracker.on_abandon = self._abandon
        self._fetcher = fetcher
        self._member = member
        self._windows = ShareWindowMonitor(context, fetcher, self.demand)
        self._draining: set[TP] = set()  # the partitions of unsubscribed topics whose handlers are still running
        self._abandoning: set[asyncio.Future[None]] = set()  # the dead-letter writes of last deliveries
        # The highest in the latest fetch. At first it is unknown: a poison pill may have crashed the previous process.
        self._delivery_count = sys.maxsize
        self._finished: asyncio.Future[None] = context.loop.create_future()
        self._drain_until = -math.inf
        self._next_probe = self._drain_until
        self._abandon_until = math.inf

    def held(self) -> set[TP]:
        return self._tracker.held() | self._draining

    def release_topics(self, topics: set[str]) -> None:
        """Start no more records of these unsubscribed topics, and release those that are not running."""
        tps = [tp for tp in self._tracker.sources() if tp[0] in topics]
        self._draining.update(tps)
        self._handlers.cancel_waiting(self._tracker.close(tps))
        for topic in topics:
            self._context.forget(topic)
        self._context.start_soon()

    def _finish_failed(self, task: Task, is_stored: bool) -> None:
        self._tracker.done(task, is_stored)

    def _drop_drained(self) -> None:
        tracker = self._tracker
        tasks = [task for task in tracker.unfinished() if task.tp in self._draining]
        running = {task for job in self._handlers.of(tasks) for task in job.tasks}
        tracker.abandon([task for task in tasks if task.state != EXHAUSTED and task not in running])
        busy = {task.tp for task in tracker.unfinished()} & self._draining
        tracker.drop([tp for tp in self._draining - busy if tracker.has(tp)])
        self._draining = busy

    def demand(self) -> int:
        """Acquire only for free handlers."""
        tracker = self._tracker
        rate = self._options.rate
        limit = self._fetcher.client.max_records
        if self._context.is_halted or self._context.stopped.done() or tracker.is_isolating:
            return 0
        active = len(tracker) - tracker.retrying - sum(len(tracker.partition(tp).ready) for tp in self.held())
        if rate is not None:
            limit = min(limit, math.ceil(rate * RATE_WINDOW_SECONDS) - (active - tracker.running))
        if self._is_probing():
            limit = min(limit, int(clock.now() >= self._next_probe))
        if self._is_among_last(ISOLATED_DELIVERIES) and not self._fetcher.is_drained:
            # More such records are likely to follow, and they run one at a time.
            limit = min(limit, 1)
        # While records are suspected, a batch handler gets them singly.
        return min(limit, (self._options.concurrency if tracker.suspects_records else self._options.slots) - active)

    def _intake_limit(self, partition: PartitionState, now: float) -> str | None:
        if self._tracker.is_isolating:
            return "a record on its last deliveries is waiting to run alone"
        if max(partition.tasks) - min(partition.tasks) + 1 >= self._fetcher.limit.window:
            return "the partition's delivery window is full; raise " + WINDOW_CONFIG
        return None

    def health(self) -> dict[str, Any]:
        status = super().health()
        for topic, partitions in status["partitions"].items():
            for number, each in partitions.items():
                each["is_window_full"] = self._windows.is_full((topic, number))
        return status

    def _is_probing(self) -> bool:
        """Whether to acquire one record per backoff.

        Only a new record's success tells bad records from an outage, so an open circuit breaker is not enough reason.
        But restarts during an outage must not bring the whole backlog to its isolated deliveries.
        """
        tracker = self._tracker
        if tracker.retrying >= MAX_RETRYING_RECORDS or (tracker.retrying and tracker.size >= MAX_RETRYING_BYTES):
            return True
        return tracker.breaker.is_open and self._is_among_last(ISOLATED_DELIVERIES + 1)

    def _is_among_last(self, deliveries: int) -> bool:
        return self._fetcher.limit.is_among_last(deliveries, self._delivery_count)

    def receive(self, slices: list[RecordSlice]) -> None:
        now = clock.now()
        for each in filter(None, slices):
            self._tracker.add_slice(each, now)
            self._fetcher.consumed[each.acquisition.tp[:2]]["records"] += len(each)
        if slices:
            self._next_probe = now + min(MAX_PROBE_SECONDS, self._options.backoff(1))
            self._delivery_count = max(each.acquisition.delivery_count for each in slices)
        self._context.start_soon()

    def _start(self) -> None:
        if self._context.stopped.done():
            return
        error = self._fetcher.take_error()
        if error is not None and (is_final(error) or getattr(error, "name", "") == "GROUP_MAX_SIZE_REACHED"):
            return self._context.stop(error)
        if error is not None:
            self._context.errors.retrying("consuming", error)
        if self._draining:
            self._drop_drained()
        self._tracker.stuck = {task for job in self._handlers.stuck for task in job.tasks}
        super()._start()
        self._fetcher.wake()

    async def _keep_polling(self) -> None:
        """Rejoin after an error, and reconsider the demand, which also depends on time."""
        while True:
            self._member.poll_started()
            self._context.start_soon()
            await asyncio.sleep(CHECK_SECONDS)

    async def run(self) -> None:
        work = self._handlers.enforce_timeouts, self._keep_polling, self._windows.run
        jobs: list[asyncio.Future[None]] = [asyncio.create_task(each(), eager_start=False) for each in work]
        try:
            await self._until_stopped(jobs)
            await self._finish_handlers()
        finally:
            self._halt(jobs)
            async with contextlib.AsyncExitStack() as cleanup:
                # These run in reverse order, even if process() is cancelled meanwhile.
                cleanup.push_async_callback(self._reporter.close)
                cleanup.callback(futures.resolve, self._finished, None)
                cleanup.callback(lambda: self._tracker.drop(self._tracker.sources()))
                cleanup.callback(self._release_unfinished)
                await _despite_cancellation(self._end_deliveries())
                await asyncio.gather(*jobs, *self._cancel_failure_handling(), return_exceptions=True)

    def drain(self, handler_deadline: float, deadline: float) -> asyncio.Future[None]:
        """Start no more handlers, give the running ones until `handler_deadline`, and finish by `deadline`."""
        self._drain_until = handler_deadline
        self._abandon_until = min(self._abandon_until, deadline)
        futures.resolve(self._context.stopped, None)
        return self._finished

    def drain_seconds_left(self) -> float:
        return self._drain_until - clock.now() if self._context.stopped.done() else math.inf

    async def _finish_handlers(self) -> None:
        tps = self._tracker.sources()
        tasks = self._tracker.close(tps)
        self._handlers.cancel_waiting(tasks)

        def remaining() -> list[asyncio.Future[None]]:
            # Other workers can take the records that wait here, without waiting for the long jobs.
            running = {task for job in self._handlers.of(tasks) for task in job.tasks}
            self._abandon_unfinished(running)
            return self._handlers.handling(tasks, has_returned=False) + self._failure_policy.of(tps)

        await drain(remaining, lambda: self._drain_until)
        self._handlers.warn_of_cancellation(tasks, "close() could not wait for them; raise its timeout_ms")

    # -- records that will not run again

    def _abandon(self, task: Task, lock: Acquisition) -> None:
        """Release the record. Dead-letter it instead if the broker would drop it."""
        is_last = self._fetcher.limit.is_last(lock.delivery_count)
        if self._context.dead_letters is None or not is_last or clock.now() >= self._abandon_until:
            return lock.acknowledge(RELEASE, task.offset, task.offset)

        def ended(job: asyncio.Future[None]) -> None:
            self._abandoning.discard(job)
            # This does nothing if the record has been accepted.
            lock.acknowledge(RELEASE, task.offset, task.offset)

        job = asyncio.create_task(self._dead_letter(task, lock), eager_start=False)
        self._abandoning.add(job)
        job.add_done_callback(ended)

    async def _dead_letter(self, task: Task, lock: Acquisition) -> None:
        text = "process() could not finish the record's last delivery (%d)" % lock.delivery_count
        error = KielError(text if task.error is None else "%s; its last failure was %s" % (text, task.error))
        try:
            await self._failure_policy.dead_letter(task, error)
        except KielError as failure:
            text = "share group %s: %s could not be sent to the dead-letter topic: %s"
            log.warning(text, self._context.group_name, events.origin(task), events.describe(failure))
        else:
            lock.acknowledge(ACCEPT, task.offset, task.offset)

    async def _end_deliveries(self) -> None:
        """Cancel the handlers, and dead-letter the last deliveries, including those that are still being fetched."""
        await self._handlers.end()
        deadline = clock.now() + self._context.consumer.api_timeout_ms / 1000.0
        self._abandon_until = min(self._abandon_until, deadline)
        if self._context.dead_letters is not None:
            self._abandon_unfinished()
            await self._fetcher.finish_acquiring(self._abandon_until)
        await drain(self._abandon_unfinished, lambda: self._abandon_until)

    def _abandon_unfinished(self, running: Collection[Task] = ()) -> list[asyncio.Future[None]]:
        """Return the jobs that are saving last deliveries. The failure policy already has the exhausted records."""
        tracker = self._tracker
        tracker.abandon([task for task in tracker.unfinished() if task.state != EXHAUSTED and task not in running])
        tps = {task.tp for task in tracker.unfinished() if tracker.is_last_delivery(task)}
        return [*self._abandoning, *self._failure_policy.of(tps)]

    def _cancel_failure_handling(self) -> list[asyncio.Future[None]]:
        self._abandon_until = -math.inf
        for job in self._abandoning:
            job.cancel()
        return [*self._abandoning, *self._failure_policy.cancel()]

    def _release_unfinished(self) -> None:
        self._cancel_failure_handling()
        self._tracker.abandon(self._tracker.unfinished())


async def _despite_cancellation(work: Coroutine[Any, Any, None]) -> None:
    """Await `work`, which has its own deadline. A cancellation meanwhile is raised afterwards."""
    # The handlers must be ended in this event-loop iteration, or a cancellation of all tasks counts as their failure.
    task = asyncio.create_task(work, eager_start=True)
    cancellation = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancellation = error
    task.result()
    if cancellation is not None:
        raise cancellation
