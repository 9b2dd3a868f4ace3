"""Reads the retry topics of the owned partitions and delivers each record when it is due."""

import asyncio
import itertools
import operator
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from tornado.ioloop import IOLoop

from kiel.coordination.offsets import stranded_retry_warning
from kiel.coordination.partition_lists import chunks
from kiel.exc import KielError
from kiel.handlers.failures.failure_topic_admin import needs_permission
from kiel.handlers.failures.retry_topics import PendingRetryScan, is_follower, original
from kiel.handlers.process.context import GroupProcessingContext
from kiel.handlers.process.record_feeder import next_records, retry_or_raise
from kiel.handlers.process.retry_topic_reader import PARTITIONS_PER_STEP
from kiel.handlers.tracker import commit_metadata
from kiel.handlers.tracker.delay_queue import DelayQueue, DueTimes
from kiel.protocol.records import content_size
from kiel.runtime import clock, escaping, futures
from kiel.type_aliases import TP
lazy from kiel.coordination.offsets.commits import Committed
lazy from kiel.handlers.process.retry_topic_reader import RetryTopicReader
lazy from kiel.protocol.records.record_interface import Record

log = escaping.logger(__name__)

# The number of records per read. They are buffered until they are due.
READ_RECORDS = 100

# The number of records per read during a scan, which keeps none of them
SCAN_RECORDS = 1000

# How long a rebalance waits for scans. Partitions with longer ones start later.
SCAN_SECONDS = 0.5

# How often to check for new retry topics, which a replay may create
CHECK_SECONDS = 10.0

_LOOKUP = "looking up the retry topics"


