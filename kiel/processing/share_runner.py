"""Runs ``process()`` for a share group: locks and acknowledgements replace positions and offset commits."""
from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from typing import Any, Callable, Dict, List, Optional, Set

from kiel import clock, futures
from kiel.consuming.deserializer_holds import Holds
from kiel.consuming.deserializing import RecordDeserializer
from kiel.processing.base_runner import CHECK_SECONDS, BaseRunner, new_schedule
from kiel.processing.circuit_breaker import MAX_PROBE_SECONDS
from kiel.processing.dead_letters import DeadLetters
from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.options import DEAD_LETTER, Options
from kiel.processing.partition import DONE, RUNNING, TP, PartitionHold, Task
from kiel.processing.record_feeder import FINAL
from kiel.processing.retry_topics import RetryTopics
from kiel.share.fetcher import ShareFetcher
from kiel.share.lock_tracker import ACCEPT, REJECT, RELEASE, Acquisition
from kiel.share.record_decoder import RecordSlice

log = logging.getLogger(__name__)

# With a rate limit, the member acquires the records that it may start within this time.
RATE_WINDOW_SECONDS = 0.1


class ShareOffsetTracker(OffsetTracker):
    """Schedules acquired records, and acknowledges each when it is finished. Its length is their number."""

    def __init__(self, options: Options) -> None:
        self.slots = options.concurrency * (options.batch_size or 1)
        super().__init__(self.slots, options.max_attempts, new_schedule(options))
        self._on_failure = ACCEPT if options.on_failure == DEAD_LETTER else REJECT
        self._locks: Dict[Task, Acquisition] = {}
        self._holding: Set[TP] = set()

    def __len__(self) -> int:
        return len(self._locks)

    @property
    def retrying(self) -> int:
        return len(self._schedule)

    def held(self) -> Set[TP]:
        """Return the partitions that are held for a deserializer outage."""
        holds = [self.partition(tp).hold for tp in self._holding if self.has(tp)]
        self._holding = {each.task.tp for each in holds if each is not None and each.status.attempts}
        return set(self._holding)

    def hold(self, hold: PartitionHold, tasks: List[Task], due: float) -> None:
        super().hold(hold, tasks, due)
        self._holding.add(hold.task.tp)

    def add_slice(self, acquired: RecordSlice, now: float) -> None:
        tp, records = acquired.acquisition.tp[:2], list(acquired.records())
        tasks: Dict[int, Task] = self.partition(tp).tasks if self.has(tp) else {}
        if any(each.offset in tasks and tasks[each.offset].record[:-1] != each[:-1] for each in records):
            # The topic was recreated or truncated, and its offsets now belong to other records.
            for task in tasks.values():
                self._locks.pop(task).acknowledge(RELEASE, task.offset, task.offset)
            self.drop([tp])
        if not self.has(tp):
            self.begin(tp, 0, "", 0)
            self.partition(tp).is_held = False  # There is no first commit to wait for.
            tasks = self.partition(tp).tasks
        for record in records:
            # A record that returns after a lost lock continues under the new one, instead of running twice.
            if record.offset not in tasks:
                self.add(tp, record.offset, None, record, 1, now)
            self._locks[tasks[record.offset]] = acquired.acquisition

    def take(self, now: float) -> List[Task]:
        """Return the Tasks to start. A record whose lock is lost belongs to its next delivery, and is dropped."""
        started: List[Task] = []
        while True:
            taken = super().take(now)
            lost = [task for task in taken if self._locks[task].is_lost]
            started += [task for task in taken if not self._locks[task].is_lost]
            if not lost:
                return started
            for task in lost:
                self._free(task)
                task.state = DONE
                del self._locks[task]
                super().done(task)

    def done(self, task: Task) -> None:
        if not task.partition.is_over:
            kind = ACCEPT if task.state == RUNNING else self._on_failure
            self._locks.pop(task).acknowledge(kind, task.offset, task.offset)
            super().done(task)


class ShareRunner(BaseRunner):
    """The fetcher's Receiver while ``process()`` runs."""

    _tracker: ShareOffsetTracker

    def __init__(
        self, fetcher: ShareFetcher, member: Any, holds: Holds, handler: Callable[..., Any], options: Options,
        dead_letters: Optional[DeadLetters], retries: RetryTopics,
    ) -> None:  # fmt: skip
        consumer = fetcher.client
        deserializer = RecordDeserializer(consumer.deserializer, consumer.key_deserializer)
        tracker = ShareOffsetTracker(options)
        super().__init__(consumer, tracker, deserializer, holds, handler, options, dead_letters, retries)
        self._fetcher, self._member = fetcher, member
        self._finished: asyncio.Future[None] = self._loop.create_future()
        self._drain_until = self._next_probe = -math.inf

    def held(self) -> Set[TP]:
        return self._tracker.held()

    def demand(self) -> int:
        """Acquire only for free handlers. While records keep failing, acquire one at a time as a probe."""
        if self._is_over or self._stopped.done():
            return 0
        tracker, rate, limit = self._tracker, self._options.rate, int(self._consumer.max_records)
        active = len(tracker) - tracker.retrying - sum(len(tracker.partition(tp).ready) for tp in self.held())
        if rate is not None:
            limit = min(limit, math.ceil(rate * RATE_WINDOW_SECONDS) - (active - tracker.running))
        if tracker.breaker.is_open or tracker.retrying >= max(tracker.slots, self._consumer.max_records):
            limit = min(limit, int(clock.now() >= self._next_probe))
        return min(limit, tracker.slots - active)

    def receive(self, slices: List[RecordSlice]) -> None:
        now = clock.now()
        for each in filter(None, slices):
            self._tracker.add_slice(each, now)
            self._fetcher.consumed[each.acquisition.tp[:2]]["records"] += len(each)
        if slices:
            self._next_probe = now + min(MAX_PROBE_SECONDS, self._options.backoff(1))
        self._start_soon()

    def _start(self) -> None:
        if self._stopped.done():
            return
        error = self._fetcher.take_error()
        if error is not None and (isinstance(error, FINAL) or getattr(error, "name", "") == "GROUP_MAX_SIZE_REACHED"):
            return self._stop(error)
        if error is not None:
            log.warning("share group %s: consuming failed; retrying: %s", self._group_name, error)
        super()._start()
        self._fetcher.wake()

    async def _keep_polling(self) -> None:
        """Rejoin after an error, and reconsider the demand, which also depends on time."""
        while True:
            self._member.poll_started()
            self._start_soon()
            await asyncio.sleep(CHECK_SECONDS)

    async def run(self) -> None:
        work = self._enforce_timeouts, self._keep_polling
        jobs: List[asyncio.Future[None]] = [asyncio.ensure_future(each()) for each in work]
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
                cleanup.callback(self._failure_policy.cancel)
                await self._handlers.end()
                await asyncio.gather(*jobs, *self._failure_policy.cancel(), return_exceptions=True)

    def drain(self, deadline: float) -> asyncio.Future[None]:
        """Start no more handlers, and give the running ones until `deadline`."""
        self._drain_until = deadline
        futures.resolve(self._stopped, None)
        return self._finished

    async def _finish_handlers(self) -> None:
        tps = self._tracker.sources()
        tasks = self._tracker.close(tps)
        self._handlers.cancel_waiting(tasks)
        while clock.now() < self._drain_until:
            jobs = self._handlers.handling(tasks, has_returned=False) + self._failure_policy.of(tps)
            if not jobs:
                return
            await asyncio.wait(jobs, timeout=self._drain_until - clock.now())
