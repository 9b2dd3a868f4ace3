"""Orders the records that wait for buffer space. It has no I/O or clock."""

import collections
import heapq
import itertools
from collections.abc import Iterator

lazy from kiel.producing.batch import PendingRecord
lazy from kiel.producing.blocked_loop import Postponed

_Entry = collections.namedtuple("_Entry", ("deadline", "number", "record"))

# Numbers break ties between deadlines. All lines share them, because entries move between lines.
_numbers = itertools.count()


class SpaceLine(list[_Entry]):
    """A heap of each topic's first waiting record. Item 0 is the _Entry of the record that expires first.

    Records do not join in the order of their deadlines, because some have waited for metadata or a schema id.
    ``cost`` is the buffer space that all the records need.
    """

    def __init__(self) -> None:
        super().__init__()
        self.cost = 0
        self._entries: dict[str, collections.deque[_Entry]] = {}
        self._costs: dict[str, int] = {}

    def add(self, record: PendingRecord) -> None:
        entries = self._entries.get(record.topic)
        if entries is None:
            self.add_topic(collections.deque([_Entry(record.deadline, next(_numbers), record)]), record.cost)
            return
        # Lowering delivery_timeout_ms must not reorder a topic's records.
        entries.append(_Entry(max(record.deadline, entries[-1].deadline), next(_numbers), record))
        self._costs[record.topic] += record.cost
        self.cost += record.cost

    def add_topic(self, entries: collections.deque[_Entry], cost: int) -> None:
        """Add the entries of a topic that has none in this line."""
        name = entries[0].record.topic
        self._entries[name] = entries
        self._costs[name] = cost
        self.cost += cost
        heapq.heappush(self, entries[0])

    def popleft(self) -> PendingRecord:
        record: PendingRecord = heapq.heappop(self).record
        entries = self._entries[record.topic]
        entries.popleft()
        self.cost -= record.cost
        if entries:
            self._costs[record.topic] -= record.cost
            heapq.heappush(self, entries[0])
        else:
            del self._entries[record.topic]
            del self._costs[record.topic]
        return record

    def records(self) -> Iterator[PendingRecord]:
        """Iterate over all records. Those of one topic are in order."""
        return (entry.record for first in self for entry in self._entries[first.record.topic])

    def postpone(self, postponed: Postponed) -> None:
        """Replace each deadline with ``postponed(deadline)``."""
        for record in self.records():
            record.deadline = postponed(record.deadline)
        for name, entries in self._entries.items():
            moved = (_Entry(postponed(deadline), number, record) for deadline, number, record in entries)
            self._entries[name] = collections.deque(moved)
        self[:] = [entries[0] for entries in self._entries.values()]
        heapq.heapify(self)

    def move_topics(self, names: set[str], other: SpaceLine) -> None:
        """Move these topics' records to the `other` line. The time does not depend on the number of records."""
        for name in sorted(names.intersection(self._entries)):
            cost = self._costs.pop(name)
            self.cost -= cost
            other.add_topic(self._entries.pop(name), cost)
        self[:] = [first for first in self if first.record.topic not in names]
        heapq.heapify(self)

    def remove_topics(self, names: set[str]) -> list[PendingRecord]:
        """Remove and return these topics' records. Those of one topic are in order."""
        removed = SpaceLine()
        self.move_topics(names, removed)
        return list(removed.records())
