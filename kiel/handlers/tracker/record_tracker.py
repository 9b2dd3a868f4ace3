"""Tracks the state of each record, and decides which records may start and which offsets to commit.

This is a deterministic state machine without I/O or a clock: callers pass `now` in seconds. Its invariants are:

- The offset to commit is that of the first unfinished record. The commit metadata lists finished records beyond it.
- Records with the same key and partition run one at a time, in order. A record keeps its key during retry backoff.
- A handler starts only if ``may_start`` allows it. Other records keep their order, and use no attempt.
- An outcome that arrives after its partition was dropped is ignored, even if the same offset is read again.
- A new owner commits a start count before its first handler runs. This detects poison pills that crash the process.
- The backlog of a busy or failing key does not keep other keys from being read; see BufferUsage.
"""

import collections
import math
from collections.abc import Callable, Collection

from kiel.handlers.tracker.partition_state import (
    BACKOFF,
    BLOCKED,
    DONE,
    EXHAUSTED,
    RUNNING,
    TO_FOLLOW,
    UNDECIDED,
    WAITING,
    PartitionState,
    Task,
    TaskHold,
)
from kiel.handlers.tracker.tracked_partitions import TrackedPartitions, refund_attempts
from kiel.type_aliases import TP


class RecordTracker(TrackedPartitions):
    """Schedules the records of all owned partitions."""

    _is_listed_outage = False  # whether the latest failure was one of the ``outage_errors``

    def take(self, now: float) -> list[Task]:
        """Return the Tasks to start now.

        Two states bypass the handler: EXHAUSTED, which was UNDECIDED or whose retries a previous owner exhausted, and
        TO_FOLLOW, which follows older records to a retry topic.
        """
        schedule = self._schedule
        started = []
        halved: dict[PartitionState, list[Task]] = {}
        limit = schedule.limit
        for due in schedule.take_due(now):
            due.not_before = 0.0
            hold = due.partition.hold
            # A whole partition waits for the record of a deserializer outage.
            if (hold is None or hold.task is not due) and self.breaker.suspend(due):
                continue
            if due.half is not None and hold is None:
                halved.setdefault(due.partition, []).append(due)
            else:
                self._make_ready_again(due)
        for partition, tasks in halved.items():
            started += self._restart_halves(partition, tasks, now)
        for due in schedule.take_suspended(now, self._concurrency - self.running, self._is_runnable):
            self._make_ready_again(due)
        # Asking the gate only for a partition's first turn saves process() 0.6% of its instructions.
        opened = set()
        while self._turns and self.running < self._concurrency and now >= limit.next_start:
            # The partitions divide the free slots. Under a rate limit, they take turns for each record.
            count = 1 if limit.rate else max(1, (self._concurrency - self.running) // len(self._turns))
            partition, _ = self._turns.popitem(False)
            if partition not in opened and not self.is_open(partition.source):
                self._withhold(partition)
                continue
            opened.add(partition)
            while count and partition.ready:
                count -= 1
                task = self._next(partition, now)
                if task is None:
                    break
                started.append(task)
                if limit.rate is not None and task.state == RUNNING:
                    limit.charge(1, now)
            else:
                self._give_turn(partition)
        return started + self._decide(now) if schedule.undecided else started

    def _restart_halves(self, partition: PartitionState, tasks: list[Task], now: float) -> list[Task]:
        """Start the partition's records of halved batches together, because taking turns would scatter them.

        HandlerBatches and HandlerCalls still apply the concurrency and the rate limit to their calls.
        """
        for task in sorted(tasks, key=lambda each: each.offset, reverse=True):
            task.state = WAITING
            partition.ready.appendleft(task)
        partition.may_block_older = True
        started: list[Task] = []
        can_start = self._is_runnable(partition) and not partition.is_held
        while can_start and len(started) < len(tasks):
            following = self._next(partition, now)
            if following is None:
                break
            started.append(following)
        self._schedule.limit.charge(len(started), now)
        self._give_turn(partition)
        return started

    def _decide(self, now: float) -> list[Task]:
        """Settle the UNDECIDED records that need not wait any longer. Return those whose retries are exhausted."""
        undecided = self._schedule.undecided
        settled = []
        can_open = self._can_breaker_open(now)
        can_open_later = can_open or self._can_breaker_open(now, counts_withheld=True)
        for task, after in undecided.items():
            is_unproven = self.breaker.is_unproven(task)
            if task.attempts < self._max_attempts:
                self._back_off(task, now, after)
                self._give_turn(task.partition)
            elif is_unproven and can_open:
                # Failures are proven in the order in which they happened.
                break
            elif is_unproven and can_open_later and not self._is_runnable(task.partition):
                continue
            else:
                task.state = EXHAUSTED
            self._dirty[task.partition] = None
            settled.append(task)
        for task in settled:
            del undecided[task]
        return [task for task in settled if task.state == EXHAUSTED]

    def leave_undecided(self, tps: Collection[TP]) -> None:
        """Leave these partitions' UNDECIDED records to the next owner, because the final commit would miss a write."""
        undecided = self._schedule.undecided
        for task in [each for each in undecided if each.tp in tps]:
            del undecided[task]

    def _can_breaker_open(self, now: float, counts_withheld: bool = False) -> bool:
        """Open the breaker if that is due. Else return whether the records that run or can start could open it.

        Records behind a closed gate count only for a failed record that is withheld too. Its verdict can wait until
        the gate opens, or for the partition's next owner, without delaying anything.
        """
        upcoming = self.running
        for each in self._partitions.values():
            if upcoming and self.breaker.could_open(upcoming):
                break
            if not (each.ready and (counts_withheld or self._is_runnable(each))):
                continue
            if each in self._withheld or each in self._turns or each.is_held or each.running:
                upcoming += len(each.ready)
        self._open_breaker_if_due(now, not upcoming)
        return bool(upcoming) and self.breaker.could_open(upcoming)

    def _open_breaker_if_due(self, now: float, is_idle: bool) -> None:
        for task, attempts in self.breaker.open_if_due(now, is_idle):
            if not task.partition.is_over:
                task.attempts -= attempts
                self._dirty[task.partition] = None

    def _next(self, partition: PartitionState, now: float) -> Task | None:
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
                if not partition.queues.block(task):
                    task.state = TO_FOLLOW
                    return task
                task.state = BLOCKED
                self._park_key(task)
                self._give_turn(partition)
                return None
        if task.not_before and self._inherit_backoff(task, now):
            self._park_key(partition.ready.popleft())
            self._give_turn(partition)
            return None
        if task.attempts >= self._max_attempts and not task.is_counted:
            partition.ready.popleft()
            task.state = EXHAUSTED
            return task
        if partition.isolating and partition.announced is not task and not task.has_failed:
            # Commit the attempt before it starts, so that the next owner sees it if this process crashes.
            # A record that has failed without a crash is spared: a kill during an outage must not use its attempts.
            partition.announced = task
            partition.is_held = True
            partition.offered = None
            self._dirty[partition] = None
            self.on_held()
            task.attempts = task.attempts + 1
            task.is_counted = True
            return None
        partition.ready.popleft()
        partition.announced = None
        self._run(task)
        return task

    def _retry_at(self, task: Task, due: float, backoff: float = 0.0) -> None:
        """Given the `backoff` in seconds, the partition's next owner waits until `due` too."""
        task.state = BACKOFF
        task.backoff = backoff
        task.not_before = self._schedule.to_wall_time(due) if backoff else 0.0
        self._schedule.add(task, due)

    def _back_off(self, task: Task, now: float, after: float, backoff: float | None = None) -> None:
        """Retry a failed record after `backoff`, by default its own, and at least `after` seconds."""
        task.on_exhausted = None
        backoff = max(after, backoff or self._schedule.backoff(max(1, task.attempts + task.outages)))
        self._retry_at(task, now + backoff, backoff if after or not self.breaker.is_open else 0.0)

    def _inherit_backoff(self, task: Task, now: float) -> bool:
        """Continue the backoff that a previous owner began. Return False if it has ended."""
        left = min(task.backoff, task.not_before - self._schedule.to_wall_time(now))
        task.not_before = 0.0
        if left > 0:
            self._retry_at(task, now + left, left)
        return left > 0

    def _yield_to_older(self, partition: PartitionState) -> None:
        """Release keys to older records from retry topics, because no ready record has the budget to start.

        Otherwise the two partitions could deadlock.
        """
        queues = partition.queues
        if not partition.may_block_older or len(queues.partitions) == 1:
            return
        partition.may_block_older = False
        ready = partition.ready
        partition.ready = collections.deque()
        for task in ready:
            older = None if task.key is None else queues.older(task)
            if older is None:
                partition.ready.append(task)
            else:
                self._make_ready(older)

    def _run(self, task: Task) -> None:
        task.state = RUNNING
        task.began = self.breaker.sequence
        task.partition.running += 1
        self.running += 1

    def admit(self, tasks: list[Task]) -> list[Task]:
        """Return the started Tasks that the gate still allows, and put the others back."""
        refused = [task for task in tasks if not self.may_start(task)]
        if not refused:
            return tasks
        self.cancelled(refused)
        return [task for task in self.owned(tasks) if task.state == RUNNING]

    def called(self, tasks: list[Task]) -> None:
        """Note that the handler is being called, which may be long after ``take``. An executor's thread may call it."""
        for task in tasks:
            task.began = self.breaker.sequence

    def follow(self, task: Task, limit: int) -> list[Task]:
        """Start and return up to `limit` records that directly follow a started Task of the same key."""
        following = task.partition.queues.take(task, limit)
        for each in following:
            each.is_following = True
            self._run(each)
        self._schedule.limit.charge(len(following), -math.inf)
        return following

    def done(self, task: Task) -> None:
        """Mark the record as finished: its handler succeeded, or its failure has been handled."""
        partition = task.partition
        if partition.is_over:
            return
        if task.state == RUNNING:
            self.breaker.succeeded(task)
            if partition.delay > 0:
                partition.queues.succeeded(task)
        if partition.hold is not None:
            self.release(task)
        self._free(task)
        task.state = DONE
        task.record = None
        task.on_exhausted = None
        del partition.tasks[task.offset]
        if task.is_parked:
            self._set_parked(task, False)
        partition.load -= task.weight
        self.buffer.load -= task.weight
        if partition.isolating:
            partition.isolating = partition.isolating - 1 if partition.tasks else 0
        following = None if task.is_following else partition.queues.leave(task)
        if following is not None:
            if not following.is_failing:
                self._set_parked(following, False)
            self._make_ready(following)
        if partition.ready and partition not in self._turns:
            self._give_turn(partition)

    def note_error(self, tasks: list[Task], error: str, now: float) -> None:
        """Keep the summary of a failure, for the next attempt and the status."""
        for task in tasks:
            task.error = error
            task.failed_at = task.failed_at or now

    def failed(
        self,
        task: Task,
        now: float,
        after: float = 0.0,
        is_final: bool = False,
        on_exhausted: Callable[[], None] | None = None,
        must_wait: bool = False,
    ) -> bool:
        """Record a handler failure and return whether the record's retries are exhausted.

        If not, it is retried after at least `after` seconds. An exhausted record keeps its key until ``done`` is
        called. While other records could show that this was an outage, it is UNDECIDED, and ``take`` settles it later:
        the caller then calls its `on_exhausted`. If it `must_wait`, ``take`` exhausts it only after its backoff.
        """
        if task.partition.is_over:
            return False
        self._count_failure(task, now, after, is_final, False)
        is_last = not is_final and task.attempts >= self._max_attempts
        is_withheld = not self._is_runnable(task.partition)
        if is_last and must_wait:
            self.keep(task, now, after)
            task.on_exhausted = on_exhausted
        elif is_last and self.breaker.is_unproven(task) and self._can_breaker_open(now, is_withheld):
            task.state = UNDECIDED
            task.on_exhausted = on_exhausted
            self._schedule.undecided[task] = after
            self._park_key(task)
        elif is_final or task.attempts >= self._max_attempts:
            task.state = EXHAUSTED
        else:
            self._back_off(task, now, after)
            self._park_key(task)
        return task.state == EXHAUSTED

    def _count_failure(self, task: Task, now: float, after: float, is_final: bool, is_outage: bool) -> None:
        self._free(task)
        # The next owner honours `after` even if no backoff follows here, as for an UNDECIDED record.
        task.backoff = after
        task.not_before = self._schedule.to_wall_time(now + after) if after else 0.0
        self._is_listed_outage = is_outage
        if is_final or self.breaker.failed(task, now, uses_attempt=not is_outage):
            task.attempts += not task.is_counted
        else:
            task.attempts -= task.is_counted
        task.outages += is_outage
        task.outage_since = (task.outage_since or self.breaker.sequence) if is_outage else 0
        task.is_counted = False
        if task.is_alone:
            task.half = None
        task.has_failed = task.has_failed or not is_final
        self._give_turn(task.partition)
        self._open_breaker_if_due(now, is_idle=False)

    def outage(self, tasks: list[Task], now: float, after: float = 0.0, can_move: bool = False) -> bool:
        """Record one call's failure with an outage error, which uses no attempt. Its records are retried together.

        The outage is partial if another call has succeeded since they first failed. A batch is then halved, to free its
        healthy records. There may be no other call, so each repeated failure also splits off one record. A single
        record that `can_move` to a retry topic becomes EXHAUSTED once it has failed as often as it has attempts.
        Returns whether it has.
        """
        is_partial = any(each.outage_since and self.breaker.has_succeeded_since(each.outage_since) for each in tasks)
        if is_partial and len(tasks) > 1:
            self.split(tasks, now, after)
            return False
        heads = [task for task in tasks if not task.is_following]
        self.cancelled([task for task in tasks if task.is_following])
        backoff = self._schedule.backoff(1 + max((task.attempts + task.outages for task in heads), default=0))
        for task in heads:
            self._count_failure(task, now, after, False, True)
            is_probe = task is heads[-1] and len(heads) > 1 and task.outages > 1
            task.is_alone = task.is_alone or is_partial or is_probe
            if is_partial and can_move and task.attempts + task.outages >= self._max_attempts:
                task.state = EXHAUSTED
                return True
            self._back_off(task, now, after, backoff)
            self._park_key(task)
        return False

    def stalled(self, task: Task) -> None:
        """Let other keys overtake a record whose dead letter or retry-topic write is overdue."""
        if task.partition.is_over or task.state not in (EXHAUSTED, TO_FOLLOW):
            return
        task.is_stalled = True
        self._park_key(task)

    def refused(self, task: Task) -> None:
        """The record's dead letter or retry-topic write waits for an operator, and nothing but its key may wait too."""
        self.stalled(task)

    def keep(self, task: Task, now: float, after: float) -> None:
        """Back off a record that is due for a retry topic, because that refuses it or would shorten `after`."""
        self._back_off(task, now, after)
        self._park_key(task)
        task.outages = 0

    def hold_record(self, task: Task, now: float, backoff: float) -> None:
        """Return an exhausted record's last attempt, and retry it alone after `backoff` seconds. It keeps its key."""
        task.attempts = max(0, min(task.attempts, self._max_attempts) - 1)
        task.is_stalled = True
        task.is_alone = True
        task.half = None
        self._dirty[task.partition] = None
        self._back_off(task, now, 0.0, backoff)
        self._park_key(task)

    def cancel_retry(self, task: Task) -> bool:
        """End a record's wait for its next attempt, before a call of ``done``. Return whether that is possible now."""
        partition = task.partition
        # A waiting record has no share of the metadata budget. Finishing the first one only advances the offset.
        fits = task.offset < partition.limit or task.offset == next(iter(partition.tasks))
        if task.state not in (BACKOFF, UNDECIDED) or not fits:
            return False
        self._schedule.prune(lambda each: each is not task)
        return True

    @property
    def suspects_records(self) -> bool:
        """Whether the circuit breaker is open for errors that bad records may cause, so that batches prove nothing."""
        return self.breaker.is_open and not self._is_listed_outage

    def reset_attempts(self, task: Task) -> None:
        """Let the handler receive an exhausted record again after a restart."""
        task.attempts = 0

    def split(self, tasks: list[Task], now: float, after: float = 0.0) -> None:
        """Halve a failed batch, without using attempts. The halves are retried after `after` seconds."""
        middle = len(tasks) // 2
        for members in tasks[:middle], tasks[middle:]:
            half = object()
            for task in members:
                task.half = half
                task.is_alone = task.is_alone or len(members) == 1
        self._requeue(tasks, lambda task: self._retry_at(task, now + after, after))

    def cancelled(self, tasks: list[Task]) -> None:
        """Requeue records whose handler was cancelled or not called, without using an attempt."""
        refund_attempts(tasks)
        self._requeue(tasks, self._make_ready_again)

    def hold(self, hold: TaskHold, tasks: list[Task], due: float) -> None:
        """Put `tasks` back without using an attempt, and hold their partition. The first is retried at `due`."""
        hold.task.partition.hold = hold
        refund_attempts(tasks)
        self._requeue(
            tasks, lambda task: self._retry_at(task, due) if task is tasks[0] else self._make_ready_again(task)
        )

    def release(self, task: Task) -> None:
        """End the hold on the task's partition, if it waits for this task."""
        partition = task.partition
        if partition.hold is not None and partition.hold.task is task and not partition.is_over:
            partition.hold = None
            self._restore_order(partition)

    def _requeue(self, tasks: list[Task], start: Callable[[Task], None]) -> None:
        """Requeue in reverse order, so that each key's first record restarts and the others wait for it."""
        for task in reversed(self.owned(tasks)):
            self._free(task)
            if task.is_following:
                task.state = WAITING
                task.is_following = False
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

    @property
    def has_ready(self) -> bool:
        """Whether records wait only for a concurrency slot or the rate limit."""
        return bool(self._turns)

    @property
    def has_unfinished(self) -> bool:
        """Whether a record is running, or waits for a slot, a retry or a verdict."""
        return bool(self.running or self._turns or len(self._schedule))

    @property
    def lacks_slots(self) -> bool:
        """Whether records wait for a concurrency slot."""
        return self.has_ready and self.running >= self._concurrency

    def next_due(self) -> float | None:
        """Return when a backoff ends and ``take`` may have more Tasks, or None."""
        return self._schedule.next_due(self.running < self._concurrency, self.has_ready)

    def counts(self) -> dict[str, int]:
        """Return the numbers of "running", "waiting" and "retrying" records."""
        retrying = len(self._schedule)
        unfinished = sum(len(partition.tasks) for partition in self._partitions.values())
        return {"running": self.running, "waiting": unfinished - self.running - retrying, "retrying": retrying}
