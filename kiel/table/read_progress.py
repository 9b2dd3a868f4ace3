"""How far a Table has read its topic, and when it was last up to date."""

from collections.abc import Callable, Iterable

from kiel.clients.internal import internal_api
from kiel.clients.single import SingleConsumer
from kiel.consuming.assignment import Assignment
from kiel.consuming.fetching.delivery import Delivery
from kiel.consuming.stop_condition import StopCondition
from kiel.exc import UsageError
from kiel.protocol.records import Record
from kiel.runtime import clock
from kiel.table.topic_lookups import TopicLookups
from kiel.table.waiters import Target

# The shortest interval between two lag samples, each of which scans all partitions
SAMPLE_SECONDS = 0.25

# Only metadata shows an added partition. Until then, the keys that have moved there keep their old values.
METADATA_SECONDS = 5.0


class ReadProgress:
    """Tracks a consumer whose records are acknowledged once they are applied.

    ``current_at`` is the last time at which the topic had no record that is still unapplied.
    """

    def __init__(self, consumer: SingleConsumer, lookups: TopicLookups, topic: str) -> None:
        self._consumer = consumer
        self._assignment = internal_api.assignment(consumer)
        self._lookups = lookups
        self._topic = topic
        self._topic_id: bytes | None = None
        self.log_starts = LogStarts(self._assignment, topic)
        self.current_at = float("-inf")
        self._rewound_at = self.current_at
        self._sampled_at = self.current_at
        self._sampled_ends: dict[int, int] | None = None
        # An earlier sample's high watermarks that are not applied yet, and its time
        self._watermarks: dict[int, int] | None = None
        self._watermarks_at = self.current_at
        self._behind_since = self.current_at
        self._longest_behind = 0.0
        self._metadata_due_at = float("inf")

    async def rewind(self) -> None:
        """Seek to the beginning of the topic."""
        await self._consumer.determine_offsets(self._topic, self._consumer.BEGINNING)
        self._rewound_at = clock.now()
        self._metadata_due_at = self._rewound_at + METADATA_SECONDS
        self._topic_id = self._consumer.cluster.topic_ids.get(self._topic)
        self._sampled_ends = self._watermarks = None
        self.log_starts.reset()
        self._lookups.refresh_configs(force=True)

    async def look_up_load_ends(self) -> dict[int, int]:
        """Return the high watermarks. If the topic was recreated since ``rewind``, ``is_recreated`` then says so."""
        ends = await self._lookups.high_watermarks()
        await self._lookups.confirm_topic_id()
        if self.is_recreated or not self.is_assigned(ends):
            await self._consumer.cluster.heal()
        return ends

    async def look_up_bounds(self) -> tuple[dict[int, int], dict[int, int]]:
        """Return the log start offsets that the contents do not reflect yet, and the high watermarks."""
        ends = await self._lookups.high_watermarks()
        topic_id = self._lookups.topic_id
        starts = await self._lookups.log_start_offsets(ends)
        starts = {partition: start for partition, start in starts.items() if start > self.log_starts.applied(partition)}
        if starts:
            await self._lookups.confirm_topic_id()
        # Another topic's offsets would remove keys that exist.
        if self.is_recreated or topic_id != self._topic_id:
            return {}, ends
        for partition, start in starts.items():
            self.log_starts.advance(partition, start)
        return starts, ends

    def look_for_new_partitions(self) -> None:
        """Refresh the consumer's metadata in the background, if that is due."""
        if clock.now() >= self._metadata_due_at:
            self._metadata_due_at = clock.now() + METADATA_SECONDS
            self._assignment.fetcher.heal()

    def is_assigned(self, ends: dict[int, int]) -> bool:
        """Whether the consumer's metadata has all of these partitions."""
        return set(ends).issubset(self._consumer.cluster.topics.get(self._topic, ()))

    @property
    def is_recreated(self) -> bool:
        """Whether the topic id has changed since ``rewind``. Brokers before Kafka 2.8 report no ids."""
        ids = [each.cluster.topic_ids.get(self._topic) for each in (self._consumer, self._lookups)]
        return any(each not in (None, self._topic_id) for each in ids)

    def has_read(self, ends: dict[int, int]) -> bool:
        """Whether the positions are at `ends`, from which it removes the finished partitions. Call it between calls."""
        return _pop_reached(ends, self._position)

    def _position(self, partition: int) -> int | None:
        try:
            return self._consumer.position(self._topic, partition)
        except UsageError:  # a new partition that the consumer has not found yet
            return None

    def has_applied(self, ends: dict[int, int]) -> bool:
        """Like ``has_read``, but valid during a call too."""
        return _pop_reached(ends, self._consumer.acknowledged.get(self._topic, {}).get)

    def has_expired(self, starts: dict[int, int]) -> bool:
        """Whether the records before `starts` are removed from the contents. It removes the finished partitions."""
        return _pop_reached(starts, self.log_starts.applied)

    def next_target(self, starts: dict[int, int], ends: dict[int, int]) -> Target | None:
        """Return an offset that ``has_applied(ends)`` or ``has_expired(starts)`` still requires, if there is one."""
        for offset_of, offsets in (self._applied, ends), (self.log_starts.applied, starts):
            for partition, offset in reversed(offsets.items()):
                if offset_of(partition) < offset:
                    return Target(offset_of, partition, offset)
        return None

    def _applied(self, partition: int) -> int:
        return self._consumer.acknowledged.get(self._topic, {}).get(partition) or 0

    def mark_applied(self, record: Record) -> None:
        self._assignment.acknowledge(self._topic, {record.partition: record.offset + 1})

    def mark_loaded(self) -> None:
        self.current_at = self._behind_since = self._rewound_at
        self._longest_behind = 0.0
        self._note_positions()

    def _note_positions(self) -> None:
        """No acknowledgement covers a partition that starts above offset 0 and has no records."""
        self._assignment.batches.acknowledged[self._topic] = dict(self._consumer.offsets.get(self._topic, {}))

    def sample(self) -> bool:
        """Between calls, advance ``current_at``. Return whether the last sample's readable records are now applied.

        An open transaction makes the table stale. It cannot hide a tombstone, because compaction stops there too.
        """
        if self._sampled_ends is None and clock.now() >= self._sampled_at + SAMPLE_SECONDS:
            self._take_sample()
        if self._watermarks is not None and self.has_applied(self._watermarks):
            self.current_at = self._watermarks_at
            self._watermarks = None
        if self._sampled_ends is None or not self.has_applied(self._sampled_ends):
            return False
        self._longest_behind = self._behind_seconds()
        self._behind_since = self._sampled_at
        self._sampled_ends = None
        return True

    def _take_sample(self) -> None:
        self._sampled_at = clock.now()
        lags = self._consumer.lag(self._topic)
        self._note_positions()
        if not lags or None in lags.values():
            return
        readers = self._assignment.fetcher.readers[self._topic]
        self._sampled_ends = {partition: reader.end for partition, reader in readers.items()}
        if self._watermarks is None:
            self._watermarks = {partition: reader.leader.high_watermark for partition, reader in readers.items()}
            self._watermarks_at = self._sampled_at

    # -- missed tombstones

    @property
    def normal_staleness(self) -> float:
        """How many seconds ``current_at`` can trail on a healthy table. It can be too late by no more than that."""
        return float(2 * self._consumer.max_wait_time / 1000 + 1)

    def _behind_seconds(self) -> float:
        """Return the longest time for which the table was behind since its load began."""
        return float(max(self._longest_behind, clock.now() - self._behind_since))

    def _safe_seconds(self) -> float:
        # An idle table samples once per call, and a shorter limit would make it reload constantly.
        shortest = self._consumer.max_wait_time / 1000 + 2 * SAMPLE_SECONDS
        return float(max(self._lookups.tombstone_seconds - self.normal_staleness, shortest))

    @property
    def may_have_missed_tombstones(self) -> bool:
        """Whether compaction had the time to remove a tombstone before the table read it."""
        return self._behind_seconds() > self._safe_seconds()

    def excuse_slow_load(self) -> bool:
        """Stop counting a load that was so slow that it might cause the next one. Return whether it was."""
        is_slow = self._behind_seconds() > self._safe_seconds() / 2
        if is_slow:
            self._behind_since = clock.now()
        return is_slow

    # -- causes of delay

    def unavailable_partition(self, partitions: Iterable[int]) -> str | None:
        """Describe the first of these partitions that cannot be fetched."""
        cluster = self._consumer.cluster
        for partition in partitions:
            reader = self._assignment.reader((self._topic, partition))
            if reader is None:
                return "partition %d is not in the topic's metadata" % partition
            loop = reader.leader.loop
            if loop is None:
                return "partition %d has no leader" % partition
            if cluster.connected(loop.broker_id) is None:
                return "broker %d, which serves partition %d, is unreachable" % (loop.broker_id, partition)
        return None

    def open_transaction(self, ends: dict[int, int] | None = None) -> str | None:
        """Describe the first partition in which an open transaction precedes `ends`, by default the sampled ones."""
        if ends is None:
            ends = self._watermarks or {}
        for partition, end in ends.items():
            reader = self._assignment.reader((self._topic, partition))
            if reader is not None and reader.is_blocked and reader.end < end:
                return "open transactions block partition %d at offset %d" % (partition, reader.end)
        return None


