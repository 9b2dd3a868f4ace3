"""Takes records from the consumer and puts them into the OffsetTracker, of no partition too many."""
from __future__ import annotations

import asyncio
import logging
from typing import Any, Callable, Collection, Dict, List, Optional, Set

from kiel import clock
from kiel.consuming.partition import BACKPRESSURE
from kiel.exc import (
    AuthenticationError,
    AuthorizationError,
    ClosedError,
    ConfigurationError,
    InvalidTopicError,
    KielError,
    UsageError,
)
from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.partition import TP

log = logging.getLogger(__name__)

# What no waiting mends: process() ends with it.
FINAL = (AuthenticationError, AuthorizationError, ConfigurationError, InvalidTopicError, UsageError)

# After an error that the consumer gets over by itself it is asked again so soon.
RETRY_SECONDS = 1.0


async def taken(group: Any, take: Callable[[], Any]) -> Optional[List[Any]]:
    """The next records that `take` gives, or None once its consumer is closed.

    What a consumer gets over by itself is told, and it is asked again.
    """
    while True:
        try:
            records: List[Any] = await take()
            return records
        except ClosedError:
            return None
        except KielError as error:
            if isinstance(error, FINAL):
                raise
            log.warning("group %s: consuming failed; retrying: %s", group.name, error)
            await asyncio.sleep(RETRY_SECONDS)


def size_of(record: Any) -> int:
    """The uncompressed size of a raw record's key, value and headers, in bytes."""
    size = len(record.value or b"") + len(record.key or b"")
    for name, value in record.headers:
        size += len(name) + len(value or b"")
    return size


