"""The latest records of a topic as browsers get them, and which of them one that was here before hasn't seen.

Nothing here knows of a loop, a socket or a clock. Records have numbers in the order in which they came; a browser is at
the number of its next one. What it keeps in mind is a mark: the next offset of each partition, "15.20.7", from that of
partition 0 on. Another process may get the partitions' records in another order, and a mark means the same there.
"""
from __future__ import annotations

import bisect
import re
from typing import Any, Callable, Dict, Iterator, List, NamedTuple, Optional, Tuple

_MARK = re.compile(r"\d{0,19}(\.\d{0,19}){0,99999}$")


class Entry(NamedTuple):
    """A record with its text, the mark of who has seen it and all before it, and both as a server-sent event.

    ``size`` is what it counts for in a StreamBuffer.
    """

    partition: int
    offset: int
    mark: str
    text: str
    event: bytes
    record: Any
    size: int

    def marked(self, mark: str) -> Entry:
        """The same with another mark."""
        return self._replace(mark=mark, event=event_of(mark, self.text))


_EVICTED = Entry(-1, -1, "", "", b"", None, 0)


def event_of(mark: str, text: str) -> bytes:
    """A server-sent event with a record's text."""
    # (Its lines end with \n, \r\n or \r; one that isn't marked as data would be a field of its own.)
    lines = text.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    # (What isn't Unicode, such as half of a pair, can't be sent.)
    return ("id: %s\n%s\n" % (mark, "".join("data: %s\n" % line for line in lines))).encode("utf-8", "replace")


def read_mark(mark: str) -> Optional[Dict[int, int]]:
    """{partition: next offset}; None for what is no mark."""
    if not mark or not _MARK.match(mark):
        return None
    return {partition: int(offset) for partition, offset in enumerate(mark.split(".")) if offset}


def as_mark(positions: Dict[int, int]) -> str:
    """The mark for {partition: next offset}."""
    return ".".join(str(positions.get(partition, "")) for partition in range(max(positions, default=-1) + 1))


def merged(mark: str, seen: Dict[int, int]) -> str:
    """The mark of who has seen what either of these says."""
    if not seen:
        return mark
    # (Some browsers need this for each record: only what `seen` has is looked at.)
    offsets = mark.split(".")
    offsets += [""] * (max(seen) + 1 - len(offsets))
    for partition, offset in seen.items():
        if offset > int(offsets[partition] or -1):
            offsets[partition] = str(offset)
    return ".".join(offsets)


class StreamBuffer:
    """:param most: so many records are kept
    :param most_bytes: of these, or of their events where those are larger

    They have the numbers from ``first`` to before ``end``. Hundreds of browsers take some a hundred times a second, so
    each gets a slice of a list.
    """

    def __init__(self, most: int, most_bytes: int) -> None:
        self._most, self._most_bytes = most, most_bytes
        # The entries from number `_start` on, with _GONE in the place of those before `first`, and for each the size of
        # all events before it
        self._entries: List[Entry] = []
        self._before: List[int] = []
        self._start = self.first = self.end = self.size = self._total = 0
        # {partition: offset}: of the next record, and the one from which on nothing is missing here
        self._next: Dict[int, int] = {}
        # What a mark of the former has of each partition: to make all of them anew for each record would take long
        self._marked: List[str] = []
        self._complete_from: Dict[int, int] = {}

    def __len__(self) -> int:
        return self.end - self.first

    def begin(self, positions: Dict[int, int]) -> None:
        """Records come from these offsets on, {partition: offset}."""
        self._complete_from.update(positions)
        for partition, offset in positions.items():
            self._advance(partition, offset)

    def _advance(self, partition: int, offset: int) -> None:
        self._next[partition] = offset
        self._marked += [""] * (partition + 1 - len(self._marked))
        self._marked[partition] = str(offset)

    def add(self, record: Any, text: Optional[str], size: int = 0) -> None:
        """A record of so many bytes has come; without a text it is one that nobody is to see."""
        if record.offset < self._next.get(record.partition, 0):
            self._reset()
        self._complete_from.setdefault(record.partition, record.offset)
        self._advance(record.partition, record.offset + 1)
        if text is None:
            return
        mark = ".".join(self._marked)
        event = event_of(mark, text)
        # (A short text may be of a large record, which is kept for `accepts`.)
        size = max(size, len(event))
        self._entries.append(Entry(record.partition, record.offset, mark, text, event, record, size))
        self._before.append(self._total)
        self._total += len(event)
        self.size += size
        self.end += 1
        while len(self) > self._most or self.size > self._most_bytes and len(self) > 1:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        place = self.first - self._start
        oldest, self._entries[place] = self._entries[place], _EVICTED
        self._complete_from[oldest.partition] = oldest.offset + 1
        self.size -= oldest.size
        self.first += 1
        if place > len(self):
            # (To close the gap each time would move all that follow.)
            del self._entries[: place + 1], self._before[: place + 1]
            self._start = self.first

    def _reset(self) -> None:
        """The topic was deleted and made again: its offsets say nothing of what was here."""
        while len(self):
            self._drop_oldest()
        self._next.clear()
        self._marked.clear()
        self._complete_from.clear()

    def mark_at(self, number: int) -> str:
        """The mark of who has seen all before the record with this number."""
        if number >= self.end:
            return ".".join(self._marked)
        entry = self._entries[max(number, self.first) - self._start]
        return as_mark({**(read_mark(entry.mark) or {}), entry.partition: entry.offset})

    def latest(self, count: int) -> int:
        """The number to begin with for who is to see so many that are here already."""
        return max(self.first, self.end - count)

    def look_back(self, count: int, accepts: Callable[[Entry], bool]) -> Iterator[int]:
        """Short steps to the same for who is to see but what `accepts` says."""
        at = self.end
        while count and at > self.first:
            at -= 1
            count -= accepts(self._entries[at - self._start])
            yield at
        yield at

    def ahead(self, seen: Dict[int, int]) -> Dict[int, int]:
        """What a mark says of the partitions of which it has more than has come here."""
        return {each: seen[each] for each, offset in self._next.items() if seen.get(each, 0) > offset}

    def at_most(self, seen: Dict[int, int], partitions: List[int]) -> Dict[int, int]:
        """The mark with no more of these partitions than has come here."""
        return {**seen, **{each: min(seen[each], self._next.get(each, seen[each])) for each in partitions}}

    def still_seen(self, seen: Dict[int, int]) -> Dict[int, int]:
        """A mark without the partitions that were made anew since: of these all that is here is new."""
        return {partition: offset for partition, offset in seen.items() if offset <= self._next.get(partition, offset)}

    def seen_here(self, seen: Dict[int, int]) -> Dict[int, int]:
        """What a mark says of the records that are here. It may name any partitions, and most may be idle."""
        before = read_mark(self.mark_at(self.first)) or {}
        return {each: offset for each, offset in seen.items() if each in self._next and offset > before.get(each, 0)}

    def missed(self, seen: Dict[int, int]) -> int:
        """How many offsets aren't here any more of what comes after a mark; a partition that it lacks is newer."""
        return sum(max(0, offset - seen.get(partition, 0)) for partition, offset in self._complete_from.items())

    def take(self, number: int, most_bytes: int) -> Tuple[List[Entry], int]:
        """([Entry], the number after them) from there on, up to about so many bytes of events."""
        place = max(number, self.first) - self._start
        if place == len(self._entries):
            return [], self.end
        end = bisect.bisect_left(self._before, self._before[place] + most_bytes, place)
        return self._entries[place:end], self._start + end