class RetryConsumer:
    """Scans each new retry partition for pending keys, then reads it again to deliver its records.

    :param reader: an unconnected RetryTopicReader
    :param on_deleted: called with deleted or recreated retry partitions, whose state must be discarded
    """

    def __init__(
        self, context: GroupProcessingContext, reader: RetryTopicReader, on_deleted: Callable[[Collection[TP]], object]
    ) -> None:
        self._context = context
        self._group = context.group
        self._tracker = context.tracker
        self._loop = context.loop
        self._admin = context.topics.admin
        self._expired = context.fetcher.read_counts.expired
        self._reader = reader
        self._on_deleted = on_deleted
        self._reading: dict[str, asyncio.Future[None]] = {}
        self._due = DelayQueue()
        self._due_times: dict[TP, DueTimes] = {}  # for every retry partition that is being read
        self._alarm = clock.Alarm(IOLoop.current(), self.deliver_due)
        self._scans: dict[TP, PendingRetryScan] = {}
        self._scanned: asyncio.Future[None] = self._loop.create_future()
        # {source partition: {offset: timestamp}} of uncommitted records that are already in a retry topic
        self._forwarded: dict[TP, dict[int, int | None]] = {}
        # {retry partition: its source partition} for topics that count as deleted, which a broker may only have omitted
        self._deleted: dict[TP, TP] = {}
        # The same for topics that have a new id, until they are discovered again
        self._recreated: dict[TP, TP] = {}
        self._wakeup: asyncio.Future[None] = self._loop.create_future()
        # It may fail before `run` awaits it.
        self._failed: asyncio.Future[None] = futures.keep_quiet(self._loop.create_future())
        reader.on_topic_recreated(self._topic_recreated)

    async def run(self) -> None:
        """Watch for new and deleted retry topics, and refresh their offsets. Raises non-retriable read errors."""
        committed_at = clock.now()
        while True:
            await asyncio.wait([self._failed, self._wakeup], timeout=CHECK_SECONDS, return_when=asyncio.FIRST_COMPLETED)
            self._wakeup = self._loop.create_future()
            if self._failed.done():
                self._failed.result()
            self._discard([tp for tp in self._due_times if self._reader.vanished(tp[0])])
            started_at = clock.now()
            try:
                # A retry topic can be recreated before its source partition has started.
                sources = [*filter(self._tracker.has, self._tracker.sources()), *self._recreated.values()]
                await self._discover(dict.fromkeys(filter(self._context.is_owned, sources)))
                self._context.errors.succeeded(_LOOKUP)
            except KielError as error:
                self._context.errors.request_failed(_LOOKUP, error, started_at, pause=CHECK_SECONDS)
            if clock.now() > committed_at + self._group.client.offset_refresh_ms / 1000.0:
                # Kafka expires the offsets of unsubscribed topics even while the group has members.
                committed_at = clock.now()
                self._tracker.commit_again(self._due_times)

    def _discard(self, tps: list[TP]) -> None:
        """Discard the state of partitions whose topic was deleted."""
        for name in sorted({name for name, _ in tps}):
            text = "group %s: retry topic %s was deleted; any records that were waiting in it are lost"
            log.warning(text, self._group.name, name)
            # The next discovery must create it again: keys lose their order while nothing reads it.
            self._admin.forget(name)
        if tps:
            self._deleted.update({tp: self._tracker.source_of(tp) for tp in tps})
            self._on_deleted(tps)

    def _topic_recreated(self, name: str) -> None:
        """Discover the topic again now, and ignore its committed offsets: a retried commit may carry the old ones."""
        self._discard([tp for tp in self._due_times if tp[0] == name])
        self._recreated.update({tp: source for tp, source in self._deleted.items() if tp[0] == name})
        futures.resolve(self._wakeup, None)

    # -- assignment

    async def begin(self, committed: Mapping[TP, Committed | None]) -> set[TP]:
        """Start reading the retry partitions for `committed`, which is {source partition: its Committed or None}.

        Returns the source partitions whose retry partitions are not scanned yet.
        """
        unready = await self._discover(committed, is_new=True)
        end = clock.now() + SCAN_SECONDS
        while not self._failed.done() and clock.now() < end and not self._unscanned().isdisjoint(committed):
            await self.wait_for_scan(end - clock.now())
        return unready | self._unscanned().intersection(committed)

    def _unscanned(self) -> set[TP]:
        return set(map(self._tracker.source_of, self._scans))

    async def wait_for_scan(self, seconds: float) -> None:
        """Wait until the next scan ends, for at most `seconds`."""
        if self._scanned.done():
            self._scanned = self._loop.create_future()
        await asyncio.wait([self._scanned], timeout=seconds)

    async def _discover(self, committed: Mapping[TP, Committed | None], is_new: bool = False) -> set[TP]:
        """Start reading new retry partitions. Return the source partitions of those that have no leader."""
        highest: dict[str, int] = {}
        for topic, partition in committed:
            highest[topic] = max(partition, highest.get(topic, 0))
        existing = await self._context.retries.find(highest, is_new)
        new = {
            (name, tp[1]): (tp, delay)
            for tp in sorted(committed)
            for name, (delay, partitions) in existing[tp[0]].items()
            if tp[1] < partitions and (name, tp[1]) not in self._due_times
        }
        if not new:
            return set()
        with needs_permission("Read", ", ".join(sorted({name for name, _ in new}))):
            found = await self._reader.committed_and_extents(new)
        redelivered = await self._redelivered({source: committed[source] for source, _ in new.values()})
        for some in chunks(list(found), PARTITIONS_PER_STEP):
            await asyncio.sleep(0)
            starts = {}
            for tp in some:
                source, delay = new[tp]
                if not self._context.is_owned(source) or source not in redelivered or tp in self._due_times:
                    continue
                own_commit, first, end = found[tp]
                starts[tp], text = self._start_of(tp, None if self._recreated.pop(tp, None) else own_commit, first, end)
                self._begin(tp, source, delay, starts[tp], text, end)
                if starts[tp] < end and (delay or redelivered[source]):
                    source_commit = committed[source]
                    start = source_commit.offset if source_commit else 0
                    self._scans[tp] = PendingRetryScan(
                        source[0], self._group.name, end, start, redelivered[source], self._context.key_of
                    )
            self._reader.assign(starts)
        return {source for tp, (source, _) in new.items() if tp not in found or source not in redelivered}

    async def _redelivered(self, committed: Mapping[TP, Committed | None]) -> dict[TP, range]:
        """Return the offsets that each source partition redelivers after a reset. Omit it if that is not known yet."""
        reset = {
            tp: each.offset for tp, each in committed.items() if each and commit_metadata.is_reset(each.metadata or "")
        }
        found = {tp: range(0) for tp in committed if tp not in reset}
        for tp, (first, end) in (await self._reader.extents(reset)).items() if reset else ():
            # If the offset has expired, the out-of-range reset may skip the source records.
            found[tp] = range(reset[tp], end) if reset[tp] >= first else range(0)
        return found

    def _start_of(self, tp: TP, committed: Committed | None, first: int, end: int) -> tuple[int, str]:
        """Return a retry partition's starting offset and commit metadata. Warn if waiting records have expired."""
        offset = 0 if committed is None else committed.offset
        if offset < first:
            text = "group %s: up to %d records in retry topic %s[%d] expired or were deleted before their retry "
            text += "(offsets %d to %d); raise the topic's retention.ms"
            log.warning(text, self._group.name, first - offset, *tp, offset, first - 1)
            self._expired.add(*tp, offset, first)
        return (offset, committed.metadata or "") if committed is not None and first <= offset <= end else (first, "")

    def warn_if_stranded(self) -> None:
        """Warn about the records that remain in the retry partitions."""
        offsets = self._tracker.offsets()
        ends = {tp: self._reader.end(tp) for tp in self._due_times}
        lags = {tp: end - offsets[tp] for tp, end in ends.items() if end is not None}
        stranded_retry_warning.warn(self._group.name, lags)

    def _begin(self, tp: TP, source: TP, delay: int, offset: int, text: str, end: int) -> None:
        self._due_times[tp] = DueTimes(delay / 1000.0)
        self._due_times[tp].note_written(end, clock.now())
        commits = self._group.offsets.commits
        commits.hold([tp])
        self._tracker.begin(tp, offset, text, end, source, delay)
        if tp[0] not in self._reading:
            reading = asyncio.create_task(self._read(tp[0]), eager_start=False)
            self._reading[tp[0]] = reading
            reading.add_done_callback(self._ended)

    def drop(self, tps: Collection[TP]) -> None:
        """Forget these partitions and stop reading the retry partitions among them."""
        gone = [tp for tp in tps if tp in self._due_times]
        if gone:
            # Otherwise the consumer may never have connected.
            self._reader.unassign(gone)
        self._due.drop(gone)
        for tp in gone:
            del self._due_times[tp]
            self._scans.pop(tp, None)
        for tp in tps:
            # The feeder may be reading it.
            self._forwarded.pop(tp, {}).clear()
        # Another member may now commit valid offsets.
        self._deleted = {tp: source for tp, source in self._deleted.items() if source not in tps}
        self._recreated = {tp: source for tp, source in self._recreated.items() if source not in tps}
        futures.resolve(self._scanned, None)

    def forget(self, names: Iterable[str]) -> None:
        """Stop reading the retry topics of an unsubscribed topic."""
        for name in self._reading.keys() & names:
            self._reading.pop(name).cancel()
            self._reader.forget(name)

    # -- records

    def forwarded(self, tp: TP) -> dict[int, int | None] | None:
        """Return {offset: timestamp} of the partition's uncommitted records that are already in a retry topic."""
        return self._forwarded.get(tp)

    def note_written(self, tp: TP, offset: int) -> None:
        """Record that this member has just written to a retry partition."""
        if tp in self._due_times:
            self._due_times[tp].note_written(offset + 1, clock.now())

    async def _read(self, name: str) -> None:
        def read() -> asyncio.Future[list[Any]]:
            return self._reader.consume_records(name, max_records=self._limit(name))

        def failed(error: KielError) -> float:
            return retry_or_raise(self._context.errors, error, name)

        with needs_permission("Read", name):
            while True:
                records = await next_records(read, lambda: self._reader.closing, failed)
                if records is None:
                    return
                self._take(name, records)

    def _limit(self, name: str) -> int:
        """How many records to read next. One per partition is enough to know when it is due."""
        if any(topic == name for topic, _ in self._scans):
            return SCAN_RECORDS
        return READ_RECORDS if self._due.size < self._reader.prefetch_bytes else 1

    def _take(self, name: str, records: list[Record]) -> None:
        runs: dict[int, list[Record]] = {}
        for number, run in itertools.groupby(records, operator.attrgetter("partition")):
            runs.setdefault(number, []).extend(run)
        for number, found in runs.items():
            if (name, number) in self._scans:
                self._scans[name, number].add(found)
            elif (name, number) in self._due_times:
                self._enqueue((name, number), found)
        # An empty read may still have advanced past offsets without records.
        for tp in [tp for tp in self._due_times if tp[0] == name and (tp[1] in runs or not records)]:
            self._follow(tp)
        self.deliver_due()

    def _enqueue(self, tp: TP, records: list[Record]) -> None:
        if records[0].offset < self._tracker.position(tp):
            # The topic was recreated. It will be discovered again as a new one.
            self._on_deleted([tp])
            return
        limit = len(records) if self._due.size < self._reader.prefetch_bytes else 1
        now = clock.now()
        wall_time = time.time()
        for record in records[:limit]:
            due = self._due_times[tp].due(record.offset, wall_time - record.timestamp / 1000.0, now)
            self._due.add(tp, now if is_follower(record) else due, record, content_size(record))
        if len(records) > limit:
            # The read was sized for another partition's scan.
            self._reader.seek(tp[0], tp[1], records[limit].offset)

    def _ended(self, reading: asyncio.Future[None]) -> None:
        """Propagate a reader's error to ``run``."""
        if not reading.cancelled() and not self._failed.done():
            futures.pass_on(reading, self._failed)
            futures.resolve(self._scanned, None)

    def _end_scan(self, tp: TP) -> None:
        scan = self._scans.pop(tp)
        partition = self._tracker.partition(tp)
        # No record follows a replayed one.
        if partition.delay:
            partition.queues.note_scanned(partition.delay, scan.keys)
            if scan.forwarded:
                self._forwarded.setdefault(partition.source, {}).update(scan.forwarded)
        if scan.stale:
            text = "group %s: %s[%d] was reset; skipping the copies of its redelivered records in %s"
            log.info(text, self._group.name, *partition.source, tp[0])
            partition.skip(scan.stale)
            self._tracker.passed(tp, partition.offset)
            self._tracker.commit_again([tp])
        self._reader.seek(tp[0], tp[1], partition.position)
        futures.resolve(self._scanned, None)

    def _follow(self, tp: TP) -> None:
        """Detect the end of the partition's scan, and pause it while it has buffered records.

        No consume call for its topic may be in progress: it could hold records that have not arrived here.
        """
        position = self._reader.position(*tp)
        if tp in self._scans:
            # The topic may have been recreated or truncated.
            end = self._reader.end(tp)
            if position is not None and (position >= self._scans[tp].end or (end is not None and position >= end)):
                self._end_scan(tp)
        elif self._due.has(tp):
            self._reader.pause(tp[0], [tp[1]])
        elif position is not None:
            self._tracker.passed(tp, position)
            self._context.start_soon()

    @property
    def awaits_space(self) -> bool:
        """Whether due records are waiting for buffer space."""
        return self._due.are_held

    def resume_ready(self) -> None:
        """Deliver due records that were waiting for buffer space."""
        if self._due.are_held:
            self.deliver_due()

    def deliver_due(self) -> None:
        """Deliver the due records that have buffer space, and schedule the next delivery."""
        now = clock.now()
        unscanned = self._unscanned()

        def has_space(tp: TP) -> bool:
            source = self._tracker.source_of(tp)
            # An unscanned retry partition may hold older records of the same key.
            is_held = source in unscanned or self._group.ownership.awaits_callback(source)
            return not (is_held or self._tracker.is_full(tp, self._context.capacity, now))

        for tp in self._due.take(now, has_space, self._deliver):
            if tp in self._due_times:
                self._reader.resume(tp[0], [tp[1]])
        self._alarm.set(self._due.next_due())

    def _deliver(self, tp: TP, record: Record) -> None:
        found = original(record, self._tracker.source_of(tp)[0], self._group.name)
        if found is None:
            self._tracker.passed(tp, record.offset + 1)
        else:
            restored, attempts, error = found
            key = self._context.key_of(restored)
            (weight,) = self._context.weights([restored])
            self._tracker.add(tp, record.offset, key, restored, weight, clock.now(), attempts, error, restored.offset)
        self._context.start_soon()

    async def close(self) -> None:
        self._alarm.stop()
        jobs: list[asyncio.Future[None]] = list(self._reading.values())
        for job in jobs:
            job.cancel()
        self.drop(list(self._due_times))
        try:
            await asyncio.gather(*jobs, return_exceptions=True)
        finally:
            await self._reader.close()
