"""Per-key ordering: one record of a key runs at a time, oldest first.

When a record goes to a retry topic, later records of its key follow it there. A record from a topic with a longer delay
is therefore always older, and runs first. While a retry topic has unread records of a key, records of that key from
topics with a shorter delay must follow them.

A busy key would follow for ever. So once one of its records from a retry topic has succeeded, the key is recovering:
its newer records stay in memory, blocked until the rest has been read back.

Suppose that A, B and C have the same key, and A has gone to a retry topic:

1. B arrives while A waits. kiel writes B to the retry topic too, without calling the handler, so that B cannot overtake
   A.
2. After the delay, A succeeds. B runs next, without a delay of its own. If B exhausts its attempts, it moves on to the
   next delay.
3. C arrives after A has succeeded. kiel does not write it to the retry topic: C waits in memory until B has finished.

If another key's failed record lies between A and B in the retry topic, B waits for that record's delay to end, which
takes at most one more delay.
"""

import collections
import itertools
from collections.abc import Hashable, Iterable

lazy from kiel.handlers.tracker.partition_state import PartitionState, Task


class KeyQueues:
    """The queues shared by a source partition and its retry partitions. ``partitions`` holds these by delay."""

    def __init__(self) -> None:
        self.partitions: dict[int, PartitionState] = {}
        self._first: dict[Hashable, Task] = {}
        self._waiting: dict[Hashable, collections.deque[Task]] = {}
        # {delay: {key: offset of the key's last record in that retry topic}}
        self._retry_offsets: dict[int, dict[Hashable, int]] = {}
        self._recovering: set[Hashable] = set()
        self._blocked: dict[Hashable, Task] = {}

    def enter(self, task: Task) -> Task:
        """Add a record and return the head of its key's queue. The record may start if it is the head."""
        head = task if task.key is None else self._first.setdefault(task.key, task)
        if head is not task:
            self._wait(task, True)
        return head

    def _wait(self, task: Task, is_new: bool) -> None:
        """Queue the record behind older ones. A requeued record precedes all others from its own topic."""
        queue = self._waiting.setdefault(task.key, collections.deque())
        delay = task.partition.delay
        if is_new and (not queue or queue[-1].partition.delay >= delay):
            queue.append(task)
        else:
            shortest = delay if is_new else delay + 1
            ahead = itertools.takewhile(lambda other: other.partition.delay >= shortest, queue)
            queue.insert(sum(1 for _ in ahead), task)

    def leave(self, task: Task) -> Task | None:
        """Remove a key's finished or dropped head. Return its key's next record, which may now start."""
        key = task.key
        if key is None:
            return None
        if key in self._waiting:
            queue = self._waiting[key]
            if queue:
                following = queue.popleft()
                self._first[key] = following
                return following
            del self._waiting[key]
        del self._first[key]
        return None

    def head(self, key: Hashable | None) -> Task | None:
        """Return the record that holds the key, or None."""
        return self._first.get(key)

    def behind(self, task: Task) -> Iterable[Task]:
        """Return the records that wait for the head of the task's key."""
        return self._waiting.get(task.key, ())

    def older(self, task: Task) -> Task | None:
        """If an older record of the key has arrived, make it the head, requeue `task`, and return the new head."""
        queue = self._waiting.get(task.key)
        if not queue or queue[0].partition.delay <= task.partition.delay:
            return None
        older = queue.popleft()
        self._first[task.key] = older
        self._wait(task, False)
        return older

    def drop(self, partition: PartitionState) -> list[Task]:
        """Remove a partition. Return the records of other partitions that this unblocks."""
        del self.partitions[partition.delay]
        self._retry_offsets.pop(partition.delay, None)
        for key, queue in self._waiting.items():
            self._waiting[key] = collections.deque(task for task in queue if task.partition is not partition)
        self._blocked = {key: task for key, task in self._blocked.items() if task.partition is not partition}
        found = [self.leave(task) for task in list(self._first.values()) if task.partition is partition]
        return [task for task in found if task is not None] + self.unblock_all()

    # -- batches of one key

    def take(self, task: Task, limit: int) -> list[Task]:
        """Remove and return up to `limit` records behind the head, to join its batch."""
        queue = self._waiting.get(task.key)
        taken: list[Task] = []
        while queue and len(taken) < limit:
            following = queue[0]
            if following.is_alone or following.half is not task.half or following.partition is not task.partition:
                break
            taken.append(queue.popleft())
        return taken

    def count(self, task: Task) -> int:
        """Return the number of records queued behind the head."""
        return len(self._waiting.get(task.key, ()))

    def part(self, following: Task) -> None:
        """Requeue a record from a batch. Call it for the batch's last record first."""
        self._wait(following, False)

    # -- retry topics

    def note_retry(self, key: Hashable | None, delay: int, offset: int) -> None:
        """Record that the retry topic for `delay` has a record of this key at `offset`."""
        partition = self.partitions.get(delay)
        self._recovering.discard(key)
        # No record may follow it to a topic that is not being read because it was deleted.
        if key is not None and partition is not None and offset >= partition.position:
            offsets = self._retry_offsets.setdefault(delay, {})
            offsets[key] = max(offset, offsets.get(key, 0))

    def note_scanned(self, delay: int, offsets: dict[Hashable, int]) -> None:
        """Adopt {key: offset of its last record}, the result of scanning the retry topic for `delay`."""
        for key, offset in self._retry_offsets.get(delay, {}).items():
            offsets[key] = max(offset, offsets.get(key, 0))
        self._retry_offsets[delay] = offsets

    def received(self, key: Hashable | None, delay: int, offset: int) -> None:
        """Record that the key's record at `offset` was read back from that retry topic."""
        offsets = self._retry_offsets.get(delay)
        if offsets is not None and offsets.get(key, offset + 1) <= offset:
            del offsets[key]
            self._recovering.discard(key)

    def succeeded(self, task: Task) -> None:
        """Record the success of a record from a retry topic."""
        if any(task.key in offsets for offsets in self._retry_offsets.values()):
            self._recovering.add(task.key)
        else:
            self._recovering.discard(task.key)

    def block(self, task: Task) -> bool:
        """Block a record that would have to follow, if its key is recovering. Return whether it is blocked."""
        if task.key in self._recovering:
            self._blocked[task.key] = task
        return task.key in self._recovering

    def unblock(self, key: Hashable | None) -> Task | None:
        """Return the key's blocked record, if any, because an older one has arrived."""
        return self._blocked.pop(key, None)

    def unblock_all(self) -> list[Task]:
        """Return the blocked records that have nothing to wait for, after a retry partition skipped or was dropped."""
        found = [task for task in self._blocked.values() if not self.delay_to_follow(task)]
        for task in found:
            del self._blocked[task.key]
        return found

    def delay_to_follow(self, task: Task) -> int | None:
        """Return the shortest delay whose retry topic has older, unread records of the task's key, or None."""
        found = None
        for delay, offsets in self._retry_offsets.items():
            if task.key not in offsets:
                continue
            if offsets[task.key] < self.partitions[delay].position:
                # They have been read.
                del offsets[task.key]
            elif delay > task.partition.delay and (found is None or delay < found):
                found = delay
        return found
