"""What has become of each record that a handler is to have, and what may be committed.

Nothing here knows of a loop, a socket, a clock or chance: `now` (seconds) is handed in. Records come in, handlers end,
partitions come and go; the OffsetTracker says what may start, and what to commit. What holds at any time:

- The offset to be committed is that of the first record that isn't done. The text beside it says what is done beyond.
- Of one key and partition one record at a time is at work, in order, also while it waits to be tried again.
- What ends after its partition has gone counts for nothing, also if the same offset is read anew.
- Who begins with a partition says so first: that is committed before the first handler starts. So a record that ends
  its process each time is found out.
"""
from __future__ import annotations

import collections
import heapq
import itertools
from typing import Any, Callable, Collection, Dict, Hashable, Iterable, List, Optional, Set, Tuple

from kiel.processing import commit_metadata
from kiel.processing.circuit_breaker import CircuitBreaker
from kiel.processing.key_queues import KeyQueues
from kiel.processing.partition import (
    DONE,
    GIVEN_UP,
    NONE,
    RESTING,
    RUNNING,
    TO_FOLLOW,
    TP,
    WAITING,
    Commit,
    Partition,
    PartitionHold,
    Task,
)


class OffsetTracker:
    """:param concurrency: the most records at work
    :param max_attempts: after so many a record is given up
    :param backoff: attempts that have failed (from 1) -> seconds until the next one
    :param most_characters: of the text beside a committed offset
    :param is_exact: whether nothing that is done may be missing in that text: no more records of a partition start than
        it surely has room for
    """

    def __init__(
        self,
        concurrency: int,
        max_attempts: int,
        backoff: Callable[[int], float],
        max_characters: int = commit_metadata.MAX_CHARACTERS,
        is_exact: bool = False,
    ) -> None:
        self._concurrency, self._max_attempts, self._backoff = concurrency, max_attempts, backoff
        self.max_characters, self._is_exact, self._room = (
            max_characters,
            is_exact,
            commit_metadata.room(max_characters),
        )
        self.running = self.load = 0
        self.breaker = CircuitBreaker(backoff)
        self._partitions: Dict[TP, Partition] = {}
        self._queues: Dict[TP, KeyQueues[Task]] = {}
        # Those that have something ready, in turn
        self._turns: Dict[Partition, None] = collections.OrderedDict()
        self._resting: List[Tuple[float, int, Task]] = []
        # Those of which there may be something new to commit
        self._dirty: Dict[Partition, None] = collections.OrderedDict()
        self._numbers = itertools.count()

    def limit_metadata(self, max_characters: int) -> None:
        """Brokers take no longer ones."""
        self.max_characters, self._room = max_characters, commit_metadata.room(max_characters)
        if self._is_exact:
            for partition in self._partitions.values():
                partition.reset_budget()

    # -- partitions

    def begin(self, tp: TP, offset: int, text: str, end: int, source: Optional[TP] = None, delay: int = NONE) -> None:
        """The partition is this member's, which goes on at `offset`; `text` is committed beside that.

        `end` is the partition's. Nothing of it starts before what ``commits`` says is confirmed. One of a retry topic
        with that `delay` belongs to that of its `source`, whether that was begun with or not.
        """
        earlier = commit_metadata.read(text, offset, end)
        if end <= offset:
            # Nothing was there that could have ended a process.
            earlier = earlier._replace(begun=0)
        queues = self._queues.setdefault(source or tp, KeyQueues())
        partition = Partition(tp, earlier, self._concurrency, queues, source or tp, delay)
        if self._is_exact:
            partition.reset_budget()
        queues.partitions[delay] = self._partitions[tp] = partition
        self._dirty[partition] = None

    def close(self, tps: Iterable[TP]) -> List[Task]:
        """These are about to go: nothing of them starts any more. Gives the Tasks that are at work."""
        closing = [self._partitions[tp] for tp in tps]
        for partition in closing:
            partition.is_closing = True
            self._turns.pop(partition, None)
            self._dirty[partition] = None
        return [task for partition in closing for task in partition.tasks.values() if task.state == RUNNING]

    def drop(self, tps: Iterable[TP]) -> None:
        """These have gone: whatever their handlers end with counts for nothing, and their slots are free."""
        dropped = [self._partitions.pop(tp) for tp in tps]
        for partition in dropped:
            partition.is_over = True
            self.running -= partition.running
            self.load -= partition.load
            self._turns.pop(partition, None)
            self._dirty.pop(partition, None)
        for partition in dropped:
            for task in partition.queues.drop(partition):
                self._make_ready(task)
            if not partition.queues.partitions:
                del self._queues[partition.source]

    # -- records

    def has(self, tp: TP) -> bool:
        """Whether it was begun with."""
        return tp in self._partitions

    def of(self, sources: Collection[TP]) -> List[TP]:
        """Those that were begun with of these, and of what was put off of them."""
        return [tp for tp, partition in self._partitions.items() if partition.source in sources]

    def sources(self) -> Set[TP]:
        """What ``of`` knows."""
        return set(self._queues)

    def source_of(self, tp: TP) -> TP:
        """The partition that one of a retry topic belongs to; itself for any other."""
        return self._partitions[tp].source if tp in self._partitions else tp

    def partitions(self) -> List[Partition]:
        """Those that are this member's, by topic and number."""
        return [self._partitions[tp] for tp in sorted(self._partitions)]

    def position(self, tp: TP) -> int:
        """The offset behind the last record that came."""
        return self._partitions[tp].position

    def add(
        self, tp: TP, offset: int, key: Optional[Hashable], record: Any, weight: int = 1, now: float = 0.0,
        before: int = 0,
    ) -> bool:  # fmt: skip
        """A record has come; gives whether it is to be handled. Those of a partition come in order.

        Records with the same `key` are handled one after the other, those with None side by side. `weight` is what
        counts for ``is_enough``, and `before` how often it has failed before it came into this topic.
        """
        partition = self._partitions[tp]
        attempts = partition.received(offset)
        if partition.delay != NONE:
            partition.queues.received(key, partition.delay, offset)
        if attempts is None:
            self._dirty[partition] = None
            return False
        task = partition.tasks[offset] = Task(partition, offset, key, record, weight, now, attempts, before)
        partition.load += weight
        self.load += weight
        if partition.queues.enter(task):
            self._make_ready(task)
        elif partition.delay != NONE:
            # Where a younger one has its key, and no room to start, this one goes first.
            holder = partition.queues.holder(task)
            if holder.state == WAITING and holder.partition is not partition:
                holder.partition.may_block_older = True
                self._give_turn(holder.partition)
        return True

    def passed(self, tp: TP, position: int, is_done: bool = False) -> None:
        """There is nothing more before this offset: transactions' markers lie there, or what was compacted.

        Or else a record that `is_done`, though it didn't come here.
        """
        partition = self._partitions[tp]
        if position > partition.position:
            partition.position = position
            if is_done:
                partition.received_count += 1
                partition.reach = position
            self._dirty[partition] = None

    def note_retry(self, tp: TP, key: Optional[Hashable], delay: int, offset: int) -> None:
        """A record of `tp` (no retry topic's) is in the retry topic with that delay, at that offset.

        Later ones of its key go there, too, until it has come from there.
        """
        self._queues[tp].note_retry(key, delay, offset)

    def _make_ready(self, task: Task) -> None:
        task.state = WAITING
        hold = task.partition.hold
        if hold is not None and hold.task is task:
            task.partition.ready.appendleft(task)
        else:
            task.partition.ready.append(task)
        self._give_turn(task.partition)

    def _make_ready_again(self, task: Task) -> None:
        # Older ones of its key may have come meanwhile.
        task.partition.may_block_older = True
        self._make_ready(task)

    def _give_turn(self, partition: Partition) -> None:
        if partition.ready and not (partition.is_closing or partition.is_held):
            self._turns.setdefault(partition)

    def is_full(self, tp: TP, most: int) -> bool:
        """Whether more of the partition would leave too little room for others, of `most` (by weight) in all.

        It may have half of what the others leave, and a fair part even where they leave nothing.
        """
        partition = self._partitions[tp]
        left, fair = most - (self.load - partition.load), most / len(self._partitions)
        return partition.load > 0 and partition.load >= max(left / 2, fair / 4)

    def room(self, most: int) -> int:
        """How many records to ask for next, of `most` in all: a few even where there is none, for new partitions."""
        if self.load >= 2 * most:
            # Large records: ten of every partition would exceed the memory limit many times over.
            return 1
        return max(10, min(most // 4, most - self.load))

    # -- handlers

    def take(self, now: float) -> List[Task]:
        """The Tasks whose handlers are to start now.

        No handler starts for one that is GIVEN_UP, which has failed too often before, under an earlier owner, nor for
        one that is TO_FOLLOW others into a retry topic.
        """
        while self._resting and self._resting[0][0] <= now:
            _, _, rested = heapq.heappop(self._resting)
            if rested.state == RESTING and not rested.partition.is_over:
                self._make_ready_again(rested)
        started = []
        while self._turns and self._has_slot(now):
            partition = next(iter(self._turns))
            del self._turns[partition]
            task = self._next(partition)
            if task is not None:
                started.append(task)
                self._give_turn(partition)
                if task.state == RUNNING:
                    self.breaker.started(task)
        return started

    def _has_slot(self, now: float) -> bool:
        return self._may_try() and (now >= self.breaker.next_try or not self.breaker.is_open)

    def _may_try(self) -> bool:
        return self.running < self._concurrency and self.breaker.may_try()

    def _next(self, partition: Partition) -> Optional[Task]:
        """What starts next of a partition that has something ready; None if that has to wait."""
        if partition.hold is not None and partition.hold.is_blocking:
            return None
        if partition.isolating and partition.running:
            return None
        if self.breaker.is_open and not partition.isolating:
            # Those first that haven't failed: it may be the others' fault after all.
            fresh = next((each for each in partition.ready if not self.breaker.has_failed(each)), None)
            if fresh is not None:
                partition.ready.remove(fresh)
                partition.ready.appendleft(fresh)
        if partition.ready[0].offset >= partition.limit and not self._choose_fitting(partition):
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
        if task.attempts >= self._max_attempts and not task.is_counted:
            partition.ready.popleft()
            task.state = GIVEN_UP
            return task
        if partition.isolating and partition.announced is not task:
            # The attempt is committed before it starts: should it end this process, the next owner knows.
            partition.announced, partition.is_held, partition.offered = task, True, None
            self._dirty[partition] = None
            task.attempts, task.is_counted = task.attempts + 1, True
            return None
        partition.ready.popleft()
        partition.announced = None
        self._run(task)
        return task

    def _choose_fitting(self, partition: Partition) -> bool:
        """Put one first whose end the text has room for; gives whether there is one."""
        first = partition.ready[0]
        if first.offset not in partition.harmless:
            if first.offset >= partition.seen or not partition.chances:
                if partition.running > partition.few:
                    return False
                partition.plan_budget(self._room)
            if first.offset < partition.limit:
                return True
            if partition.chances:
                partition.chances -= 1
            else:
                found = next((each for each in partition.ready if each.offset in partition.harmless), None)
                if found is None:
                    self._yield_to_older(partition)
                    return False
                partition.ready.remove(found)
                partition.ready.appendleft(found)
                first = found
        partition.reach = max(partition.reach, first.offset + 1)
        return True

    def _yield_to_older(self, partition: Partition) -> None:
        """Nothing that is ready has room to start, so nothing older, in a retry topic, is to wait for it.

        Else the two partitions could wait for each other for good.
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
        """Up to so many that come right behind a Task that has started, of its key: they have started, too."""
        following = task.partition.queues.take(task, most)
        for each in following:
            self._run(each)
        return following

    def done(self, task: Task) -> None:
        """The record was handled, or what was given up is kept elsewhere."""
        partition = task.partition
        if partition.is_over:
            return
        if task.state == RUNNING:
            self.breaker.end()
        if partition.hold is not None:
            self.release(task)
        self._free(task)
        task.state, task.record = DONE, None
        del partition.tasks[task.offset]
        partition.load -= task.weight
        self.load -= task.weight
        if partition.isolating:
            partition.isolating = partition.isolating - 1 if partition.tasks else 0
        following = partition.queues.leave(task)
        if following is not None:
            self._make_ready(following)
        self._give_turn(partition)

    def failed(self, task: Task, now: float, after: float = 0.0, is_final: bool = False) -> bool:
        """The handler has failed: gives whether the record is given up.

        Else it is tried again, `after` seconds from now or later. What is given up still keeps its key, until ``done``
        says that it is seen to.
        """
        partition = task.partition
        if partition.is_over:
            return False
        # (One that has failed before says nothing new, and most that are in retry topics will fail for good.)
        is_first = not is_final and partition.delay == NONE and task.attempts == task.is_counted
        self.breaker.failed(task, now, is_first)
        self._free(task)
        if self.breaker.is_open and not is_final:
            task.attempts -= task.is_counted
        else:
            task.attempts += not task.is_counted
        task.is_counted = False
        if is_final or task.attempts >= self._max_attempts:
            task.state = GIVEN_UP
        else:
            self._rest(task, now + max(after, self._backoff(max(1, task.attempts))))
        self._give_turn(partition)
        return task.state == GIVEN_UP

    def _rest(self, task: Task, due: float) -> None:
        task.state = RESTING
        heapq.heappush(self._resting, (due, next(self._numbers), task))

    def part(self, tasks: List[Task], due: float) -> None:
        """A list of records has failed: from `due` on each is tried alone, which tells whose fault it was."""
        for task in tasks:
            task.is_alone = True
        self._put_back(tasks, lambda task: self._rest(task, due))

    def cancelled(self, tasks: List[Task]) -> None:
        """Their handler was ended by a rebalance or a shutdown: that is no attempt."""
        _refund_attempts(tasks)
        self._put_back(tasks, self._make_ready_again)

    def hold(self, hold: PartitionHold, tasks: List[Task], due: float) -> None:
        """Put `tasks` back without using an attempt, and hold their partition. The hold's task is retried at `due`."""
        hold.task.partition.hold = hold
        _refund_attempts(tasks)
        self._put_back(tasks, lambda task: self._rest(task, due) if task is hold.task else self._make_ready_again(task))

    def release(self, task: Task) -> None:
        """End the hold on the task's partition, if it waits for this task."""
        partition = task.partition
        if partition.hold is not None and partition.hold.task is task and not partition.is_over:
            partition.hold = None
            # Records that were put back went to the end of the queue.
            partition.ready = collections.deque(sorted(partition.ready, key=lambda each: each.offset))
            self._give_turn(partition)

    def _put_back(self, tasks: List[Task], start: Callable[[Task], None]) -> None:
        """The last one first: of a key, the first one is to start again, and the others wait for it."""
        for task in reversed(tasks):
            if task.partition.is_over:
                continue
            self._free(task)
            if task.is_following:
                task.state = WAITING
                task.partition.queues.part(task)
            else:
                start(task)
            # What isn't at work takes less room in the text, so others may fit by now.
            self._give_turn(task.partition)

    def _free(self, task: Task) -> None:
        self._dirty[task.partition] = None
        if task.state == RUNNING:
            task.partition.running -= 1
            self.running -= 1

    def next_due(self) -> Optional[float]:
        """When ``take`` may give something though nothing has ended meanwhile; None if it won't."""
        due = [self._resting[0][0]] if self._resting else []
        if self.breaker.is_open and self._turns and self._may_try():
            due.append(self.breaker.next_try)
        return min(due, default=None)

    def counts(self) -> Dict[str, int]:
        """{"running", "waiting", "retrying"} records."""
        resting = sum(task.state == RESTING and not task.partition.is_over for _, _, task in self._resting)
        undone = sum(len(partition.tasks) for partition in self._partitions.values())
        return {"running": self.running, "waiting": undone - self.running - resting, "retrying": resting}

    # -- commits

    def offsets(self) -> Dict[TP, int]:
        """Where each partition goes on if all begins anew."""
        return {tp: partition.offset for tp, partition in self._partitions.items()}

    def confirmed(self) -> Dict[TP, int]:
        """Where each partition goes on by what is committed."""
        return {tp: partition.confirmed_offset for tp, partition in self._partitions.items()}

    @property
    def has_changes(self) -> bool:
        """Whether ``commits`` may have something."""
        return bool(self._dirty)

    def commits(self) -> Dict[TP, Commit]:
        """What has changed since it was committed."""
        found = {}
        for partition in list(self._dirty):
            metadata = partition.metadata()
            commit = Commit(metadata.offset, commit_metadata.write(metadata, self.max_characters, self._is_exact))
            if partition.is_held or commit != partition.committed:
                found[partition.tp] = partition.offered = commit
            else:
                del self._dirty[partition]
        return found

    def commit_again(self, tps: Iterable[TP]) -> None:
        """What is committed of these may be forgotten."""
        for partition in [self._partitions[tp] for tp in tps]:
            partition.committed = None
            self._dirty[partition] = None

    def confirm(self, tp: TP, commit: Commit) -> None:
        """It was committed. What has ended since ``commits`` gave it is in the next one."""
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
