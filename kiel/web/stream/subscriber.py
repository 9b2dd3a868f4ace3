"""Tracks one browser's position in the stream buffer and selects the records to send next."""
from __future__ import annotations

from typing import Any, Dict, List, Optional, Protocol, Tuple

from tornado import websocket

from kiel import clock, futures
from kiel.constants import SLICE_SECONDS
from kiel.web.stream.buffer import Entry, StreamBuffer, merged

# Policies for a browser that falls behind
SKIP, DISCONNECT = "skip", "disconnect"

# The size limit of one write. The next write waits for it to complete.
MOST_BYTES = 64 * 1024

# An idle browser receives a heartbeat after this long, which detects dead connections.
QUIET_SECONDS = 15.0


class RecordSource(Protocol):
    """The part of TopicStream that a Subscriber uses."""

    topic: str
    slow: str
    window: StreamBuffer

    def wake(self) -> None: ...
    def remove(self, subscriber: Subscriber) -> None: ...
    def log_once(self, what: str, text: str) -> None: ...


class BrowserConnection(Protocol):
    """The part of TopicStreamHandler that a Subscriber uses."""

    def _has_record_filter(self) -> bool: ...
    def _passes_record_filter(self, record: Any) -> bool: ...
    def send(self, entries: List[Entry], missed: int, mark: str) -> Any: ...
    def end(self) -> None: ...
    def cut_off(self) -> None: ...


class Subscriber:
    """:param handler: filters and sends the records"""

    def __init__(self, stream: RecordSource, handler: BrowserConnection) -> None:
        self._stream, self._handler = stream, handler
        self._at = self._missed = 0
        self._seen: Optional[Dict[int, int]] = None
        self._is_busy, self._sent_at = False, float("-inf")

    def resume(self, window: StreamBuffer, seen: Dict[int, int]) -> None:
        """Resume a reconnecting browser at `seen`, {partition: next offset}."""
        self._at, self._seen, self._missed = window.first, window.seen_here(seen), window.missed(seen)

    def begin_with(self, window: StreamBuffer, count: int) -> None:
        """Start with up to `count` of the latest records that pass the filter."""
        self._at = window.latest(count)
        if self._handler._has_record_filter():
            self._is_busy = True
            futures.in_slices(window.look_back(count, self._accepts)).add_done_callback(self._found)

    def _found(self, looking: Any) -> None:
        # Older entries may have been evicted meanwhile.
        self._at, self._is_busy = max(looking.result(), self._stream.window.first), False
        self._stream.wake()

    def write(self, window: StreamBuffer, now: float) -> None:
        """Send new entries, unless a write is still in flight."""
        if self._at < window.first and self._stream.slow == DISCONNECT:
            self.end()
            return
        if self._is_busy:
            return
        start = max(self._at, window.first)
        self._missed += start - self._at
        mark = self._mark_at(start) if self._missed else ""
        chosen, self._at = window.take(start, MOST_BYTES)
        if self._seen or self._handler._has_record_filter():
            chosen, count = self._choose(chosen)
            self._at = start + count
        if chosen or self._missed or now - self._sent_at > QUIET_SECONDS:
            # The mark lets a browser that receives few or no records resume at the right position.
            self._send(chosen, self._missed, mark if chosen else self._mark_at(self._at), now)
            self._missed = 0
        elif self._at < window.end:
            # All entries were filtered out, so no write completion will trigger the next pass.
            self._stream.wake()
        if self._at == window.end:
            # A resumed browser is now past every record that it may have seen.
            self._seen = None

    def _mark_at(self, number: int) -> str:
        return merged(self._stream.window.mark_at(number), self._seen or {})

    def _choose(self, entries: List[Entry]) -> Tuple[List[Entry], int]:
        """Filter entries for one time slice at most. Return those to send and the number examined."""
        chosen, count, slice_end = [], 0, clock.now() + SLICE_SECONDS
        for count, entry in enumerate(entries, 1):
            unseen = self._unseen(entry, self._seen) if self._seen else entry
            if unseen is not None and self._accepts(unseen):
                chosen.append(unseen)
            if clock.now() >= slice_end:
                break
        return chosen, count

    def _unseen(self, entry: Entry, seen: Dict[int, int]) -> Optional[Entry]:
        """Return None for a duplicate. Remove a partition from `seen` once it can have no more duplicates."""
        end = seen.get(entry.partition, 0)
        if entry.offset >= end - 1:
            seen.pop(entry.partition, None)
        if entry.offset < end:
            return None
        # Another process may have interleaved partitions differently, so the entry's own mark could move backwards.
        return entry.marked(merged(entry.mark, seen)) if seen else entry

    def _accepts(self, entry: Entry) -> bool:
        try:
            return self._handler._passes_record_filter(entry.record)
        except Exception:  # accepts() is application code
            text = "accepts() failed for a record of topic %s; the record is hidden"
            self._stream.log_once("accepts", text % self._stream.topic)
            return False

    def _send(self, entries: List[Entry], missed: int, mark: str, now: float) -> None:
        self._is_busy, self._sent_at = True, now
        try:
            sending = self._handler.send(entries, missed, mark)
        except websocket.WebSocketClosedError:
            # Tornado has not called on_connection_close() yet.
            self._stream.remove(self)
        else:
            sending.add_done_callback(self._sent)

    def _sent(self, sending: Any) -> None:
        if sending.exception() is not None:
            # The connection has ended.
            self._stream.remove(self)
            return
        self._is_busy = False
        if self._at < self._stream.window.end:
            self._stream.wake()

    def end(self) -> None:
        """Disconnect the browser, which may reconnect."""
        self._stream.remove(self)
        if self._is_busy:
            # The pending write may never complete. The browser receives those records after reconnecting.
            self._handler.cut_off()
        else:
            self._handler.end()

