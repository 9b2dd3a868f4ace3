"""Tracks the records delivered since a transaction began or since the last offset commit, and who requested them.

A transaction leaves out the batches of other tasks, but only on evidence. Its own task must consume a topic: otherwise
it may be a worker that a reader task feeds. And the other task must be independent, not a helper that returned the
batch to its caller.
"""

import asyncio
import collections
import weakref
from collections.abc import Collection, Iterable, Sequence
from contextvars import ContextVar
from typing import Any

lazy from tornado.concurrent import Future

from kiel.consuming.handler_call import current_call
lazy from kiel.type_aliases import TP

# The (partition, offsets) of a batch, in delivery order
type Runs = Sequence[tuple[int, Sequence[int]]]
type TaskRef = weakref.ref[Future[Any]]

# The last transaction begun in a context. All transactions of one consume loop share a `series`.
_Mark = collections.namedtuple("_Mark", ("series", "transaction"))
_NO_MARK = _Mark(None, None)

# One consume() call; `task` is a weak reference, or None outside asyncio tasks.
_Request = collections.namedtuple("_Request", ("task", "mark"))


# (_Mark, {topic: _Request}). Child tasks share the dict, so it is replaced and never changed.
_context: ContextVar[tuple[_Mark, dict[str, _Request]]] = ContextVar("kiel.batch_owners", default=(_NO_MARK, {}))


def _current_task() -> TaskRef | None:
    try:
        task = asyncio.current_task()
    except RuntimeError:  # the event loop has not started yet
        return None
    return None if task is None else weakref.ref(task)


class TransactionOwner:
    """The code that begins a transaction. Create it synchronously in that call: it marks the calling context."""

    def __init__(self) -> None:
        self.call = current_call()
        self.task = _current_task()
        before, self.requests = _context.get()
        self.mark = _Mark(before.series or object(), object())
        _context.set((self.mark, self.requests))


class BatchOwners:
    """The latest request for each topic of one consumer."""

    def __init__(self) -> None:
        self._latest: dict[str, _Request] = {}
        # Calls have ever overlapped, or a transaction has been refused because it could not attribute a batch.
        self.has_several_readers = False

    @property
    def topics(self) -> Collection[str]:
        """The topics that calls have named since the last call without a topic."""
        return self._latest.keys()

    def note(self, topic: str | None) -> None:
        """The calling code requests a batch of `topic`, or of any topic if that is None."""
        call = current_call()
        if call is not None:
            call.topics.add(topic)
        if topic is None:
            self._latest.clear()
            return
        mark, requests = _context.get()
        task = _current_task()
        before = requests.get(topic)
        if task is None and before is not None and before.mark is mark and before is self._latest.get(topic):
            # A record iterator repeats its task's request from a callback.
            return
        requests = dict(requests)
        requests[topic] = _Request(task, mark)
        self._latest[topic] = requests[topic]
        _context.set((mark, requests))

    def _own(self, owner: TransactionOwner) -> set[str]:
        return {
            topic
            for topic, request in self._latest.items()
            if request is owner.requests.get(topic) or request.mark is owner.mark
        }

    def input_of(self, owner: TransactionOwner, delivered: Collection[str]) -> set[str]:
        """The topics that `owner` requests in its transaction, and those of `delivered` that it requested before."""
        found = set()
        for topic in self._own(owner):
            request = self._latest[topic]
            if request.mark is owner.mark or (request.task == owner.task and topic in delivered):
                found.add(topic)
        return found

    def foreign(self, owner: TransactionOwner) -> set[str]:
        """The topics that tasks independent of `owner` consume."""
        own = self._own(owner)
        if not own:
            return set()
        tasks = [owner.task] + [self._latest[topic].task for topic in own]
        own_tasks = {task() for task in tasks if task is not None}

        def is_independent(request: _Request) -> bool:
            if request.mark.series not in (None, owner.mark.series):
                return True
            task = request.task and request.task()
            return task is not None and task not in own_tasks and (not task.done() or task.cancelled())

        return {topic for topic, request in self._latest.items() if topic not in own and is_independent(request)}

    def unattributed(self, owner: TransactionOwner) -> set[str]:
        """The topics that other code requested, perhaps on behalf of `owner`."""
        return set(self._latest) - self._own(owner) - self.foreign(owner)