class RecordFeeder:
    """``begun`` are the partitions that the OffsetTracker has of the consumer's, and ``known`` what the group has
    committed of others that are this member's. Nothing is taken of those that are ``unready``.

    :param consumer: the consumer in a group, connected
    :param group: its Group
    :param take: gives a Future of the next Records of any topic, with values as bytes
    :param most: how many records there may be in all. Large ones count for several: all that are here have about
        `prefetch_bytes`
    :param key_of: record -> what it shares with those that are to wait for it, or None
    :param is_done: whether a record needn't be handled
    :param began_anew: called with a partition whose offsets have gone back: nothing that was at work counts
    :param start: called when there is something new
    """

    def __init__(
        self, consumer: Any, group: Any, take: Callable[[int], Any], tracker: OffsetTracker, capacity: int,
        key_of: Callable[[Any], Any], is_done: Callable[[Any], bool], on_rewind: Callable[[TP], Any],
        start: Callable[[], Any],
    ) -> None:  # fmt: skip
        self._consumer, self._group, self._take = consumer, group, take
        self._tracker, self._capacity = tracker, capacity
        self._key_of, self._is_done, self._on_rewind, self._start = key_of, is_done, on_rewind, start
        self.known: Dict[TP, Any] = {}
        self.begun: Set[TP] = set()
        self.unready: Set[TP] = set()
        self._throttled: Set[TP] = set()  # those that wait here, and not by the application's word

    async def run(self) -> None:
        """Go on until the consumer closes."""
        while True:
            records = await taken(self._group, lambda: self._take(self._tracker.room(self._capacity)))
            if records is None:
                # Nothing new starts; what is at work is waited for when the partitions are given up.
                self._tracker.close(self._tracker.of(self.begun))
                return
            if records:
                # (They are seen to here: a rebalance needn't wait for another call.)
                self._consumer.acknowledge(records[0].topic)
            self._put(records)
            self._follow()
            self._start()

    def _put(self, records: List[Any]) -> None:
        skipped, now = set(), clock.now()
        for record in records:
            tp = record.topic, record.partition
            if tp in skipped:
                continue
            if tp in self.begun and record.offset < self._tracker.position(tp):
                # Its topic was made again, or a new leader lacks records.
                first = self._tracker.offsets()[tp]
                self._on_rewind(tp)
                if first < record.offset:
                    # What isn't done before that comes again, too.
                    self._send_back(tp, first)
                    skipped.add(tp)
                    continue
            if tp not in self.begun:
                if tp in self.unready:
                    self._send_back(tp, record.offset)
                    self._throttle(tp)
                if tp in self.unready or not self._is_owned(tp):
                    skipped.add(tp)
                    continue
                self.begin(tp, record.offset)
            if self._is_done(record):
                self._tracker.passed(tp, record.offset + 1, is_done=True)
            else:
                self._tracker.add(tp, record.offset, self._key_of(record), record, self.weight(record), now)

    def _send_back(self, tp: TP, offset: int) -> None:
        if not self._consumer.closing:
            self._consumer.seek(tp[0], tp[1], offset)

    def _is_owned(self, tp: TP) -> bool:
        """Not one that has gone since its records were handed out, or is going."""
        ownership = self._group.ownership
        return tp in ownership.tps and tp not in ownership.withheld

    def weight(self, record: Any) -> int:
        return 1 + size_of(record) * self._capacity // int(self._consumer.prefetch_bytes)

    def started(self, tp: TP, offset: int, _: Optional[int]) -> None:
        """Reading begins where `auto_offset_reset` says, which is committed: "latest" is elsewhere a moment later."""
        if tp in self.known and self.known[tp] is None:
            self.begin(tp, offset)
            self._start()

    def begin(self, tp: TP, offset: int) -> None:
        """Reading has begun at `offset`, or before it where there are no records."""
        known = self.known.pop(tp, None)
        text = ""
        if known is not None and known.offset <= offset:
            offset, text = known.offset, known.metadata or ""
        reader = self._group.assignment.reader(tp)
        end = reader.high_watermark if reader is not None else None
        self._tracker.begin(tp, offset, text, offset if end is None else end)
        self.begun.add(tp)

    def _follow(self) -> None:
        """Take over how far the consumer is, and have it wait with partitions of which enough is here.

        (Only where no call is under way: it might have records that haven't come here yet.)
        """
        for tp in list(self.begun) + list(self.known):
            reader = self._group.assignment.reader(tp)
            if reader is None or reader.position is None or reader.high_watermark is None:
                continue
            if tp not in self.begun:
                if not self._is_owned(tp):
                    continue
                self.begin(tp, reader.position)
            self._tracker.passed(tp, reader.position)
            if BACKPRESSURE not in reader.paused_by and self._tracker.is_full(tp, self._capacity):
                self._throttle(tp)

    def _throttle(self, tp: TP) -> None:
        if not self._consumer.closing:
            self._throttled.add(tp)
            self._group.assignment.throttle(tp, True)

    def resume_ready(self) -> None:
        """Have more come of those that wait, where there is room."""
        for tp in self._throttled - self.unready if self._throttled else ():
            if tp not in self.begun or not self._tracker.is_full(tp, self._capacity // 2):
                self.resume([tp])

    def resume(self, tps: Optional[Collection[TP]] = None) -> None:
        """Have those of some partitions come that wait here, by default of all."""
        for tp in list(self._throttled if tps is None else self._throttled.intersection(tps)):
            self._throttled.discard(tp)
            if not self._consumer.closing:
                self._group.assignment.throttle(tp, False)

    def rewind(self, offsets: Dict[TP, int], is_in_doubt: bool = False) -> None:
        """The consumer goes on by itself, at these offsets; `is_in_doubt`: more of it may be committed."""
        here = {tp: offset for tp, offset in offsets.items() if self._group.assignment.reader(tp) is not None}
        if is_in_doubt:
            self._group.ownership.go_on_as_committed(here)
        else:
            for (topic, partition), offset in here.items():
                self._consumer.seek(topic, partition, offset)
        self.resume()

    def drop(self, tps: Collection[TP]) -> None:
        """Those have gone."""
        self.begun.difference_update(tps)
        self.resume(tps)
        for tp in tps:
            self.known.pop(tp, None)
