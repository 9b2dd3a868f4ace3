"""Buffers a topic's latest rendered records, and works out where a reconnecting browser resumes. No I/O or clocks.

Entries are numbered in arrival order, and a subscriber's position is the number of its next entry. A browser stores a
"mark", its event id: the next offset of each partition starting with partition 0, such as "15.20.7". A mark is valid in
any process, however that process interleaves the partitions.
"""
from __future__ import annotations

import bisect
import re
from typing import Any, Callable, Dict, Iterator, List, NamedTuple, Optional, Tuple

_MARK = re.compile(r"\d{0,19}(\.\d{0,19}){0,99999}$")


class Entry(NamedTuple):
    """A record with its rendered text, the mark after it, and both encoded as a server-sent event.

    ``size`` counts towards the StreamBuffer's byte limit.
    """

    partition: int
    offset: int
    mark: str
    text: str
    event: bytes
    record: Any
    size: int

    def marked(self, mark: str) -> Entry:
        """Return a copy with another mark."""
        return self._replace(mark=mark, event=event_of(mark, self.text))


_EVICTED = Entry(-1, -1, "", "", b"", None, 0)


def event_of(mark: str, text: str) -> bytes:
    """A server-sent event with a record's text."""
    # Lines end with \n, \r\n or \r. A line without the data prefix would be parsed as a separate field.
    lines = text.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    # Lone surrogates cannot be encoded.
    return ("id: %s\n%s\n" % (mark, "".join("data: %s\n" % line for line in lines))).encode("utf-8", "replace")


def read_mark(mark: str) -> Optional[Dict[int, int]]:
    """Parse a mark into {partition: next offset}; return None if it is invalid."""
    if not mark or not _MARK.match(mark):
        return None
    return {partition: int(offset) for partition, offset in enumerate(mark.split(".")) if offset}


def as_mark(positions: Dict[int, int]) -> str:
    """The mark for {partition: next offset}."""
    return ".".join(str(positions.get(partition, "")) for partition in range(max(positions, default=-1) + 1))


def merged(mark: str, seen: Dict[int, int]) -> str:
    """Return the mark with the higher offset of `mark` and `seen` for each partition."""
    if not seen:
        return mark
    # This may run for every record, so parse only the partitions in `seen`.
    offsets = mark.split(".")
    offsets += [""] * (max(seen) + 1 - len(offsets))
    for partition, offset in seen.items():
        if offset > int(offsets[partition] or -1):
            offsets[partition] = str(offset)
    return ".".join(offsets)


class StreamBuffer:
    """Holds the entries numbered from ``first`` up to, but excluding, ``end``.

    Reads are list slices, because hundreds of browsers each read a hundred times per second.

    :param most: the record limit
    :param most_bytes: the size limit; an entry counts with the larger of its record and event sizes
    """

    def __init__(self, most: int, most_bytes: int) -> None:
        self._most, self._most_bytes = most, most_bytes
        # Entries from number `_start`, with _EVICTED for those before `first`, and the cumulative event size before
        # each
        self._entries: List[Entry] = []
        self._before: List[int] = []
        self._start = self.first = self.end = self.size = self._total = 0
        # {partition: next offset}
        self._next: Dict[int, int] = {}
        # `_next` as strings, cached because formatting every offset for every record is slow
        self._marked: List[str] = []
        # {partition: the offset from which no record is missing}
        self._complete_from: Dict[int, int] = {}

    def __len__(self) -> int:
        return self.end - self.first

    def begin(self, positions: Dict[int, int]) -> None:
        """Set the starting offsets, {partition: offset}."""
        self._complete_from.update(positions)
        for partition, offset in positions.items():
            self._advance(partition, offset)

    def _advance(self, partition: int, offset: int) -> None:
        self._next[partition] = offset
        self._marked += [""] * (partition + 1 - len(self._marked))
        self._marked[partition] = str(offset)

    def add(self, record: Any, text: Optional[str], size: int = 0) -> None:
        """Append a record of `size` bytes. If `text` is None, it is hidden and only advances the offset."""
        if record.offset < self._next.get(record.partition, 0):
            self._reset()
        self._complete_from.setdefault(record.partition, record.offset)
        self._advance(record.partition, record.offset + 1)
        if text is None:
            return
        mark = ".".join(self._marked)
        event = event_of(mark, text)
        # The record is kept for `accepts`, and may be much larger than its text.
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
            # Compact only occasionally, since it moves every remaining entry.
            del self._entries[: place + 1], self._before[: place + 1]
            self._start = self.first

    def _reset(self) -> None:
        """Clear the buffer: the topic was recreated, so the old offsets are meaningless."""
        while len(self):
            self._drop_oldest()
        self._next.clear()
        self._marked.clear()
        self._complete_from.clear()

    def mark_at(self, number: int) -> str:
        """Return the mark just before entry `number`."""
        if number >= self.end:
            return ".".join(self._marked)
        entry = self._entries[max(number, self.first) - self._start]
        return as_mark({**(read_mark(entry.mark) or {}), entry.partition: entry.offset})

    def latest(self, count: int) -> int:
        """Return the number of the first of the latest `count` entries."""
        return max(self.first, self.end - count)

    def look_back(self, count: int, accepts: Callable[[Entry], bool]) -> Iterator[int]:
        """Like `latest`, but in short steps, and counting only entries that pass `accepts`."""
        at = self.end
        while count and at > self.first:
            at -= 1
            count -= accepts(self._entries[at - self._start])
            yield at
        yield at

    def ahead(self, seen: Dict[int, int]) -> Dict[int, int]:
        """Return the offsets in `seen` that are ahead of the buffer."""
        return {each: seen[each] for each, offset in self._next.items() if seen.get(each, 0) > offset}

    def at_most(self, seen: Dict[int, int], partitions: List[int]) -> Dict[int, int]:
        """Return `seen` with these partitions capped at the buffer's next offsets."""
        return {**seen, **{each: min(seen[each], self._next.get(each, seen[each])) for each in partitions}}

    def still_seen(self, seen: Dict[int, int]) -> Dict[int, int]:
        """Return `seen` without recreated partitions, whose buffered records are all new to the browser."""
        return {partition: offset for partition, offset in seen.items() if offset <= self._next.get(partition, offset)}

    def seen_here(self, seen: Dict[int, int]) -> Dict[int, int]:
        """Return the offsets in `seen` that cover buffered records. A mark may list unknown or idle partitions."""
        before = read_mark(self.mark_at(self.first)) or {}
        return {each: offset for each, offset in seen.items() if each in self._next and offset > before.get(each, 0)}

    def missed(self, seen: Dict[int, int]) -> int:
        """Count the offsets after `seen` that are no longer buffered. A partition missing from it starts at 0."""
        return sum(max(0, offset - seen.get(partition, 0)) for partition, offset in self._complete_from.items())

    def take(self, number: int, most_bytes: int) -> Tuple[List[Entry], int]:
        """Return (entries from `number` with about `most_bytes` of events, the next number)."""
        place = max(number, self.first) - self._start
        if place == len(self._entries):
            return [], self.end
        end = bisect.bisect_left(self._before, self._before[place] + most_bytes, place)
        return self._entries[place:end], self._start + end
