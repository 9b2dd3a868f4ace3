"""Loads a topic's latest records, across all partitions, when a TopicStream connects."""

import heapq
import itertools
from collections.abc import Callable, Iterator

from kiel import Record
from kiel.clients.internal import internal_api
from kiel.clients.single import SingleConsumer
from kiel.consuming.fetching.deserializer_holds import OUTAGE, classify
from kiel.exc import DeadlineError, DeserializationError
from kiel.runtime import clock, escaping, futures

# A record, and its size in bytes
SizedRecord = tuple[Record, int]

log = escaping.logger(__name__)

# The first pass reads FIRST records per partition, or `latest` if greater. Their sizes and timestamps determine which
# partitions need more. Each later pass reads between 1/GROWTH and GROWTH times the number already read.
FIRST = 100
GROWTH = 4

# Records per consume call, to avoid blocking the event loop.
BATCH_RECORDS = 500

# The time limit for reading records older than those that a new browser receives.
OLDER_RECORDS_SECONDS = 5.0

# A seek must wait for the fetch in flight, which an idle broker holds for half of this time.
MAX_WAIT_MS = 20


class StartupBackfill:
    """Reads backwards until either limit is reached, and discards surplus records as it goes.

    :param max_records: the record limit
    :param max_bytes: the size limit
    :param measure: converts a consumed record to (record, size)
    """

    def __init__(
        self,
        consumer: SingleConsumer,
        topic: str,
        max_records: int,
        max_bytes: int,
        measure: Callable[[Record], SizedRecord],
    ) -> None:
        self._consumer = consumer
        self._topic = topic
        self._max_records = max_records
        self._max_bytes = max_bytes
        self._measure = measure
        # {partition: records read} and {partition: the offset at which they start}
        self._found: dict[int, list[SizedRecord]] = {}
        self._starts: dict[int, int] = {}
        # The same for the current pass, which has not reached those records yet
        self._older: dict[int, list[SizedRecord]] = {}
        self._older_starts: dict[int, int] = {}
        # Partitions whose oldest records were discarded, so that still older ones are not needed
        self._trimmed: set[int] = set()

    async def read(self, latest: int) -> None:
        """Read the backfill, starting with `latest` records per partition. The consumer resumes after it."""
        consumer = self._consumer
        max_wait_time = self._consumer.max_wait_time
        consumer.max_wait_time = min(max_wait_time, MAX_WAIT_MS)
        try:
            await self._read(latest)
        finally:
            consumer.max_wait_time = max_wait_time

    async def _read(self, latest: int) -> None:
        consumer = self._consumer
        topic = self._topic
        # Cancellation cannot stop these lookups; they end when the consumer closes.
        await futures.shielded(futures.keep_quiet(consumer.determine_offsets(topic, consumer.END)))
        ends = consumer.offsets[topic]
        beginnings = {(topic, each): consumer.BEGINNING for each in ends}
        firsts = await futures.shielded(futures.keep_quiet(internal_api.find_offsets(consumer, beginnings)))
        first = {each: firsts[topic, each].offset if (topic, each) in firsts else end for each, end in ends.items()}
        self._starts = dict(ends)
        self._found = {each: [] for each in ends}
        began = clock.now()
        count = min(max(latest, FIRST), self._max_records)
        begin = {each: max(first[each], end - count) for each, end in ends.items()}
        await self._read_older(begin, began + consumer.api_timeout_ms / 1000.0)
        while True:
            older = await self._trim()
            # Only partitions whose leader was available can have older records to read.
            starts = {each: self._starts[each] for each in older if each in first and each not in self._trimmed}
            wanted = {
                each: max(first[each], start - self._step(ends[each] - start, older[each], len(older)))
                for each, start in starts.items()
                if start > max(first[each], ends[each] - self._max_records)
            }
            if not wanted:
                break
            try:
                await self._read_older(wanted, began + OLDER_RECORDS_SECONDS)
            except Exception as error:  # the application's `on_error` may raise anything
                if consumer.closing:
                    raise
                text = "cannot read older records of topic %s; reconnecting browsers may miss them: %s"
                log.warning(text, topic, error)
                # Other partitions have received newer records meanwhile.
                await self._trim()
                break

    async def _trim(self) -> dict[int, int]:
        """Discard the records beyond the limits. Return {partition: estimated number of older records needed}."""
        older, newest = await futures.in_slices(self._compare())
        await futures.in_slices(itertools.starmap(self._keep, newest.items()))
        return older

    @staticmethod
    def _step(loaded: int, more: int, partitions: int) -> int:
        """Return how many offsets to go back in one of `partitions` partitions that may have `more` records."""
        return min(max(more // partitions, loaded // GROWTH, 1), loaded * GROWTH)

    def _compare(self) -> Iterator[tuple[dict[int, int], dict[int, int]]]:
        """Scan the records newest first, in short steps, until a limit is reached.

        Yields ({partition: estimated number of older records needed}, {partition: number of records to keep}).
        """
        older: dict[int, int] = {}
        newest = dict.fromkeys(self._found, 0)
        yield older, newest
        size = 0
        newest_first = [reversed(self._older.get(each, []) + found) for each, found in self._found.items()]
        for count, each in enumerate(heapq.merge(*newest_first, key=_time_of, reverse=True), 1):
            partition = each[0].partition
            newest[partition] += 1
            size += each[1]
            fraction = max(count / self._max_records, size / self._max_bytes)
            if fraction >= 1:
                return
            if newest[partition] == len(self._found[partition]):
                older[partition] = int(count / fraction) - count
            yield older, newest

    def _keep(self, partition: int, count: int) -> None:
        """Keep only the partition's newest `count` records."""
        records = self._found[partition]
        starts = self._starts
        if partition in self._older:
            # The records of earlier passes mark where this pass ends, so they stay until then.
            starts = self._older_starts
            count = max(0, count - len(records))
            records = self._older[partition]
        if count < len(records):
            self._trimmed.add(partition)
            starts[partition] = records[len(records) - count - 1][0].offset + 1
            del records[: len(records) - count]

    async def _read_older(self, starts: dict[int, int], deadline: float) -> None:
        """Read from `starts` up to the records already loaded, then restore each partition's position."""
        consumer = self._consumer
        topic = self._topic
        resume_at = {**self._starts, **consumer.offsets[topic]}
        self._older = {each: [] for each in starts}
        self._older_starts = starts
        # the fraction of the limits that was read since the last trim
        older = self._older
        added = 0.0
        for partition, start in starts.items():
            consumer.seek(topic, partition, start)
        try:
            while True:
                positions = consumer.offsets[topic]
                # A missing position is still being looked up.
                remaining = {each: self._starts[each] - positions.get(each, 0) for each in older}
                for partition in [each for each in older if remaining[each] <= 0]:
                    consumer.seek(topic, partition, resume_at[partition])
                    self._found[partition][:0] = older.pop(partition)
                    self._starts[partition] = starts[partition]
                if not older:
                    return
                if clock.now() > deadline:
                    raise self._timeout_error()
                for each in await self._consume(min(BATCH_RECORDS, sum(remaining[number] for number in older))):
                    record = each[0]
                    added += max(1 / self._max_records, each[1] / self._max_bytes)
                    if record.partition not in older:
                        self._found.setdefault(record.partition, []).append(each)
                    elif record.offset < self._starts[record.partition]:
                        older[record.partition].append(each)
                if added >= 1:
                    await self._trim()
                    added = 0.0
        finally:
            self._older = {}
            if not consumer.closing:
                for partition in older:
                    consumer.seek(topic, partition, resume_at[partition])

    def _timeout_error(self) -> DeadlineError:
        for hold in self._consumer.health()["held"].get(self._topic, {}).values():
            reason = hold["error"] or "the deserializer or its Schema Registry has not responded"
            return DeadlineError("timed out deserializing the latest records of topic %s: %s" % (self._topic, reason))
        return DeadlineError("timed out fetching the latest records of topic %s" % self._topic)

    async def _consume(self, max_records: int) -> list[SizedRecord]:
        try:
            records = await self._consumer.consume_records(self._topic, max_records=max_records)
        except DeserializationError as error:
            # The next call retries the record after an outage, and otherwise resumes after it.
            if classify(error.cause) != OUTAGE:
                log.warning("%s; the record is not sent to browsers", error)
            return []
        self._consumer.acknowledge(self._topic)
        return list(map(self._measure, records))

    def positions(self) -> dict[int, int]:
        """Return {partition: the offset from which the backfill is complete}, including empty partitions."""
        # The consumer's position may be past a transaction marker, unlike an event id from another process, so it is
        # not used. A partition whose leader was unavailable starts at its first record.
        return {
            partition: self._starts[partition] if partition in self._starts else records[0][0].offset
            for partition, records in self._found.items()
        }

    def records(self) -> Iterator[SizedRecord]:
        """Return all records merged by timestamp, preserving the order within each partition."""
        return heapq.merge(*self._found.values(), key=_time_of)


def _time_of(each: SizedRecord) -> int:
    return each[0].timestamp
