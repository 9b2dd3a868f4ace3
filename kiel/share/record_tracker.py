"""Decides which acquired records may start, and acknowledges them when they are finished.

The broker drops a record whose last delivery ends unfinished, and a crash ends the delivery of every record that the
member holds. Two rules keep a poison pill from taking other records with it:

- A record runs alone on its last two deliveries, and nothing is acquired while it waits or runs.
- Such records run in ascending order on one of these deliveries, and in descending order on the other. A record that
  is acquired together with a poison pill both times therefore runs before it once.

Other records do run during its retry backoff. Otherwise the circuit breaker could not detect an outage.
"""

from collections.abc import Callable, Iterable

from kiel.handlers.process.options import Options
from kiel.handlers.tracker.partition_state import DONE, EXHAUSTED, RUNNING, WAITING, PartitionState, Task, TaskHold
from kiel.handlers.tracker.record_tracker import RecordTracker
from kiel.runtime import clock
from kiel.share.fetcher import ShareFetcher
from kiel.share.lock_tracker import ACCEPT, REJECT, Acquisition
from kiel.share.record_decoder import RecordSlice
from kiel.type_aliases import TP

# A record is isolated on this many of its last deliveries.
ISOLATED_DELIVERIES = 2


class ShareRecordTracker(RecordTracker):
    """Its length is the number of unfinished records, and ``size`` the bytes in their values.

    ``stuck`` are the Tasks whose handlers ignore cancellation. Nothing waits for them.

    The runner sets ``on_abandon``, which is called with a Task that will not run again, and its lock.
    """

    def __init__(self, options: Options, fetcher: ShareFetcher) -> None:
        super().__init__(options.slots, options.max_attempts, options.new_schedule())
        self._fetcher = fetcher
        self._limit = fetcher.limit
        self.on_abandon: Callable[[Task, Acquisition], None]
        self._locks: dict[Task, Acquisition] = {}
        self._topic_ids: dict[TP, bytes] = {}
        self._isolated: set[Task] = set()
        self._refused: set[Task] = set()
        self._holding: set[TP] = set()
        self.stuck: set[Task] = set()
        self.size = 0

    def __len__(self) -> int:
        return len(self._locks)

    @property
    def retrying(self) -> int:
        """The number of records in backoff, of the handler or of a refused dead letter. They need no handler now."""
        return len(self._schedule) + len(self._refused)

    def held(self) -> set[TP]:
        """Return the partitions that are held for a deserializer outage."""
        holds = [self.partition(tp).hold for tp in self._holding if self.has(tp)]
        self._holding = {each.task.tp for each in holds if each is not None and each.status.attempts}
        return set(self._holding)

    def hold(self, hold: TaskHold, tasks: list[Task], due: float) -> None:
        super().hold(hold, tasks, due)
        self._holding.add(hold.task.tp)

    def drop(self, tps: Iterable[TP]) -> None:
        dropped = list(tps)
        super().drop(dropped)
        for tp in dropped:
            self._topic_ids.pop(tp, None)

    # -- records

    def add_slice(self, acquired: RecordSlice, now: float) -> None:
        lock = acquired.acquisition
        records = list(acquired.records())
        tp = lock.tp[:2]
        tasks: dict[int, Task] = self.partition(tp).tasks if self.has(tp) else {}
        is_recreated = self._topic_ids.get(tp, lock.tp.topic_id) != lock.tp.topic_id
        is_truncated = any(each.offset in tasks and tasks[each.offset].record[:-1] != each[:-1] for each in records)
        if tasks and (is_recreated or is_truncated):
            # The partition's offsets now belong to other records.
            self.abandon([task for task in tasks.values() if task in self._locks])
            self.drop([tp])
        if not self.has(tp):
            self.begin(tp, 0, "", 0)
            self.partition(tp).is_held = False  # There is no first commit to wait for.
            tasks = self.partition(tp).tasks
        self._topic_ids[tp] = lock.tp.topic_id
        lock.is_kept = True
        is_isolated = self._limit.is_among_last(ISOLATED_DELIVERIES, lock.delivery_count)
        for record in records:
            # A record that returns after a lost lock continues under the new one, instead of running twice.
            if record.offset not in tasks:
                self.add(tp, record.offset, None, record, 1, now)
                self.size += len(record.value or b"")
            task = tasks[record.offset]
            self._locks[task] = lock
            if is_isolated and task not in self._refused:
                task.is_alone = True
                self._isolated.add(task)

    def done(self, task: Task, is_stored: bool = False) -> None:
        """Accept a record that was handled or `is_stored` as a dead letter, and reject any other."""
        if task in self._locks:
            kind = ACCEPT if task.state == RUNNING or is_stored else REJECT
            self._remove(task).acknowledge(kind, task.offset, task.offset)
            super().done(task)

    def refused(self, task: Task) -> None:
        super().refused(task)
        if task in self._locks:
            self._isolated.discard(task)
            self._refused.add(task)

    def _remove(self, task: Task) -> Acquisition:
        self.size -= len(task.record.value or b"")
        self._isolated.discard(task)
        self._refused.discard(task)
        return self._locks.pop(task)

    def unfinished(self) -> list[Task]:
        return list(self._locks)

    def is_last_delivery(self, task: Task) -> bool:
        return self._limit.is_last(self._locks[task].delivery_count)

    def abandon(self, tasks: list[Task]) -> None:
        """Pass these records to ``on_abandon``, and ignore their handlers' outcomes."""
        for task in tasks:
            self.on_abandon(task, self._remove(task))

    # -- starting

    def take(self, now: float) -> list[Task]:
        """Return the Tasks to start."""
        if not self._isolated:
            return self._take_locked(now)
        if self._must_wait():
            return []
        was_busy = self._is_busy()
        tasks = self._take_locked(now)
        runnable = [task for task in tasks if task.state == RUNNING]
        isolated = self._isolated.intersection(runnable)
        if not isolated:
            return tasks
        # An isolated record's backoff may have ended while others are running.
        chosen = None if was_busy else min(isolated, key=self._isolation_order)
        started = [task for task in tasks if task is chosen or task.state != RUNNING]
        self.cancelled([task for task in runnable if task is not chosen])
        return started

    def may_start(self, task: Task) -> bool:
        """The lock takes the place of an assignment and a session."""
        return super().may_start(task) and self._is_locked(task)

    def _is_locked(self, task: Task) -> bool:
        """A record whose lock has ended belongs to its next delivery. A last delivery has no next one."""
        lock = self._locks.get(task)
        return lock is not None and (lock.is_valid(clock.now()) or self._limit.is_last(lock.delivery_count))

    def _take_locked(self, now: float) -> list[Task]:
        """Drop the records whose lock has ended."""
        started: list[Task] = []
        while True:
            count = len(started)
            self._prefer_isolated()
            taken = super().take(now)
            for task in taken:
                if self._is_locked(task):
                    started.append(task)
                    continue
                self._free(task)
                task.state = DONE
                if task in self._locks:
                    self._remove(task).expire()
                super().done(task)
            if len(started) - count == len(taken):
                return started

    def _prefer_isolated(self) -> None:
        """Put the next isolated record first, because free slots or the rate limit may allow only one to be taken."""
        waiting = [task for task in self._isolated if task.state == WAITING and task.partition in self._turns]
        task = min((each for each in waiting if not _is_blocked(each)), key=self._isolation_order, default=None)
        if task is not None:
            task.partition.ready.remove(task)
            task.partition.ready.appendleft(task)
            self._turns.move_to_end(task.partition, last=False)

    def _isolation_order(self, task: Task) -> tuple[int, list[int]]:
        lock = self._locks[task]
        sign = -1 if self._limit.is_last(lock.delivery_count) else 1
        return -lock.delivery_count, [sign * each for each in (task.offset, lock.tp.partition, *lock.tp.topic_id)]

    @property
    def is_isolating(self) -> bool:
        """Whether an isolated record is running, is in failure handling, or could start."""
        return any(
            task.state in (RUNNING, EXHAUSTED) or (task.state == WAITING and not _is_blocked(task))
            for task in self._isolated - self.stuck
        )

    def _is_busy(self) -> bool:
        """Whether a handler is running, a fetch is in flight, or an isolated record is in failure handling."""
        is_running = self.running > sum(task.state == RUNNING for task in self.owned(self.stuck))
        return is_running or self._fetcher.is_acquiring or any(task.state == EXHAUSTED for task in self._isolated)

    def _must_wait(self) -> bool:
        return self.is_isolating and self._is_busy()

    def waits_for_slot(self, partition: PartitionState) -> bool:
        return super().waits_for_slot(partition) or self._must_wait()

    @property
    def has_ready(self) -> bool:
        return super().has_ready and not self._must_wait()

    def next_due(self) -> float | None:
        return None if self._must_wait() else super().next_due()


def _is_blocked(task: Task) -> bool:
    hold = task.partition.hold
    return hold is not None and hold.is_blocking
