"""A partition that this member has: its records that aren't done, and what is to be committed of it."""
from __future__ import annotations

import collections
import itertools
from typing import Any, Deque, Hashable, Iterable, Iterator, List, NamedTuple, Optional, Set, Tuple

from kiel.processing.commit_metadata import CommitMetadata, max_varint_bytes
from kiel.processing.key_queues import KeyQueues

TP = Tuple[str, int]

# A partition that was begun with so often, and got no further, has its records run one by one: those that may have been
# at work each time.
MAX_STARTS = 3

# How a Task stands: WAITING for a place or for others of its key, RUNNING, RESTING after a failure, GIVEN_UP, TO_FOLLOW
# (older records of its key are in a retry topic, where it goes behind them), or DONE
WAITING, RUNNING, RESTING, GIVEN_UP, TO_FOLLOW, DONE = "waiting", "running", "resting", "given up", "to follow", "done"

# Behind all offsets
NO_LIMIT = 2**63

# The delay of a partition that is no retry topic's
NONE = -1


class Task:
    """A record on its way through a handler, ``since`` it came; ``attempts`` is how often that has failed, and
    ``error`` the last one's text. (``before`` are attempts in other topics.)

    ``is_alone``: it isn't put into a list with others. ``is_following``: it is in one with the record before it of its
    key. ``number`` counts the partition's records.
    """

    __slots__ = (
        "partition", "offset", "number", "key", "record", "weight", "since", "attempts", "before", "error", "state",
        "is_counted", "is_alone", "is_following",
    )  # fmt: skip

    def __init__(
        self, partition: Partition, offset: int, key: Optional[Hashable], record: Any, weight: int, since: float,
        attempts: int, before: int,
    ) -> None:  # fmt: skip
        self.partition, self.offset, self.key, self.record, self.weight = partition, offset, key, record, weight
        self.number = partition.received_count
        self.since, self.attempts, self.before, self.state = since, attempts, before, WAITING
        self.error: Optional[str] = None
        self.is_counted = self.is_alone = self.is_following = False

    @property
    def all_attempts(self) -> int:
        """How often its handler has failed since it was read first."""
        return self.before + self.attempts

    @property
    def tp(self) -> TP:
        """Its (topic, partition)."""
        return self.partition.tp


class PartitionHold(NamedTuple):
    """A deserializer outage on a partition. Only ``task`` is retried until its value can be deserialized."""

    task: Task
    since: float
    failures: int
    error: str

    @property
    def is_blocking(self) -> bool:
        """Whether other records must wait. They may start while ``task`` is WAITING, since it may depend on them."""
        return self.task.state in (RESTING, RUNNING)


class Commit(NamedTuple):
    """What is to be committed of a partition: the offset, and the text beside it."""

    offset: int
    text: str


