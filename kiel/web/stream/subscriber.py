"""A browser that looks at a topic: where it is, and what it is sent next."""
from __future__ import annotations

from typing import Any, Dict, List, Optional, Protocol, Tuple

from tornado import websocket

from kiel import clock, futures
from kiel.constants import SLICE_SECONDS
from kiel.web.stream.buffer import Entry, StreamBuffer, merged

# What becomes of a browser that falls behind
SKIP, DISCONNECT = "skip", "disconnect"

# One write has no more; the next one comes when the browser has taken that.
MOST_BYTES = 64 * 1024

# A browser that hears nothing for so long is sent a sign of life, which tells whether it is still there.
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
        """It was here before, and has `seen` what comes before these, {partition: next offset}."""
        self._at, self._seen, self._missed = window.first, window.seen_here(seen), window.missed(seen)

    def begin_with(self, window: StreamBuffer, count: int) -> None:
        """It begins with the latest records that it is to see, up to `count`."""
        self._at = window.latest(count)
        if self._handler._has_record_filter():
            self._is_busy = True
            futures.in_slices(window.look_back(count, self._accepts)).add_done_callback(self._found)

    def _found(self, looking: Any) -> None:
        # (What is older may have gone meanwhile.)
        self._at, self._is_busy = max(looking.result(), self._stream.window.first), False
        self._stream.wake()

    def write(self, window: StreamBuffer, now: float) -> None:
        """Send what is new, unless the last of it is still on its way."""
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
            # (With a mark who sees few records, or none yet, goes on in the right place, too.)
            self._send(chosen, self._missed, mark if chosen else self._mark_at(self._at), now)
            self._missed = 0
        elif self._at < window.end:
            # None of these was for it: no news and no end of a write would have it go on.
            self._stream.wake()
        if self._at == window.end:
            # Who was here before has passed all that it may have seen.
            self._seen = None

    def _mark_at(self, number: int) -> str:
        return merged(self._stream.window.mark_at(number), self._seen or {})

    def _choose(self, entries: List[Entry]) -> Tuple[List[Entry], int]:
        """Those that it is to see, and how many were looked at: no more than others can wait for."""
        chosen, count, slice_end = [], 0, clock.now() + SLICE_SECONDS
        for count, entry in enumerate(entries, 1):
            unseen = self._unseen(entry, self._seen) if self._seen else entry
            if unseen is not None and self._accepts(unseen):
                chosen.append(unseen)
            if clock.now() >= slice_end:
                break
        return chosen, count

    def _unseen(self, entry: Entry, seen: Dict[int, int]) -> Optional[Entry]:
        """None if it has seen that; `seen` keeps the partitions of which it may have seen what comes next."""
        end = seen.get(entry.partition, 0)
        if entry.offset >= end - 1:
            seen.pop(entry.partition, None)
        if entry.offset < end:
            return None
        # (Another process may have had the records in another order: this one's mark would give up some.)
        return entry.marked(merged(entry.mark, seen)) if seen else entry

    def _accepts(self, entry: Entry) -> bool:
        try:
            return self._handler._passes_record_filter(entry.record)
        except Exception:  # it is the application's
            text = "accepts() failed for a record of topic %s; the record is hidden"
            self._stream.log_once("accepts", text % self._stream.topic)
            return False

    def _send(self, entries: List[Entry], missed: int, mark: str, now: float) -> None:
        self._is_busy, self._sent_at = True, now
        try:
            sending = self._handler.send(entries, missed, mark)
        except websocket.WebSocketClosedError:
            # (It is about to be told of that.)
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
        """Have the browser's connection end; it may come again."""
        self._stream.remove(self)
        if self._is_busy:
            # What it doesn't take could be waited for for ever. It gets that when it comes again.
            self._handler.cut_off()
        else:
            self._handler.end()