class DeliveredOffsets:
    """The records delivered in a transaction.

    ``first`` is {(topic, partition): first delivered offset}. Revoked or recreated partitions move to ``gone``.
    ``delivered`` has the topics that were delivered since it was last cleared.
    """

    def __init__(self) -> None:
        self.first: dict[TP, int] = {}
        self.delivered: set[str] = set()
        self.gone: set[TP] = set()

    def note(self, topic: str, runs: Runs) -> None:
        """Record a delivery of [(partition, offsets)]."""
        for partition, offsets in runs:
            if offsets:
                # The position may have moved back, for example after log truncation.
                self.first[topic, partition] = min(offsets[0], self.first.get((topic, partition), offsets[0]))
                self.delivered.add(topic)

    def lose(self, tps: Iterable[TP]) -> None:
        """Mark partitions as revoked or recreated."""
        for tp in tps:
            if self.first.pop(tp, None) is not None:
                self.gone.add(tp)


class UncommittedOffsets:
    """Delivered records, acknowledged or not, whose offsets are not committed.

    ``first`` is {(topic, partition): first such offset}. Revoked or recreated partitions move to ``gone``, with their
    last delivered offset. ``rewound`` has the topics whose last batch will be redelivered because the previous
    transaction failed. ``owners`` tracks which task requested each batch.
    """

    def __init__(self) -> None:
        self.first: dict[TP, int] = {}
        self.gone: dict[TP, int] = {}
        self._last: dict[TP, int] = {}
        self.rewound: set[str] = set()
        self.has_committed = False  # whether the application has ever committed a delivered record
        self.owners = BatchOwners()

    def note(self, topic: str, runs: Runs) -> None:
        """Record a delivery of [(partition, offsets)]."""
        self.rewound.discard(topic)
        for partition, offsets in runs:
            tp = topic, partition
            # The position may have moved back, for example after log truncation.
            if tp not in self.first or offsets[0] < self.first[tp]:
                self.first[tp] = offsets[0]
            self._last[tp] = offsets[-1]

    def committed(self, offsets: dict[TP, int]) -> None:
        """Record a commit of {(topic, partition): next offset}."""
        for tp, offset in offsets.items():
            if tp in self.first:
                self.has_committed = self.has_committed or offset > self.first[tp]
                self.first[tp] = max(self.first[tp], offset)
                if self._last[tp] < offset:
                    del self.first[tp], self._last[tp]
            if tp in self.gone and self.gone[tp] < offset:
                del self.gone[tp]

    def mark_for_redelivery(self, tp: TP, offset: int) -> None:
        """Record a rewind to `offset`. Earlier records still count as delivered."""
        if tp in self.first:
            self._last[tp] = min(self._last[tp], offset - 1)
            if self._last[tp] < self.first[tp]:
                del self.first[tp], self._last[tp]

    def lose(self, tps: Iterable[TP]) -> None:
        """Mark partitions as revoked or recreated."""
        for tp in tps:
            if self.first.pop(tp, None) is not None:
                self.gone[tp] = self._last.pop(tp)

    def revoke_batch(self, tps: Iterable[TP]) -> dict[TP, int]:
        """Mark the last batch of these partitions as revoked. Earlier records can still be committed.

        Returns ``first`` for those that have uncommitted records.
        """
        first = {tp: self.first[tp] for tp in tps if tp in self.first}
        self.gone.update((tp, self._last[tp]) for tp in first)
        return first

    def forget(self) -> None:
        """Discard all tracked offsets."""
        for each in self.first, self._last, self.gone:
            each.clear()