class Partition:
    """``tasks`` are its records that came and aren't done, {offset: Task} in order, and ``load`` what they weigh;
    ``position`` is the offset behind the last that came. ``ready`` may start. ``lines`` has those that wait for another
    one of their key: a topic's partition, the ``source``, shares them with those of its retry topics, whose ``delay``
    is in ms.

    Where nothing that is done may be missing in the text, ``look`` says what may start: records before the offset
    ``limit``, and of the others before ``seen`` so many as there are ``chances``, and those that are ``harmless``.
    Another one pays when no more than ``few`` are at work. Nothing from ``reach`` on has started or is done.
    ``may_have_elders``: older ones, of retry topics, may wait for some that are ready.
    """

    def __init__(
        self, tp: TP, earlier: CommitMetadata, concurrency: int, queues: KeyQueues[Task], source: TP, delay: int
    ) -> None:
        self.tp, self.position, self.queues, self.source, self.delay = tp, earlier.offset, queues, source, delay
        self.tasks: collections.OrderedDict[int, Task] = collections.OrderedDict()
        self.ready: Deque[Task] = collections.deque()
        self.running = self.load = self.received_count = 0
        self.is_closing = self.is_over = self.may_block_older = False
        self.limit, self.seen, self.chances, self.few, self.reach = NO_LIMIT, 0, 0, NO_LIMIT, 0
        self.harmless: Set[int] = set()
        # What is known to be committed; and whether nothing may start before what was `offered` is.
        self.committed: Optional[Commit] = None
        self.offered: Optional[Commit] = None
        self.is_held = True
        self.hold: Optional[PartitionHold] = None  # during a deserializer outage
        self.announced: Optional[Task] = None  # with care, the one whose attempt is committed before it starts
        self._began_at, self._begun = earlier.offset, earlier.begun + 1
        # So many records more run one by one.
        self.isolating = concurrency if self._begun > MAX_STARTS else 0
        # What an earlier owner has said of records that haven't come yet
        self._done, self._attempts = collections.deque(earlier.done), dict(earlier.attempts)

    @property
    def confirmed_offset(self) -> int:
        """The last one that is known to be committed, or where this member has begun."""
        return self._began_at if self.committed is None else self.committed.offset

    @property
    def begun(self) -> int:
        """How often it was begun with, and not given up in order, since the first record that isn't done is that.

        (It counts on while there is care.)
        """
        return self._begun - self.is_closing if self.isolating or self.offset == self._began_at else 0

    def received(self, offset: int) -> Optional[int]:
        """Note the next record: how often it has failed before, or None if it was done."""
        self.position = offset + 1
        self.received_count += 1
        while self._done and self._done[0][1] <= offset:
            self._done.popleft()
        attempts = self._attempts.pop(offset, 0)
        if self._done and self._done[0][0] <= offset:
            self.reach = offset + 1
            return None
        return attempts

    @property
    def offset(self) -> int:
        """That of the first record that isn't done."""
        if self.tasks:
            return next(iter(self.tasks))
        # (What comes next may have been done before.)
        return next((behind for first, behind in self._done if first <= self.position < behind), self.position)

    def metadata(self) -> CommitMetadata:
        """What lies between two records that aren't done is told as done if anything is there."""
        done, attempts, at, number = [], {}, self.offset, self.received_count
        for offset, task in self.tasks.items():
            if number < task.number:
                done.append((at, offset))
            if task.attempts:
                attempts[offset] = task.attempts
            at, number = offset + 1, task.number + 1
        if self.tasks and number <= self.received_count:
            done.append((at, self.position))
        if self._done:
            done = _joined(done + [(max(first, self.position, self.offset), behind) for first, behind in self._done])
        attempts.update((offset, times) for offset, times in self._attempts.items() if offset >= self.position)
        return CommitMetadata(self.offset, self.begun, done, attempts)

    def reset_budget(self) -> None:
        """What ``look`` has said doesn't hold any more."""
        self.reach = max(self.reach, min(self.limit, self.position))
        self.limit, self.chances, self.few = 0, 0, NO_LIMIT

    def plan_budget(self, room: int) -> None:
        """Find out what may start so that the text has room for all that is done, whatever ends first.

        The text tells lengths, of what isn't done and of what is in turn: it has `room` for so many bytes of them.
        """
        last = self._done[-1][1] if self._done else 0
        span = max(self.position, last) - self.offset + max(0, room)
        each = 2 * max_varint_bytes(1, span)
        # All that is here and some more may start if there is room even where every second record is done first.
        more = (room - max_varint_bytes(2 * (len(self.tasks) + len(self._done)), span)) // each
        self.reset_budget()
        self.seen = self.position
        if more > 0:
            self.limit = self.position + more
            return
        # Else it depends on how it stands.
        spare = room - max_varint_bytes(2 * len(self._done), max(0, last - self.position))
        # (If the first one is done, the text begins later.)
        self.harmless = set(itertools.islice(self.tasks, 1))
        for first, behind, size, active, done in self._undone():
            spare -= max_varint_bytes(min(2 * active + 1, size), behind - first) + max_varint_bytes(1, done)
            if size == 1 and done:
                self.harmless.add(first)
        self.chances = max(0, spare // each)
        some = self.running // 32
        if self.chances <= some:
            # (To look takes a while where much is at work, so some of that is to end first.)
            self.few = self.running + self.chances - some

    def _undone(self) -> Iterator[Tuple[int, int, int, int, int]]:
        """For records below ``reach`` that aren't done, and between which none is: the first offset, the one behind the
        last, how many they are, how many of them may be done any moment, and how far what is done behind them reaches.
        """
        first = size = active = 0
        last: Optional[Task] = None
        following = self.received_count + 1
        for task in self.tasks.values():
            if task.offset >= self.reach:
                following = task.number
                break
            if last is not None and last.number + 1 < task.number:
                yield first, last.offset + 1, size, active, task.offset - last.offset - 1
                size = active = 0
            if not size:
                first = task.offset
            size, active, last = size + 1, active + (task.state not in (WAITING, RESTING)), task
        if last is not None:
            done = self.position - last.offset - 1 if last.number + 1 < following else 0
            yield first, last.offset + 1, size, active, done


def _joined(ranges: Iterable[Tuple[int, int]]) -> List[Tuple[int, int]]:
    """The same, without empty ones, and with those in one that touch."""
    found: List[Tuple[int, int]] = []
    for first, behind in ranges:
        if first >= behind:
            continue
        if found and found[-1][1] >= first:
            found[-1] = found[-1][0], max(found[-1][1], behind)
        else:
            found.append((first, behind))
    return found
