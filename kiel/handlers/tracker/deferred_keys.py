"""The keys of a partition whose backlog stays in Kafka, and the rereads that take it back.

A key's finished records precede its unfinished ones, so one offset describes a backlog of any length. Keys with the
same hash share a Backlog: they are deferred together, and a new owner repeats the records of the one that was ahead.
"""

import dataclasses
import math
import zlib
from typing import Any

# After this many records of a reread, new records get a turn of at most this many seconds.
TURN_RECORDS = 10000
TURN_SECONDS = 1.0


def key_hash(key: Any) -> int:
    """Return the hash of a key's bytes. The commit metadata stores it, so it must never change."""
    return zlib.crc32(key)


@dataclasses.dataclass(slots=True)
class Backlog:
    """A key's records from ``first`` on are deferred, and none is known from ``stop`` on.

    An inherited one has no ``known_key`` until it is reread, and ``records`` omits what a previous owner deferred.
    """

    first: int
    stop: int
    known_key: Any = None
    records: int = 0
    is_resumed: bool = True  # whether the current reread takes its records. The cursor must not have skipped any.


class DeferredKeys(dict[int, Backlog]):
    """{hash of a key: Backlog}.

    ``cursor`` is the next offset that the consumer delivers; during a reread, it is behind the partition's position.
    ``runs`` counts the stretches of consecutive deferred offsets. ``rewound_to`` is the target of a pending rewind.
    """

    def __init__(self, cursor: int, skipped: list[range]) -> None:
        self.cursor = cursor
        self.runs = 0
        self.rewound_to = math.inf
        self._skipped = skipped
        self._reread = 0  # records since the last turn of new ones
        self._turn_end = -math.inf

    def find(self, key: Any, offset: int) -> Backlog | None:
        """Return the Backlog to which a record belongs, or None."""
        backlog = None if key is None else self.get(key_hash(key))
        if backlog is None or offset < backlog.first or any(offset in each for each in self._skipped):
            return None
        return backlog

    def read(self, key: Any, offset: int, is_new: bool) -> Backlog | None:
        """Move past a record, and return its Backlog, if any. The caller must take the record if that is resumed."""
        self.cursor = offset + 1
        self._reread += not is_new
        backlog = self.find(key, offset)
        if backlog is not None:
            if backlog.is_resumed:
                backlog.first = offset + 1
                backlog.known_key = key
            self.runs += offset > backlog.stop
            backlog.stop = max(backlog.stop, offset + 1)
            backlog.records = max(0, backlog.records + is_new - backlog.is_resumed)
        return backlog

    def note_progress(self) -> None:
        """Record that the resumed keys have their records up to the cursor, except those that Kafka has deleted."""
        for each, backlog in [item for item in self.items() if item[1].is_resumed]:
            backlog.first = max(backlog.first, self.cursor)
            if backlog.first >= backlog.stop:
                del self[each]

    def may_resume(self, position: int, end: int, now: float) -> bool:
        """Return False while the new records, from `position` to `end`, have their turn. Begin one if it is due."""
        if self._reread >= TURN_RECORDS and position < end:
            self._reread = 0
            self._turn_end = now + TURN_SECONDS
            # A key that is only slightly behind should not wait for the long backlogs.
            self.suspend(position - TURN_RECORDS)
        return self.cursor >= end or now >= self._turn_end

    def suspend(self, before: float) -> None:
        """End the reread for the backlogs that begin `before` that offset."""
        for backlog in self.values():
            backlog.is_resumed = backlog.is_resumed and backlog.first >= before