class LogStarts(StopCondition):
    """Tracks which log start offsets the contents reflect. Retention advances them without tombstones.

    As a StopCondition, it ends a call when one has moved, and after any other progress, because a wait may be for a
    transaction marker, which is never delivered.
    """

    def __init__(self, assignment: Assignment, topic: str) -> None:
        self._assignment = assignment
        self._topic = topic
        self._applied: dict[int, int] = {}
        self._pending: dict[int, int] = {}
        assignment.fetcher.on_log_start = self.advance

    def reset(self) -> None:
        self._applied.clear()
        self._pending.clear()

    def applied(self, partition: int) -> int:
        """Return an offset before which the contents have no record of the partition."""
        reader = self._assignment.reader((self._topic, partition))
        return max(self._applied.get(partition, 0), (reader and reader.progress.origin) or 0)

    def advance(self, partition: int, start: int) -> None:
        if start > self._pending.get(partition, 0) and start > self.applied(partition):
            self._pending[partition] = start
            self._assignment.fetcher.bells.ring(self._topic)

    def due(self) -> dict[int, int]:
        """Return the offsets to apply. A partition must first deliver the expired records that it has prefetched."""
        return {partition: start for partition, start in self._pending.items() if self._has_passed(partition, start)}

    def _has_passed(self, partition: int, offset: int) -> bool:
        reader = self._assignment.reader((self._topic, partition))
        return reader is not None and (reader.position or 0) >= offset

    def mark_applied(self, starts: dict[int, int]) -> None:
        self._applied.update(starts)
        self._pending = {
            partition: start for partition, start in self._pending.items() if start > starts.get(partition, 0)
        }

    def ends_call(self, delivery: Delivery) -> bool:
        return super().ends_call(delivery) or bool(self.due())


def _pop_reached(ends: dict[int, int], offset_of: Callable[[int], int | None]) -> bool:
    while ends:
        partition = next(reversed(ends.keys()))
        if (offset_of(partition) or 0) < ends[partition]:
            return False
        del ends[partition]
    return True
