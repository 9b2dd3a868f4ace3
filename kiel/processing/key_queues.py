"""Which record of a key comes next: one at a time, and the oldest first.

A record that is to be tried much later goes into a retry topic, and what comes after it of its key goes there behind
it. So what has the longer delay is always older: of the records of a key that are here, the one of the topic with the
longest delay is first. While some are in such a topic and aren't here, those with a shorter delay have to follow them.
"""
from __future__ import annotations

import collections
from typing import Deque, Dict, Generic, Hashable, List, Optional, Protocol, TypeVar


class Origin(Protocol):
    """The state that the queues read from a record's partition."""

    delay: int
    position: int
    is_over: bool


class Queued(Protocol):
    """The state that the queues use of a record."""

    key: Optional[Hashable]
    is_alone: bool
    is_following: bool

    @property
    def partition(self) -> Origin: ...


T = TypeVar("T", bound=Queued)


class KeyQueues(Generic[T]):
    """Those of a partition and of what was put off of it: ``partitions`` is {delay: Partition}."""

    def __init__(self) -> None:
        self.partitions: Dict[int, Origin] = {}
        self._first: Dict[Hashable, T] = {}
        self._waiting: Dict[Hashable, Deque[T]] = {}
        # {key: {delay: the offset of the last record with that key there}}
        self._retry_offsets: Dict[Hashable, Dict[int, int]] = {}

    def enter(self, task: T) -> bool:
        """Whether the record may start; else it waits for others."""
        key = task.key
        if key is None:
            return True
        if key not in self._first:
            self._first[key] = task
            return True
        self._wait(task, True)
        return False

    def _wait(self, task: T, is_new: bool) -> None:
        """Have it wait behind what is older; one that isn't new comes before all others of its own topic."""
        queue, delay = self._waiting.setdefault(task.key, collections.deque()), task.partition.delay
        if is_new and (not queue or queue[-1].partition.delay >= delay):
            queue.append(task)
        else:
            longer = [other.partition.delay for other in queue if other.partition.delay >= delay]
            queue.insert(len(longer) if is_new else len(longer) - longer.count(delay), task)

    def leave(self, task: T) -> Optional[T]:
        """It is done, or has gone: the next one of its key, which may start."""
        key = task.key
        if key is None or task.is_following:
            return None
        queue = self._waiting.get(key)
        while queue:
            following = queue.popleft()
            if not following.partition.is_over:
                self._first[key] = following
                return following
        self._waiting.pop(key, None)
        del self._first[key]
        return None

    def holder(self, task: T) -> T:
        """The first one of its key, which it waits for."""
        return self._first[task.key]

    def older(self, task: T) -> Optional[T]:
        """One that has come since, and is to start in place of the first one, which waits again."""
        queue = self._waiting.get(task.key)
        while queue and queue[0].partition.is_over:
            queue.popleft()
        if not queue or queue[0].partition.delay <= task.partition.delay:
            return None
        older = self._first[task.key] = queue.popleft()
        self._wait(task, False)
        return older

    def drop(self, partition: Origin) -> List[T]:
        """The partition is over: those that may start now, of others."""
        del self.partitions[partition.delay]
        found = [self.leave(task) for task in list(self._first.values()) if task.partition is partition]
        return [task for task in found if task is not None]

    # -- lists of records of one key

    def take(self, task: T, most: int) -> List[T]:
        """Up to so many of those behind the first one, to be handled along with it."""
        queue = self._waiting.get(task.key)
        taken: List[T] = []
        while queue and len(taken) < most and not queue[0].is_alone:
            taken.append(queue.popleft())
            taken[-1].is_following = True
        return taken

    def count(self, task: T) -> int:
        """How many wait behind it."""
        return len(self._waiting.get(task.key, ()))

    def part(self, following: T) -> None:
        """It was in a list, and waits again: the last one of that comes first."""
        following.is_following = False
        self._wait(following, False)

    # -- what was put off

    def note_retry(self, key: Optional[Hashable], delay: int, offset: int) -> None:
        """A record of the key is in the retry topic with that delay, at that offset."""
        partition = self.partitions.get(delay)
        # (Where it isn't read, since somebody has deleted the topic, nothing can follow.)
        if key is not None and partition is not None and offset >= partition.position:
            offsets = self._retry_offsets.setdefault(key, {})
            offsets[delay] = max(offset, offsets.get(delay, 0))

    def received(self, key: Optional[Hashable], delay: int, offset: int) -> None:
        """... and has come from there."""
        offsets = self._retry_offsets.get(key)
        if offsets is not None and offsets.get(delay, offset + 1) <= offset:
            del offsets[delay]
            if not offsets:
                del self._retry_offsets[key]

    def delay_to_follow(self, task: T) -> Optional[int]:
        """That of the retry topic in which older records of its key are, and none in one with a shorter delay."""
        offsets = self._retry_offsets.get(task.key)
        if offsets is None:
            return None
        for delay in sorted(offsets):
            if delay not in self.partitions or offsets[delay] < self.partitions[delay].position:
                # They have come.
                del offsets[delay]
            elif delay > task.partition.delay:
                return delay
        if not offsets:
            del self._retry_offsets[task.key]
        return None
