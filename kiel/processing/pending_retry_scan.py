"""Scans a newly assigned retry partition to learn which keys and source records are waiting in it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable, Dict, Hashable, Iterable, List, Optional, Tuple

from kiel.processing.retry_topics import OFFSET, TIMESTAMP, header_number, is_for

if TYPE_CHECKING:
    from kiel.protocol.records.record_interface import Record


class PendingRetryScan:
    """One scan, up to the offset ``end``.

    - ``keys``: {key: offset of its last record}. Later records of these keys must follow them.
    - ``forwarded``: {source offset: timestamp} of uncommitted source records, which must not be handled twice.
    - ``stale``: half-open offset ranges of copies whose source records an offset reset redelivers. They are discarded,
      because they would overtake older records of their key.

    :param topic: the source topic
    :param committed: the source partition's committed offset
    :param redelivered: the source offsets that are read again after an offset reset
    :param key_of: returns a record's ordering key. The members that wrote the records may have used another ordering
    """

    def __init__(
        self, topic: str, group: str, end: int, committed: int, redelivered: range, key_of: Callable[[Record], Hashable]
    ) -> None:
        self._topic = topic.encode()
        self._group = group.encode()
        self._key_of = key_of
        self.end = end
        self._committed = committed
        self._redelivered = redelivered
        self.keys: Dict[Hashable, int] = {}
        self.forwarded: Dict[int, Optional[int]] = {}
        self.stale: List[Tuple[int, int]] = []
        self._is_in_stale_range = False

    def add(self, records: Iterable[Record]) -> None:
        """Scan the partition's next records."""
        for record in records:
            headers = dict(record.headers)
            if not is_for(headers, self._topic, self._group):
                continue
            offset = header_number(headers.get(OFFSET))
            if offset is not None and offset >= self._committed:
                if offset in self._redelivered:
                    first = self.stale.pop()[0] if self._is_in_stale_range else record.offset
                    self.stale.append((first, record.offset + 1))
                    self._is_in_stale_range = True
                    continue
                self.forwarded[offset] = header_number(headers.get(TIMESTAMP))
            self.keys[self._key_of(record)] = record.offset
            self._is_in_stale_range = False
