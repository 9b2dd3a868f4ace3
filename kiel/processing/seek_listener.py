"""Applies the application's seeks to ``process()``.

A seek stays in ``Assignment.sought`` until the RecordTracker has it. If its partition is revoked or ``process()`` ends
before then, it is committed directly.
"""

from __future__ import annotations

import asyncio
import math
from typing import Collection, Dict, Iterable, List, Optional, Set

from kiel import clock, escaping, futures
from kiel.exc import KielError
from kiel.processing.committer import LAST_SECONDS, Committer
from kiel.processing.context import GroupProcessingContext
from kiel.processing.failure_policy import FailurePolicy
from kiel.processing.handler_calls import HandlerCalls, drain, wait_for_cancelled
from kiel.processing.partition_state import PartitionState, Task
from kiel.processing.rebalance_listener import RebalanceListener
from kiel.processing.record_feeder import RecordFeeder
from kiel.type_aliases import TP

log = escaping.logger(__name__)

# How long a rewind waits for running handlers, one of which may have requested it
DRAIN_SECONDS = 1.0

# How often a rewind checks whether the output of the finished records is committed
POLL_SECONDS = 0.05

_REWOUND = "a seek has rewound their partitions"


class SeekListener:
    """A rewind closes its partition, and begins it again. The runner cancels ``restarts``, the background jobs."""

    def __init__(
        self,
        context: GroupProcessingContext,
        feeder: RecordFeeder,
        rebalancer: RebalanceListener,
        handlers: HandlerCalls,
        failure_policy: FailurePolicy,
        committer: Committer,
    ) -> None:
        self._context = context
        self._group = context.group
        self._assignment = context.group.assignment
        self._tracker = context.tracker
        self._feeder = feeder
        self._rebalancer = rebalancer
        self._handlers = handlers
        self._failure_policy = failure_policy
        self._committer = committer
        self.restarts: Set[asyncio.Future[None]] = set()
        self._ever_sought = set(self._assignment.sought)
        self._replaced: Dict[TP, PartitionState] = {}  # closed partitions whose readers are paused for a seek
        self._next_restart: List[PartitionState] = []

    def sought(self, tp: TP) -> None:
        """The application has moved the partition's reader."""
        self._ever_sought.add(tp)
        self._feeder.discard_taken(tp)
        if not self._tracker.has(tp):
            return
        partition = self._tracker.partition(tp)
        is_running = self._context.is_owned(tp) and not partition.is_closing
        if is_running and self._assignment.sought[tp] >= partition.position:
            self._tracker.seek_forward(tp, self._assignment.sought.pop(tp))
            self._context.start_soon()
            return
        self._replaced[tp] = partition
        self._assignment.assigned_reader(tp).set_paused(self, True)
        if is_running:
            self._restart_soon(partition)

    def started(self, tp: TP, offset: int, timestamp: Optional[int]) -> None:
        """Follow the offset reset that corrects a seek beyond the end. This listens to ``Assignment.on_start``."""
        if tp in self._ever_sought and self._tracker.has(tp) and offset < self._tracker.position(tp):
            self._assignment.sought[tp] = offset
            self.sought(tp)

    def _restart_soon(self, partition: PartitionState) -> None:
        """The seeks of one event-loop iteration share a job."""
        self._tracker.close([partition.tp])
        self._next_restart.append(partition)
        if len(self._next_restart) == 1:
            job = asyncio.ensure_future(self._restart())
            self.restarts.add(job)
            job.add_done_callback(self.restarts.discard)

    async def _restart(self) -> None:
        # An eager task would otherwise run within seek().
        await asyncio.sleep(0)
        partitions = self._next_restart
        self._next_restart = []
        await self._finish_work(partitions)
        for partition in partitions:
            tp = partition.tp
            if self._replaced.get(tp) is not partition or self._group.client.closing:
                continue
            if partition.is_over:
                # It was revoked or lost, or its topic was recreated.
                self._settle(tp)
            elif self._context.is_owned(tp):
                self._rebalancer.drop([tp])
                self._settle(tp)
                self._feeder.begin(tp, self._assignment.sought[tp])
        self._committer.hurry()
        self._context.start_soon()

    async def _finish_work(self, partitions: List[PartitionState]) -> None:
        tps = {each.tp for each in partitions if not each.is_over}
        tasks = self._tracker.close(tps)
        self._handlers.cancel_waiting(tasks)
        await self._drain_handlers(tasks)
        end = clock.now() + LAST_SECONDS
        await wait_for_cancelled(self._handlers.cancel(tasks, _REWOUND))
        await drain(lambda: self._failure_policy.of(tps), lambda: end)
        # Dropping a partition aborts its uncommitted output, also that of records before the new position.
        while self._context.is_transactional and any(map(self._tracker.has_changed, partitions)):
            self._committer.hurry()
            await asyncio.sleep(POLL_SECONDS)

    async def _drain_handlers(self, tasks: List[Task]) -> None:
        def handling(some: Iterable[Task]) -> List[asyncio.Future[None]]:
            return [job.handling for job in self._handlers.of(some)]

        start = clock.now()
        await drain(lambda: handling(tasks), lambda: start + DRAIN_SECONDS)
        # A handler that seeks past its own record would seek again after each cancellation.
        earlier = [task for task in tasks if task.offset < self._assignment.sought.get(task.tp, 0)]
        await drain(lambda: handling(earlier), lambda: start + self._context.consumer.rebalance_drain_ms / 1000.0)
        # A handler that has paused its partition must get to resume it.
        fetcher = self._assignment.fetcher
        await drain(lambda: handling(task for task in tasks if task.tp in fetcher.paused), lambda: math.inf)

    def _settle(self, tp: TP) -> None:
        """Resume the reader of a dropped partition. A rewind also redelivers the unfinished records before it."""
        partition = self._replaced.pop(tp)
        reader = self._assignment.reader(tp)
        if reader is None or self not in reader.paused_by:
            return
        reader.set_paused(self, False)
        self._assignment.fetcher.wake()
        sought = self._assignment.sought
        if tp not in sought or sought[tp] > partition.position:
            return
        first = partition.confirmed_offset if self._context.is_transactional else partition.offset
        sought[tp] = min(sought[tp], reader.progress.rewind_offset(first))
        if reader.position != sought[tp] and not self._group.client.closing:
            self._assignment.rewind(tp, sought[tp])

    def take_back_uncommitted(self) -> None:
        """``process()`` is ending. Take over the seeks whose first commit the tracker has not confirmed."""
        for tp in list(self._ever_sought):
            is_tracked = self._tracker.has(tp) and tp in self._group.ownership.tps
            if is_tracked and self._tracker.partition(tp).committed is None:
                self._assignment.sought.setdefault(tp, self._tracker.partition(tp).offset)
                self.sought(tp)

    async def close(self) -> None:
        """Commit the remaining seeks, and resume their readers."""
        await self.commit({*self._replaced, *self._assignment.sought})

    async def commit(self, tps: Collection[TP]) -> None:
        """Commit the remaining seeks of these partitions, which are no longer tracked."""
        for tp in self._replaced.keys() & tps:
            self._settle(tp)
        sought = self._assignment.sought
        offsets = self._group.offsets
        # The application may seek again during a commit.
        while sought.keys() & tps:
            pending = {tp: sought[tp] for tp in sought.keys() & tps}
            try:
                await futures.shielded(offsets.commit(pending, offsets.default_metadata, LAST_SECONDS))
            except KielError as error:
                text = "group %s: the seek to %r was not committed, so the next owner will not apply it: %s"
                log.warning(text, self._group.name, pending, error)
                return
            for tp, _ in pending.items() & sought.items():
                del sought[tp]
