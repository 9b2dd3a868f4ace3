"""Tracks the state of each record, and decides which records may start and which offsets to commit.

This is a deterministic state machine without I/O or a clock: callers pass `now` in seconds. Its invariants are:

- The offset to commit is that of the first unfinished record. The commit metadata lists finished records beyond it.
- Records with the same key and partition run one at a time, in order. A record keeps its key during retry backoff.
- An outcome that arrives after its partition was dropped is ignored, even if the same offset is read again.
- A new owner commits a start count before its first handler runs. This detects poison pills that crash the process.
- The backlog of a failing key does not keep other keys from being read; see RecordBuffer.
"""
from __future__ import annotations

import collections
from typing import Any, Callable, Dict, Hashable, Iterable, List, Optional

from kiel.processing import commit_metadata
from kiel.processing.key_queues import KeyQueues
from kiel.processing.partition import (
    DONE,
    EXHAUSTED,
    NONE,
    RUNNING,
    TO_FOLLOW,
    TP,
    WAITING,
    Commit,
    Entry,
    Partition,
    PartitionHold,
    Task,
)
from kiel.processing.record_buffer import RecordBuffer
from kiel.processing.record_scheduler import Schedule
from kiel.processing.tracked_partitions import TrackedPartitions


class OffsetTracker(TrackedPartitions):
    """Schedules the records of all owned partitions.

    :param concurrency: maximum number of running records
    :param max_attempts: number of attempts before a record's retries are exhausted
    :param schedule: times the retries and limits the rate
    :param max_characters: maximum length of the commit metadata
    :param is_exact: whether the metadata must list every finished record. A record then starts only if its completion
        is certain to fit
    :param buffer: limits the memory of unfinished records
    """

    def __init__(
        self, concurrency: int, max_attempts: int, schedule: Schedule,
        max_characters: int = commit_metadata.MAX_CHARACTERS, is_exact: bool = False,
        buffer: Optional[RecordBuffer] = None,
    ) -> None:  # fmt: skip
        super().__init__(max_characters, is_exact)
        self._concurrency, self._max_attempts = concurrency, max_attempts
        self._schedule, self.breaker, self.buffer = schedule, schedule.breaker, buffer or RecordBuffer()
        self.running = 0
        # Partitions with ready records, in round-robin order
        self._turns: collections.OrderedDict[Partition, None] = collections.OrderedDict()

    # -- partitions

    def begin(self, tp: TP, offset: int, text: str, end: int, source: Optional[TP] = None, delay: int = NONE) -> None:
        """Start tracking a partition at `offset`, with the commit metadata `text` and the end offset `end`.

        No record starts until the partition's first commit is confirmed. A retry partition has a `delay` and belongs to
        its `source` partition, which need not be tracked yet.
        """
        earlier = commit_metadata.read(text, offset, end)
        if end <= offset:
            # There was no record that could have crashed a process.
            earlier = earlier._replace(begun=0)
        queues = self._queues.setdefault(source or tp, KeyQueues())
        partition = Partition(tp, earlier, self._concurrency, queues, source or tp, delay)
        if self._is_exact:
            partition.reset_budget()
        queues.partitions[delay] = self._partitions[tp] = partition
        self._dirty[partition] = None

    def close(self, tps: Iterable[TP]) -> List[Task]:
        """Start no more records of these partitions, which are being revoked. Return their running Tasks."""
        closing = [self._partitions[tp] for tp in tps]
        for partition in closing:
            partition.is_closing = True
            self._turns.pop(partition, None)
            self._dirty[partition] = None
        return [task for partition in closing for task in partition.tasks.values() if task.state == RUNNING]

    def drop(self, tps: Iterable[TP]) -> None:
        """Stop tracking these partitions, free their concurrency slots, and ignore their handlers' outcomes."""
        dropped = [self._partitions.pop(tp) for tp in tps]
        for partition in dropped:
            partition.is_over = True
            self.running -= partition.running
            self.buffer.load -= partition.load
            self.buffer.parked -= partition.parked
            self._turns.pop(partition, None)
            self._dirty.pop(partition, None)
        for partition in dropped:
            for task in partition.queues.drop(partition):
                self._make_ready(task)
            if not partition.queues.partitions:
                del self._queues[partition.source]
        self._schedule.prune()

    # -- records

    def add(
        self, tp: TP, offset: int, key: Optional[Hashable], record: Any, weight: float = 1, now: float = 0.0,
        before: int = 0, error: Optional[str] = None,
    ) -> bool:  # fmt: skip
        """Add a partition's next record, as for ``extend``. Return False if it is finished or already buffered."""
        return bool(self.extend(tp, [(offset, key, record, weight)], now, before, error))

    def extend(
        self, tp: TP, entries: Iterable[Entry], now: float, before: int = 0, error: Optional[str] = None
    ) -> int:
        """Add a partition's next records, in offset order. Return how many are new.

        Records with the same key run sequentially, and those with None concurrently. The weight counts towards
        ``is_full``. `before` and `error` describe the attempts that failed before the records entered this topic.
        """
        partition, buffer, count = self._partitions[tp], self.buffer, 0
        tasks, queues, is_retry = partition.tasks, partition.queues, partition.delay != NONE
        for offset, key, record, weight in entries:
            is_reread = offset < partition.position
            attempts = partition.received(offset)
            if is_retry:
                queues.received(key, partition.delay, offset)
            if attempts is None:
                self._dirty[partition] = None
                continue
            count += 1
            if (buffer.parked or partition.overflow is not None) and buffer.defer(partition, key, offset):
                continue
            task = tasks[offset] = Task(partition, offset, key, record, weight, now, attempts, before, error)
            if is_reread:
                task.number, partition.is_unsorted = -1, True
            if partition.not_before:
                task.not_before = partition.not_before.pop(offset, 0.0)
            partition.load += weight
            buffer.load += weight
            holder = queues.enter(task)
            if holder is task:
                partition.ready.append(task)
                continue
            if holder.is_parked and holder.is_failing:
                buffer.park(task)
            # This record goes first if a newer one holds its key and has no metadata budget to start.
            if is_retry and holder.state == WAITING and holder.partition is not partition:
                holder.partition.may_block_older = True
                self._give_turn(holder.partition)
        self._give_turn(partition)
        return count

    def _make_ready(self, task: Task) -> None:
        task.state = WAITING
        hold = task.partition.hold
        if hold is not None and hold.task is task:
            task.partition.ready.appendleft(task)
        else:
            task.partition.ready.append(task)
        self._give_turn(task.partition)

    def _make_ready_again(self, task: Task) -> None:
        # Older records of its key may have arrived meanwhile.
        task.partition.may_block_older = True
        self._make_ready(task)

    def _give_turn(self, partition: Partition) -> None:
        if partition.ready and not (partition.is_closing or partition.is_held):
            self._turns[partition] = None

    def is_full(self, tp: TP, most: int) -> bool:
        """Whether the partition has used its part of a buffer with a total weight of `most`."""
        return self.buffer.is_full(self._partitions[tp], most, len(self._partitions))

    def blocked(self) -> List[TP]:
        """Return the partitions in which failing records have filled the commit metadata or their buffer."""
        found = []
        for tp, each in self._partitions.items():
            lacks_budget = each.ready and not (each in self._turns or each.is_held or each.is_closing or each.hold)
            is_full = lacks_budget or self.buffer.is_parked_full(each, len(self._partitions))
            if is_full and each.tasks and next(iter(each.tasks.values())).has_failed:
                found.append(tp)
        return found

    # -- handlers

    def take(self, now: float) -> List[Task]:
        """Return the Tasks to start now.

        Two states bypass the handler: EXHAUSTED, whose retries a previous owner exhausted, and TO_FOLLOW, which follows
        older records to a retry topic.
        """
        schedule, started = self._schedule, []
        for due in schedule.take(now, self._concurrency - self.running):
            self._make_ready_again(due)
        while self._turns and self.running < self._concurrency and now >= schedule.next_start:
            # The partitions divide the free slots. Under a rate limit, they take turns for each record.
            count = 1 if schedule.rate else max(1, (self._concurrency - self.running) // len(self._turns))
            partition, _ = self._turns.popitem(False)
            for _ in range(min(count, len(partition.ready))):
                task = self._next(partition, now)
                if task is None:
                    break
                started.append(task)
                if schedule.rate is not None and task.state == RUNNING:
                    schedule.started(1, now)
            else:
                self._give_turn(partition)
        return started

    def _next(self, partition: Partition, now: float) -> Optional[Task]:
        """Return the next Task of a partition with ready records, or None if it must wait."""
        if partition.hold is not None and partition.hold.is_blocking:
            return None
        if partition.isolating and partition.running:
            return None
        task = partition.ready[0]
        if task.offset >= partition.limit:
            if not partition.choose_fitting(self._metadata_bytes, self._yield_to_older):
                return None
            task = partition.ready[0]
        if len(partition.queues.partitions) > 1 and task.key is not None:
            older = partition.queues.older(task)
            if older is not None:
                partition.ready.popleft()
                self._give_turn(partition)
                self._make_ready(older)
                return None
            if partition.queues.delay_to_follow(task) is not None:
                partition.ready.popleft()
                task.state = TO_FOLLOW
                return task
        if task.not_before and self._schedule.inherit(task, now):
            self.buffer.park_key(partition.ready.popleft())
            self._give_turn(partition)
            return None
        if task.attempts >= self._max_attempts and not task.is_counted:
            partition.ready.popleft()
            task.state = EXHAUSTED
            return task
        if partition.isolating and partition.announced is not task:
            # Commit the attempt before it starts, so that the next owner sees it if this process crashes.
            partition.announced, partition.is_held, partition.offered = task, True, None
            self._dirty[partition] = None
            task.attempts, task.is_counted = task.attempts + 1, True
            return None
        partition.ready.popleft()
        partition.announced = None
        self._run(task)
        return task

    def _yield_to_older(self, partition: Partition) -> None:
        """Release keys to older records from retry topics, because no ready record has the budget to start.

        Otherwise the two partitions could deadlock.
        """
        queues = partition.queues
        if not partition.may_block_older or len(queues.partitions) == 1:
            return
        partition.may_block_older = False
        ready, partition.ready = partition.ready, collections.deque()
        for task in ready:
            older = None if task.key is None else queues.older(task)
            if older is None:
                partition.ready.append(task)
            else:
                self._make_ready(older)

    def _run(self, task: Task) -> None:
        task.state = RUNNING
        task.partition.running += 1
        self.running += 1

    def follow(self, task: Task, most: int) -> List[Task]:
        """Start and return up to `most` records that directly follow a started Task of the same key."""
        following = task.partition.queues.take(task, most)
        for each in following:
            self._run(each)
        self._schedule.started(len(following))
        return following

    def done(self, task: Task) -> None:
        """Mark the record as finished: its handler succeeded, or its failure has been handled."""
        partition = task.partition
        if partition.is_over:
            return
        if task.state == RUNNING:
            self.breaker.succeeded(task)
        if partition.hold is not None:
            self.release(task)
        self._free(task)
        task.state, task.record = DONE, None
        del partition.tasks[task.offset]
        if task.is_parked:
            self.buffer.charge(partition, -task.weight)
        else:
            partition.load -= task.weight
            self.buffer.load -= task.weight
        if partition.isolating:
            partition.isolating = partition.isolating - 1 if partition.tasks else 0
        following = partition.queues.leave(task)
        if following is not None:
            self._make_ready(following)
        if partition.ready and partition not in self._turns:
            self._give_turn(partition)

    def failed(self, task: Task, now: float, after: float = 0.0, is_final: bool = False) -> bool:
        """Record a handler failure and return whether the record's retries are exhausted.

        If not, it is retried after at least `after` seconds. An exhausted record keeps its key until ``done`` is
        called.
        """
        partition = task.partition
        if partition.is_over:
            return False
        self._free(task)
        if is_final or self.breaker.failed(task, now):
            task.attempts += not task.is_counted
        else:
            task.attempts -= task.is_counted
        task.is_counted = False
        if is_final or task.attempts >= self._max_attempts:
            task.state = EXHAUSTED
        else:
            self._schedule.back_off(task, now, after)
            self.buffer.park_key(task)
        self._give_turn(partition)
        return task.state == EXHAUSTED

    def split(self, tasks: List[Task], now: float, after: float = 0.0) -> None:
        """Split a failed batch. After `after` seconds, its records are retried one by one to isolate the failure."""
        for task in tasks:
            task.is_alone = True
        self._put_back(tasks, lambda task: self._schedule.add(task, now + after, is_committed=bool(after)))

    def cancelled(self, tasks: List[Task]) -> None:
        """Requeue records whose handler a rebalance or shutdown cancelled, without using an attempt."""
        _refund_attempts(tasks)
        self._put_back(tasks, self._make_ready_again)

    def hold(self, hold: PartitionHold, tasks: List[Task], due: float) -> None:
        """Put `tasks` back without using an attempt, and hold their partition. The hold's task is retried at `due`."""
        hold.task.partition.hold = hold
        _refund_attempts(tasks)
        self._put_back(
            tasks, lambda task: self._schedule.add(task, due) if task is hold.task else self._make_ready_again(task)
        )

    def release(self, task: Task) -> None:
        """End the hold on the task's partition, if it waits for this task."""
        partition = task.partition
        if partition.hold is not None and partition.hold.task is task and not partition.is_over:
            partition.hold = None
            # Records that were put back went to the end of the queue.
            partition.ready = collections.deque(sorted(partition.ready, key=lambda each: each.offset))
            self._give_turn(partition)

    def _put_back(self, tasks: List[Task], start: Callable[[Task], None]) -> None:
        """Requeue in reverse order, so that each key's first record restarts and the others wait for it."""
        for task in reversed(tasks):
            if task.partition.is_over:
                continue
            self._free(task)
            if task.is_following:
                task.state = WAITING
                task.partition.queues.part(task)
            else:
                start(task)
            # A record that is not running reserves less metadata, so others may fit now.
            self._give_turn(task.partition)

    def _free(self, task: Task) -> None:
        self._dirty[task.partition] = None
        if task.state == RUNNING:
            task.partition.running -= 1
            self.running -= 1

    def next_due(self) -> Optional[float]:
        """Return when a backoff ends and ``take`` may have more Tasks, or None."""
        return self._schedule.next_due(self.running < self._concurrency, bool(self._turns))

    def counts(self) -> Dict[str, int]:
        """Return the numbers of "running", "waiting" and "retrying" records."""
        retrying = len(self._schedule)
        unfinished = sum(len(partition.tasks) for partition in self._partitions.values())
        return {"running": self.running, "waiting": unfinished - self.running - retrying, "retrying": retrying}

    # -- commits

    def confirm(self, tp: TP, commit: Commit) -> None:
        """Record a successful commit. Records that finished after ``commits`` returned it go into the next one."""
        partition = self._partitions.get(tp)
        if partition is None:
            return
        partition.committed = commit
        if partition.is_held and commit == partition.offered:
            partition.is_held = False
            self._give_turn(partition)


def _refund_attempts(tasks: List[Task]) -> None:
    """Undo attempts that were counted in advance."""
    for task in tasks:
        task.attempts -= task.is_counted
        task.is_counted = False
