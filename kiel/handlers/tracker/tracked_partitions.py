"""The source and retry partitions that ``process()`` owns: their buffered records, and the offsets to commit."""

import collections
import math
from collections.abc import Callable, Collection, Hashable, Iterable

from kiel.handlers.tracker import commit_metadata
from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.buffer_usage import BufferUsage
from kiel.handlers.tracker.key_queues import KeyQueues
from kiel.handlers.tracker.partition_state import NO_LIMIT, NONE, RUNNING, WAITING, Commit, Entry, PartitionState, Task
from kiel.type_aliases import TP
lazy from kiel.protocol.records.record_interface import Record


class TrackedPartitions:
    """The part of the RecordTracker that starts no records.

    ``is_open`` is the gate: it returns whether handlers may start for a source partition. Its owner sets it, and calls
    ``reopen`` when it may have become true. ``on_queued``, if set, is called with the Task that holds the key of
    each new record that must wait. ``on_held`` is called when a partition's records begin to wait for its next commit.
    ``on_truncated`` is called with a partition whose commit metadata omits finished records.

    :param concurrency: maximum number of running records
    :param max_attempts: number of attempts before a record's retries are exhausted
    :param schedule: times the retries and limits the rate
    :param max_characters: maximum length of the commit metadata
    :param is_exact: whether the metadata must list every finished record. A record then starts only if its completion
        is certain to fit
    :param buffer: limits the memory of unfinished records
    """

    def __init__(
        self,
        concurrency: int,
        max_attempts: int,
        schedule: BackoffScheduler,
        max_characters: int = commit_metadata.MAX_CHARACTERS,
        is_exact: bool = False,
        buffer: BufferUsage | None = None,
    ) -> None:
        self._concurrency = concurrency
        self._max_attempts = max_attempts
        self._is_exact = is_exact
        self._schedule = schedule
        self.breaker = schedule.breaker
        self.buffer = buffer or BufferUsage()
        self.running = 0
        # Partitions with ready records, in round-robin order
        self._turns: collections.OrderedDict[PartitionState, None] = collections.OrderedDict()
        self.is_open: Callable[[TP], bool] = lambda source: True
        self.on_queued: Callable[[Task], None] | None = None
        self.on_held: Callable[[], None] = lambda: None
        self.on_truncated: Callable[[PartitionState], None] = lambda partition: None
        # Partitions that have given up their turn because the gate was closed
        self._withheld: dict[PartitionState, None] = {}
        self._partitions: dict[TP, PartitionState] = {}
        self._queues: dict[TP, KeyQueues] = {}
        # Partitions that may have changed since their last commit
        self._dirty: dict[PartitionState, None] = {}
        self.limit_metadata(max_characters)

    def limit_metadata(self, max_characters: int) -> None:
        """Lower the maximum metadata length to what the brokers accept."""
        self.max_characters = max_characters
        self._metadata_bytes = commit_metadata.room(max_characters)
        if self._is_exact:
            for partition in self._partitions.values():
                partition.reset_budget()

    # -- partitions

    def begin(self, tp: TP, offset: int, text: str, end: int, source: TP | None = None, delay: int = NONE) -> None:
        """Start tracking a partition at `offset`, with the commit metadata `text` and the end offset `end`.

        No record starts until the partition's first commit is confirmed. A retry partition has a `delay` and belongs to
        its `source` partition, which need not be tracked yet.
        """
        earlier = commit_metadata.read(text, offset, end)
        if end <= offset:
            # There was no record that could have crashed a process.
            earlier = earlier._replace(begun=0)
        queues = self._queues.setdefault(source or tp, KeyQueues())
        partition = PartitionState(tp, earlier, self._concurrency, queues, source or tp, delay)
        if self._is_exact:
            partition.reset_budget()
        queues.partitions[delay] = partition
        self._partitions[tp] = partition
        self._dirty[partition] = None
        self.on_held()

    def begin_rewound(self, previous: PartitionState, target: int, max_records: int, now: float) -> None:
        """Track a dropped source partition again, with only its progress before the offset `target`.

        Unfinished records stay buffered, because another seek could skip them during a reread. Deferred records, and
        those beyond `max_records`, must be read again from ``position``. The start count begins anew.
        """
        tp = previous.tp
        progress = commit_metadata.truncated(previous.metadata(), target)
        self.begin(tp, progress.offset, "", target)
        partition = self._partitions[tp]
        # If no further commit succeeds, the consumer must return to this one.
        partition.committed = previous.committed
        tasks = list(previous.tasks.values())
        end = target
        if len(tasks) > max_records:
            end = min(end, tasks[max_records].offset)
        if previous.overflow:
            end = min(end, next(previous.overflow.ranges())[0])
        after_finished = {stop for _, stop in progress.done}
        for task in tasks:
            if task.offset >= end:
                break
            self.passed(tp, task.offset, is_done=task.offset in after_finished)
            self.add(tp, task.offset, task.key, task.record, task.weight, now)
        self.passed(tp, end, is_done=end in after_finished)
        partition.skip((first, stop) for first, stop in progress.done if stop > end)

    def begin_rolled_back(self, previous: PartitionState, first_aborted: int, target: int) -> None:
        """Like ``begin_rewound``, if output before `target` is aborted. Uncommitted records must be read again."""
        commit = previous.committed
        assert commit is not None  # No record starts before the first commit.
        progress = commit_metadata.truncated(commit_metadata.read(commit.text, commit.offset, NO_LIMIT), target)
        start = min(previous.offset, first_aborted)
        self.begin(previous.tp, start, "", target)
        partition = self._partitions[previous.tp]
        partition.committed = commit
        partition.skip((first, stop) for first, stop in progress.done if stop > start)

    def keep_finished(self, tasks: Iterable[Task]) -> None:
        """Move finished Tasks of a rewound partition to its new state, so that their output is still committed."""
        for task in tasks:
            task.partition = self._partitions[task.tp]

    def close(self, tps: Iterable[TP]) -> list[Task]:
        """Start no more records of these partitions, which are being revoked. Return their running Tasks."""
        closing = [self._partitions[tp] for tp in tps]
        for partition in closing:
            partition.is_closing = True
            self._withhold(partition)
            self._dirty[partition] = None
        return [task for partition in closing for task in partition.tasks.values() if task.state == RUNNING]

    def may_start(self, task: Task) -> bool:
        """Whether the record's handler may be called now. An executor's thread may ask."""
        return self._is_runnable(task.partition)

    def _is_runnable(self, partition: PartitionState) -> bool:
        return not partition.is_closing and self.is_open(partition.source)

    def _withhold(self, partition: PartitionState) -> None:
        if partition.announced is not None:
            # Its attempt was counted in advance, and will not be made.
            refund_attempts([partition.announced])
            partition.announced = None
            self._dirty[partition] = None
        self._turns.pop(partition, None)
        self._withheld[partition] = None

    def reopen(self) -> None:
        """Return their turns to the partitions whose gate has opened, and set the others' buffer space aside."""
        for partition in [each for each in self._withheld if self._is_runnable(each)]:
            del self._withheld[partition]
            self._restore_order(partition)
        self.buffer.set_withheld(sum(each.load for each in self._withheld))

    def _restore_order(self, partition: PartitionState) -> None:
        """Records that were put back went to the end of the queue."""
        first = partition.hold and partition.hold.task
        partition.ready = collections.deque(sorted(partition.ready, key=lambda each: (each is not first, each.offset)))
        self._give_turn(partition)

    def drop(self, tps: Iterable[TP]) -> None:
        """Stop tracking these partitions, free their concurrency slots, and ignore their handlers' outcomes."""
        dropped = [self._partitions.pop(tp) for tp in tps]
        for partition in dropped:
            partition.is_closing = True
            partition.is_over = True
            self.running -= partition.running
            self.buffer.load -= partition.load
            self.buffer.parked -= partition.parked
            self._turns.pop(partition, None)
            self._withheld.pop(partition, None)
            self._dirty.pop(partition, None)
        for partition in dropped:
            for task in partition.queues.drop(partition):
                if not task.partition.is_over:
                    self._make_ready(task)
            if not partition.queues.partitions:
                del self._queues[partition.source]
        self._schedule.prune(lambda task: not task.partition.is_over)

    @staticmethod
    def owned(tasks: Iterable[Task]) -> list[Task]:
        """Return the Tasks whose partitions have not been dropped. The outcomes of the others must be ignored."""
        return [task for task in tasks if not task.partition.is_over]

    def has(self, tp: TP) -> bool:
        """Whether the partition is tracked."""
        return tp in self._partitions

    def of(self, sources: Collection[TP]) -> list[TP]:
        """Return the tracked partitions among `sources` and their retry partitions."""
        return [tp for tp, partition in self._partitions.items() if partition.source in sources]

    def sources(self) -> set[TP]:
        """Return the source partitions of all tracked partitions."""
        return set(self._queues)

    def source_of(self, tp: TP) -> TP:
        """Return a retry partition's source partition, or `tp` itself for any other."""
        return self._partitions[tp].source if tp in self._partitions else tp

    def partitions(self) -> list[PartitionState]:
        """Return the tracked partitions, sorted by topic and number."""
        return [self._partitions[tp] for tp in sorted(self._partitions)]

    def partition(self, tp: TP) -> PartitionState:
        """Return a tracked partition."""
        return self._partitions[tp]

    def position(self, tp: TP) -> int:
        """Return the offset at which the consumer continues."""
        partition = self._partitions[tp]
        return partition.position if partition.overflow is None else partition.overflow.cursor

    def is_idle_at(self, tp: TP, position: int) -> bool:
        """Whether the partition is tracked up to `position`, and has no unfinished record."""
        partition = self._partitions.get(tp)
        if partition is None:
            return False
        return partition.position == position and not partition.tasks and partition.overflow is None

    def passed(self, tp: TP, position: int, is_done: bool = False) -> None:
        """Advance to `position`, past transaction markers or compacted offsets.

        With `is_done`, it skips a record that is finished although it was never added.
        """
        partition = self._partitions[tp]
        if partition.overflow is not None and position > partition.overflow.cursor:
            partition.overflow.advance(position)
            self._dirty[partition] = None
        if position > partition.position:
            partition.position = position
            if is_done:
                partition.received_count += 1
                partition.reach = position
            self._dirty[partition] = None
            for task in partition.queues.unblock_all() if partition.delay != NONE else ():
                self._make_ready_again(task)

    def note_retry(self, tp: TP, key: Hashable | None, delay: int, offset: int) -> None:
        """Record that a record of source partition `tp` is at `offset` in the retry topic for `delay`.

        Later records of its key follow it there until it has been read back.
        """
        self._queues[tp].note_retry(key, delay, offset)

    # -- records

    def add(
        self,
        tp: TP,
        offset: int,
        key: Hashable | None,
        record: Record,
        weight: float = 1,
        now: float = 0.0,
        before: int = 0,
        error: str | None = None,
        origin: int | None = None,
    ) -> bool:
        """Add a partition's next record, as for ``extend``. Return False if it is finished or already buffered.

        A record from a retry topic has its source offset as `origin`. `before` and `error` describe the attempts that
        failed before it entered that topic.
        """
        is_new = bool(self.extend(tp, [(offset, key, record, weight)], now))
        task = self._partitions[tp].tasks.get(offset)
        if is_new and task is not None:
            task.before = before
            task.error = error
            task.origin = offset if origin is None else origin
        return is_new

    def extend(self, tp: TP, entries: Iterable[Entry], now: float) -> int:
        """Add a partition's next records, in offset order. Return how many are new.

        Records with the same key run sequentially, and those with None concurrently. The weight counts for ``is_full``.
        """
        partition = self._partitions[tp]
        buffer = self.buffer
        count = 0
        tasks = partition.tasks
        queues = partition.queues
        is_retry = partition.delay != NONE
        for offset, key, record, weight in entries:
            is_reread = offset < partition.position
            attempts = partition.received(offset)
            if is_retry:
                queues.received(key, partition.delay, offset)
                blocked = queues.unblock(key)
                if blocked is not None:
                    self._make_ready_again(blocked)
            if attempts is None:
                self._dirty[partition] = None
                continue
            count += 1
            if buffer.parked >= buffer.defer_from or partition.overflow is not None:
                if buffer.defer(partition, key, offset, now):
                    continue
            task = Task(partition, offset, key, record, weight, now)
            task.attempts = attempts
            tasks[offset] = task
            if is_reread:
                task.number = -1
                partition.is_unsorted = True
            if partition.not_before:
                task.not_before = partition.not_before.pop(offset, 0.0)
                task.backoff = partition.backoffs.pop(offset, math.inf)
            partition.load += weight
            buffer.load += weight
            holder = queues.enter(task)
            if holder is task:
                partition.ready.append(task)
                continue
            if self.on_queued is not None:
                self.on_queued(holder)
            if buffer.can_park(task, holder):
                self._set_parked(task, True)
            # This record goes first if a newer one holds its key and has no metadata budget to start.
            if is_retry and holder.state == WAITING and holder.partition is not partition:
                holder.partition.may_block_older = True
                self._give_turn(holder.partition)
        self._give_turn(partition)
        return count

    def _set_parked(self, task: Task, is_parked: bool) -> None:
        if task.is_parked != is_parked:
            task.is_parked = is_parked
            self.buffer.move(task, 1 if is_parked else -1)

    def _park_key(self, head: Task) -> None:
        """Park a record that cannot run now, and those that wait for it."""
        for task in [head, *(each for each in head.partition.queues.behind(head) if not each.is_parked)]:
            self._set_parked(task, True)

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

    def _give_turn(self, partition: PartitionState) -> None:
        if partition.ready and not (partition.is_held or partition in self._withheld or partition.is_over):
            self._turns[partition] = None

    def is_full(self, tp: TP, capacity: int, now: float) -> bool:
        """Whether the partition has used its part of a buffer with a total weight of `capacity`."""
        return self.buffer.is_full(self._partitions[tp], capacity, len(self._partitions), now)

    def waits_for_slot(self, partition: PartitionState) -> bool:
        """Whether the partition's ready records wait only for a concurrency slot or the rate limit."""
        return partition in self._turns

    def lacks_budget(self, partition: PartitionState) -> bool:
        """Whether ready records wait for space in the commit metadata, or for the isolation of a poison pill."""
        has_other_reason = partition in self._turns or partition in self._withheld or partition.is_held
        return bool(partition.ready) and not (has_other_reason or partition.hold)

    def blocked(self) -> list[TP]:
        """Return the partitions in which failing records have filled the commit metadata or their buffer."""
        found = []
        for tp, each in self._partitions.items():
            is_full = self.lacks_budget(each) or self.buffer.is_parked_full(each, len(self._partitions))
            if is_full and each not in self._withheld and each.tasks and next(iter(each.tasks.values())).has_failed:
                found.append(tp)
        return found

    def busy_heads(self, full: Collection[TP]) -> list[Task]:
        """Return the oldest record of each `full` partition that busy keys keep from using free concurrency slots."""
        if self.running >= self._concurrency:
            return []
        found = []
        for tp, partition in self._partitions.items():
            if tp not in full or partition.ready:
                continue
            head = partition.tasks.get(partition.offset)
            if head is not None and head.state == RUNNING and not head.is_failing and partition.queues.count(head):
                found.append(head)
        return found

    # -- commits

    def offsets(self) -> dict[TP, int]:
        """Return the offset of each partition's first unfinished record."""
        return {tp: partition.offset for tp, partition in self._partitions.items()}

    def confirmed(self) -> dict[TP, int]:
        """Return each partition's last confirmed committed offset."""
        return {tp: partition.confirmed_offset for tp, partition in self._partitions.items()}

    @property
    def has_changes(self) -> bool:
        """Whether ``commits`` may return anything."""
        return bool(self._dirty)

    @property
    def needs_early_commit(self) -> bool:
        """Whether a partition's records wait for its next commit, or its progress must outlast a likely crash."""
        return any(each.is_held or each.follows_early_crash for each in self._dirty)

    def commits(self, excluded: Collection[str] = ()) -> dict[TP, Commit]:
        """Return a Commit for each partition that has changed since its last commit, except for some topics."""
        found = {}
        for partition in [each for each in self._dirty if each.tp[0] not in excluded]:
            metadata = partition.metadata()
            # The metadata shows a later consume() that records may be waiting in retry topics.
            has_retries = partition.delay == NONE and len(partition.queues.partitions) > 1
            text = commit_metadata.write(metadata, self.max_characters, self._is_exact, is_required=has_retries)
            if partition.is_truncated(metadata, text):
                self.on_truncated(partition)
            commit = Commit(metadata.offset, text)
            if partition.is_held or commit != partition.committed:
                found[partition.tp] = commit
                partition.offered = commit
            else:
                del self._dirty[partition]
        return found

    def confirm(self, tp: TP, commit: Commit) -> None:
        """Record a successful commit. Records that finished after ``commits`` returned it go into the next one."""
        partition = self._partitions.get(tp)
        if partition is None:
            return
        if partition.offered is None and partition.committed is None:
            # The partition was dropped and begun again while this commit was in flight.
            return
        partition.committed = commit
        if partition.is_held and commit == partition.offered:
            partition.is_held = False
            self._give_turn(partition)

    def commit_again(self, tps: Iterable[TP]) -> None:
        """Commit these partitions again so that their offsets do not expire."""
        for partition in [self._partitions[tp] for tp in tps]:
            partition.committed = None
            self._dirty[partition] = None


def refund_attempts(tasks: list[Task]) -> None:
    """Undo attempts that were counted in advance."""
    for task in tasks:
        task.attempts -= task.is_counted
        task.is_counted = False
