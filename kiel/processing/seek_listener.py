"""Applies the application's seeks to ``process()``.

A seek stays in ``Assignment.sought`` until the RecordTracker has it. If its partition is revoked or ``process()`` ends
before then, it is committed directly.
"""

from __future__ import annotations

import asyncio
import math
from typing import Collection, Dict, Iterable, List, Optional, Set

from kiel import clock, escaping
from kiel.exc import KielError
from kiel.processing import commit_metadata
from kiel.processing.commit_metadata import CommitMetadata
from kiel.processing.committer import LAST_SECONDS, Committer
from kiel.processing.context import GroupProcessingContext
from kiel.processing.failure_policy import FailurePolicy
from kiel.processing.handler_calls import HandlerCalls, drain, wait_for_cancelled
from kiel.processing.partition_state import NO_LIMIT, PartitionState, Task
from kiel.processing.rebalance_listener import RebalanceListener
from kiel.processing.record_feeder import RecordFeeder
from kiel.type_aliases import TP

log = escaping.logger(__name__)

# A rewind waits at least this long for running handlers, one of which may have requested it
DRAIN_SECONDS = 0.5

# How often a rewind checks whether earlier records are finished, and their output is committed
POLL_SECONDS = 0.05

_REWOUND = "a seek has rewound their partitions"
_NOT_COMMITTED = "group %s: the seek to %r was not committed, so the next owner will not apply it: %s"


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
        self._replaced: Dict[TP, PartitionState] = {}  # the partitions whose readers are paused for a seek
        self._sought_at: Dict[TP, float] = {}  # the time of their latest seek
        self._dropped: Dict[TP, PartitionState] = {}  # the last state of partitions that are still assigned

    def sought(self, tp: TP, is_by_handler: bool = False) -> None:
        """The application has moved the partition's reader."""
        self._ever_sought.add(tp)
        self._feeder.discard_taken(tp)
        if not self._tracker.has(tp):
            return
        partition = self._tracker.partition(tp)
        is_restarting = self._replaced.get(tp) is partition
        is_running = self._context.is_owned(tp) and not (partition.is_closing or is_restarting)
        target = self._assignment.sought[tp]
        if is_running and target >= partition.received_end:
            self._skip_unread(partition)
            return
        self._replaced[tp] = partition
        self._sought_at[tp] = clock.now()
        self._assignment.assigned_reader(tp).set_paused(self, True)
        if target <= partition.offset:
            self._tracker.close([tp])
        if is_running and not self._context.is_halted:
            job = self._context.loop.create_task(self._restart(partition, is_by_handler))
            self.restarts.add(job)
            job.add_done_callback(self.restarts.discard)

    def _skip_unread(self, partition: PartitionState) -> None:
        tp = partition.tp
        target = self._assignment.sought.pop(tp)
        self._tracker.seek_forward(tp, target)
        if partition.position < target:
            self._move_reader(tp, self._tracker.position(tp), target)
        self._context.start_soon()

    def is_rereading(self, tp: TP, offset: int) -> bool:
        """Whether this offset is read only for the unfinished records before the last seek's target."""
        if not self._tracker.has(tp):
            return False
        partition = self._tracker.partition(tp)
        return partition.position <= offset < partition.seek_target

    def started(self, tp: TP, offset: int, timestamp: Optional[int]) -> None:
        """Follow the offset reset that corrects an invalid seek. This listens to ``Assignment.on_start``."""
        if tp not in self._ever_sought or not self._tracker.has(tp):
            return
        partition = self._tracker.partition(tp)
        log_start = self._assignment.assigned_reader(tp).leader.log_start
        deleted = [record for record in partition.unbuffered if partition.position <= record.offset < log_start]
        self._feeder.restore(tp, deleted)
        position = self._tracker.position(tp)
        if position < offset <= partition.seek_target:
            # Only records before the target were deleted, so the seek stands.
            self._tracker.passed(tp, offset)
        elif offset < position or partition.owes_before(offset):
            # Rereading a deleted record would cause another reset, which would skip the retained ones.
            self._tracker.passed(tp, min(offset, log_start))
            self._assignment.sought[tp] = offset
            self.sought(tp)

    async def _restart(self, partition: PartitionState, is_by_handler: bool) -> None:
        tp = partition.tp
        # A program may seek to the beginning only to read position(), and then return.
        await asyncio.sleep(POLL_SECONDS)
        while is_by_handler and self._awaits_earlier_records(partition):
            await asyncio.sleep(POLL_SECONDS)
        if self._is_withdrawn(partition):
            self._resume(tp)
            self._tracker.undo_close(tp)
            self._skip_unread(partition)
            return
        if not partition.is_over:
            await self._finish_work(partition, is_by_handler)
        if self._replaced.get(tp) is not partition or self._group.client.closing:
            return
        if partition.is_over:
            # It was revoked or lost, or its topic was recreated.
            self._resume(tp)
        elif self._context.is_owned(tp):
            self._begin_again(partition)
        self._committer.hurry()
        self._context.start_soon()

    def _is_withdrawn(self, partition: PartitionState) -> bool:
        """Whether a later seek has made the rewind unnecessary."""
        if partition.is_over or self._group.client.closing or not self._context.is_owned(partition.tp):
            return False
        return self._assignment.sought[partition.tp] >= partition.received_end

    def _awaits_earlier_records(self, partition: PartitionState) -> bool:
        """The buffered records before the target run first, because each of their handlers may repeat the seek."""
        if partition.is_closing or clock.now() > self._sought_at.get(partition.tp, -math.inf) + DRAIN_SECONDS:
            return False
        return partition.offset < self._assignment.sought.get(partition.tp, 0) < partition.received_end

    async def _finish_work(self, partition: PartitionState, is_by_handler: bool) -> None:
        tps = {partition.tp}
        tasks = self._tracker.close(tps)
        self._handlers.cancel_waiting(tasks)
        await self._drain_handlers(tasks, is_by_handler)
        end = clock.now() + LAST_SECONDS
        await wait_for_cancelled(self._handlers.cancel(tasks, _REWOUND))
        await drain(lambda: self._failure_policy.of(tps), lambda: end)
        # Dropping a partition aborts its uncommitted output, also that of records before the new position.
        while self._context.is_transactional and self._tracker.has_changed(partition):
            self._committer.hurry()
            await asyncio.sleep(POLL_SECONDS)

    async def _drain_handlers(self, tasks: List[Task], is_by_handler: bool) -> None:
        def handling(some: Iterable[Task]) -> List[asyncio.Future[None]]:
            return [job.handling for job in self._handlers.of(some)]

        start = clock.now()
        # A pending fetch can delay any seek by half of max_wait_time.
        seconds = max(DRAIN_SECONDS, self._context.consumer.max_wait_time / 2000.0)
        await drain(lambda: handling(tasks), lambda: start + seconds)
        # A handler that seeks past its own record would seek again after each cancellation.
        earlier = [task for task in tasks if is_by_handler and task.offset < self._assignment.sought.get(task.tp, 0)]
        await drain(lambda: handling(earlier), lambda: start + self._context.consumer.rebalance_drain_ms / 1000.0)
        # A handler that has paused its partition must get to resume it.
        fetcher = self._assignment.fetcher
        await drain(lambda: handling(task for task in tasks if task.tp in fetcher.paused), lambda: math.inf)

    def _resume(self, tp: TP) -> None:
        self._replaced.pop(tp, None)
        self._sought_at.pop(tp, None)
        reader = self._assignment.reader(tp)
        if reader is not None and self in reader.paused_by:
            reader.set_paused(self, False)
            self._assignment.fetcher.wake()

    def _begin_again(self, partition: PartitionState) -> None:
        """Track the partition from the seek's target. Earlier unfinished records stay buffered, or are reread."""
        tp = partition.tp
        target = self._assignment.sought.pop(tp)
        progress = partition.after_seek(partition.metadata(), target)
        self._rebalancer.drop([tp])
        self._feeder.begin(tp, progress.offset)
        replacement = self._tracker.partition(tp)
        replacement.skip(progress.done)
        replacement.seek_target = target
        replacement.owed = partition.unfinished_ranges()
        if partition.overflow is None:
            buffered = [task.record for task in partition.tasks.values()]
            self._feeder.restore(tp, [record for record in buffered if record.offset < target])
            replacement.unbuffered = [record for record in buffered if record.offset >= target]
            replacement.unbuffered += [record for record in partition.unbuffered if record.offset >= partition.position]
            if replacement.position < min(target, partition.position):
                self._tracker.passed(tp, min(target, partition.position), is_done=True)
        self._resume(tp)
        self._move_reader(tp, self._tracker.position(tp), target)

    def _move_reader(self, tp: TP, offset: int, target: int) -> None:
        reader = self._assignment.assigned_reader(tp)
        if offset < target:
            offset = reader.progress.rewind_offset(offset)
        if reader.position != offset and not self._group.client.closing:
            self._assignment.rewind(tp, offset)

    # -- partitions that are no longer tracked

    def keep_state(self, tps: Iterable[TP]) -> None:
        """These partitions are about to be dropped, and a seek must not skip their unfinished records."""
        for tp in filter(self._tracker.has, tps):
            self._dropped[tp] = self._tracker.partition(tp)

    def forget(self, tps: Iterable[TP]) -> None:
        """These partitions have been revoked."""
        for tp in tps:
            self._dropped.pop(tp, None)
            self._ever_sought.discard(tp)
            self._resume(tp)

    def take_back_uncommitted(self) -> None:
        """``process()`` is ending. Take over the seeks whose first commit the tracker has not confirmed."""
        for tp in filter(self._tracker.has, self._ever_sought):
            partition = self._tracker.partition(tp)
            if partition.committed is None and tp in self._group.ownership.tps:
                self._assignment.sought.setdefault(tp, partition.next_unread)

    async def close(self) -> None:
        """Commit the remaining seeks, and resume their readers."""
        for tp in list(self._replaced):
            self._resume(tp)
        await self.commit({*self._dropped, *self._assignment.sought})

    async def commit(self, tps: Collection[TP]) -> None:
        """Commit the remaining seeks of these partitions."""
        sought = self._assignment.sought
        # The application may seek again during a commit.
        while sought.keys() & tps:
            targets = {tp: sought[tp] for tp in sought.keys() & tps}
            try:
                await self._committer.commit_dropped(self._apply_to_dropped(targets))
            except KielError as error:
                log.warning(_NOT_COMMITTED, self._group.name, targets, error)
                return
            for tp, _ in targets.items() & sought.items():
                del sought[tp]

    def _apply_to_dropped(self, targets: Dict[TP, int]) -> Dict[TP, CommitMetadata]:
        """Move the readers, and return the progress to commit."""
        commits = {}
        for tp, target in targets.items():
            progress = self._progress_after(tp, target)
            if progress is None or progress.offset != target:
                # The consumer's own commit of the target would skip unfinished records.
                del self._assignment.sought[tp]
            if progress is None:
                log.warning(_NOT_COMMITTED, self._group.name, {tp: target}, "the last transaction is unconfirmed")
            else:
                commits[tp] = progress
                self._move_reader(tp, progress.offset, target)
        return commits

    def _progress_after(self, tp: TP, target: int) -> Optional[CommitMetadata]:
        """Return None if it depends on a transaction whose outcome is unknown."""
        partition = self._dropped.get(tp)
        if partition is None:
            return CommitMetadata(target, 0, [], {})
        committed = partition.committed
        if committed is None or not self._context.is_transactional:
            return partition.after_seek(partition.metadata(), target)
        if partition.offered != committed and target > committed.offset:
            return None
        # A record is unfinished until its transaction commits.
        return partition.after_seek(commit_metadata.read(committed.text, committed.offset, NO_LIMIT), target)
