"""What a topic had before a TopicStream came: its latest records, of all partitions together."""
from __future__ import annotations

import asyncio
import heapq
import logging
from typing import Any, Callable, Dict, Iterator, List, Tuple

from kiel import clock, futures
from kiel.clients.single import SingleConsumer
from kiel.consuming.deserializing import is_transient
from kiel.exc import DeadlineError, DeserializationError

# A record, and its size in bytes
SizedRecord = Tuple[Any, int]

log = logging.getLogger(__name__)

# So many records of each partition are read first, or what a new browser is to see. How large and how old they are says
# of which partitions more is wanted: from a quarter of what is there to four times as much, and so on.
FIRST, GROWTH = 100, 4

# So many at a time: others on the loop have their turn.
AT_A_TIME = 500

# Those that a new browser doesn't see are waited for no longer than this.
MORE_SECONDS = 5.0

# A broker keeps a fetch for half of that where nothing comes, and whoever goes back has to wait for its answer.
MAX_WAIT_MS = 20


class Backfill:
    """:param most: so many records are wanted
    :param most_bytes: or so many bytes of them
    :param weigh: makes a record that was consumed a pair of the record and its size
    """

    def __init__(
        self, consumer: SingleConsumer, topic: str, most: int, most_bytes: int, measure: Callable[[Any], SizedRecord]
    ) -> None:
        self._consumer, self._topic, self._most, self._most_bytes = consumer, topic, most, most_bytes
        self._measure = measure
        # {partition: what was read of it}, and {partition: the offset from which on}
        self._found: Dict[int, List[SizedRecord]] = {}
        self._starts: Dict[int, int] = {}

    async def read(self, latest: int) -> None:
        """Read what is there, and at least so many records of each partition; the consumer goes on behind that."""
        consumer, max_wait_time = self._consumer, self._consumer.max_wait_time
        consumer.max_wait_time = min(max_wait_time, MAX_WAIT_MS)
        try:
            await self._read(latest)
        finally:
            consumer.max_wait_time = max_wait_time

    async def _read(self, latest: int) -> None:
        consumer, topic = self._consumer, self._topic
        # Cancellation cannot stop these lookups; they end when the consumer closes.
        await asyncio.shield(futures.keep_quiet(consumer.determine_offsets(topic, consumer.END)))
        ends = consumer.offsets[topic]
        beginnings = {(topic, each): consumer.BEGINNING for each in ends}
        firsts = await asyncio.shield(futures.keep_quiet(consumer._find_offsets(beginnings, in_part=True)))
        first = {each: firsts[topic, each].offset if (topic, each) in firsts else end for each, end in ends.items()}
        self._starts, self._found = dict(ends), {each: [] for each in ends}
        began, count = clock.now(), min(max(latest, FIRST), self._most)
        begin = {each: max(first[each], end - count) for each, end in ends.items()}
        await self._read_older(begin, began + consumer.api_timeout_ms / 1000.0)
        while True:
            older, newest = await futures.in_slices(self._compare())
            # (Only those may have more whose leader was there.)
            starts = {each: self._starts[each] for each in older if each in first}
            wanted = {
                each: max(first[each], start - self._step(ends[each] - start, older[each], len(older)))
                for each, start in starts.items()
                if start > max(first[each], ends[each] - self._most)
            }
            if not wanted:
                break
            try:
                await self._read_older(wanted, began + MORE_SECONDS)
            except Exception as error:  # `on_error` is the application's, and may raise any
                if consumer.closing:
                    raise
                text = "cannot read older records of topic %s; reconnecting browsers may miss them: %s"
                log.warning(text, topic, error)
                # (Others have got records meanwhile, which are the newest.)
                _, newest = await futures.in_slices(self._compare())
                break
        for each, count in newest.items():
            self._keep(each, count)

    @staticmethod
    def _step(has: int, more: int, partitions: int) -> int:
        """How far to go back in one of so many partitions that may have `more` of what is wanted."""
        return min(max(more // partitions, has // GROWTH, 1), has * GROWTH)

    def _compare(self) -> Iterator[Tuple[Dict[int, int], Dict[int, int]]]:
        """Short steps to a look at what is here, from the newest record on, until there is as much as is wanted.

        It gives {partition: about how many that are older than all it has here may be wanted}, and {partition: how many
        of those that are here}.
        """
        older: Dict[int, int] = {}
        newest = dict.fromkeys(self._found, 0)
        yield older, newest
        size, newest_first = 0, [reversed(records) for records in self._found.values()]
        for count, each in enumerate(heapq.merge(*newest_first, key=_time_of, reverse=True), 1):
            partition = each[0].partition
            newest[partition] += 1
            size += each[1]
            share = max(count / self._most, size / self._most_bytes)
            if share >= 1:
                return
            if newest[partition] == len(self._found[partition]):
                older[partition] = int(count / share) - count
            yield older, newest

    def _keep(self, partition: int, count: int) -> None:
        """Forget all but so many of the partition's newest records."""
        records = self._found[partition]
        if count < len(records):
            self._starts[partition] = records[len(records) - count - 1][0].offset + 1
            del records[: len(records) - count]

    async def _read_older(self, starts: Dict[int, int], deadline: float) -> None:
        """Read what lies between these offsets and what is here; each partition goes on where it was after that."""
        consumer, topic = self._consumer, self._topic
        resume_at = {**self._starts, **consumer.offsets[topic]}
        older: Dict[int, List[SizedRecord]] = {each: [] for each in starts}
        for partition, start in starts.items():
            consumer.seek(topic, partition, start)
        try:
            while True:
                positions = consumer.offsets[topic]
                # (Where one isn't known it is being looked up.)
                left = {each: self._starts[each] - positions.get(each, 0) for each in older}
                for partition in [each for each in older if left[each] <= 0]:
                    consumer.seek(topic, partition, resume_at[partition])
                    self._found[partition][:0] = older.pop(partition)
                    self._starts[partition] = starts[partition]
                if not older:
                    return
                if clock.now() > deadline:
                    raise DeadlineError("timed out fetching or deserializing the latest records of topic %s" % topic)
                for each in await self._consume(min(AT_A_TIME, sum(left[number] for number in older))):
                    record = each[0]
                    if record.partition not in older:
                        self._found.setdefault(record.partition, []).append(each)
                    elif record.offset < self._starts[record.partition]:
                        older[record.partition].append(each)
        finally:
            if not consumer.closing:
                for partition in older:
                    consumer.seek(topic, partition, resume_at[partition])

    async def _consume(self, most: int) -> List[SizedRecord]:
        try:
            return list(map(self._measure, await self._consumer.consume_records(self._topic, max_records=most)))
        except DeserializationError as error:
            # The next call retries the record after an outage, and otherwise resumes after it.
            if not is_transient(error.cause):
                log.warning("%s; the record is not sent to browsers", error)
            return []

    def positions(self) -> Dict[int, int]:
        """{partition: the offset from which on nothing is missing}, also for those without records."""
        # (Not where the consumer is: that may lie behind the marker of a transaction, and a browser's mark in another
        # process doesn't. One whose leader wasn't there has begun since.)
        return {
            partition: self._starts[partition] if partition in self._starts else records[0][0].offset
            for partition, records in self._found.items()
        }

    def records(self) -> Iterator[SizedRecord]:
        """All of them, in the order of their timestamps as far as that of each partition allows."""
        return heapq.merge(*self._found.values(), key=_time_of)


def _time_of(each: SizedRecord) -> float:
    time: float = each[0].timestamp
    return time
