"""Reads and commits the partitions of retry and replay topics that follow a group member's assignment."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from kiel.clients.consumer import BaseConsumer
from kiel.clients.internal import internal_api
from kiel.consuming.partition_source import PartitionSource
from kiel.groups.protocol import by_topic
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.runtime import futures
from kiel.type_aliases import TP
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.commits import Committed

# Retry topics have little traffic, and their records may stay buffered for a long time.
PREFETCH_BYTES = 4 * 1024 * 1024

# The number of partitions to start per event-loop iteration
PARTITIONS_PER_STEP = 100

# How often a wait for witnesses checks whether the group member is closing
_CLOSE_CHECK_SECONDS = 0.1


class RetryTopicReader(BaseConsumer):
    """Reads raw values from the partitions that its owner assigns.

    It resets to "earliest" whatever the group's policy is. A record's source offset is committed once the record is in
    a retry topic, so a reset to the end of a truncated or recreated one would lose it.
    """

    def __init__(self, group: GroupContext) -> None:
        member: Any = group.client
        super().__init__(
            deserializer=bytes,
            auto_offset_reset="earliest",
            prefetch_bytes=PREFETCH_BYTES,
            isolation_level="read_committed",
            **internal_api.client_settings(member),
        )
        self._source = PartitionSource(self._assignment)
        self._member: BaseConsumer[Any, Any] = member
        self._group = group
        member_counts = group.assignment.fetcher.read_counts
        self._fetcher.read_counts.expired = member_counts.expired

    def on_topic_recreated(self, callback: Callable[[str], None]) -> None:
        """Pass the name of a topic whose id has changed, once the reader has stopped iterating over its partitions."""
        self._assignment.on_topic_recreated.append(lambda name: self.loop.add_callback(callback, name))

    async def committed_and_extents(self, tps: Iterable[TP]) -> dict[TP, tuple[Committed | None, int, int]]:
        """Return {tp: (the group's commit, start offset, high watermark)} for the partitions that have a leader."""
        if not self._is_connected:
            await self.connect()
        led = await self._with_leaders(tps)
        offsets = self._group.offsets
        committed = await futures.shielded(offsets.fetcher.fetch(led, self.api_timeout_ms / 1000.0))
        # The ends are looked up last, so they include whatever the previous owner has committed.
        return {tp: (committed[tp], *extent) for tp, extent in (await self.extents(led)).items()}

    async def _with_leaders(self, tps: Iterable[TP]) -> list[TP]:
        """Return those of the partitions that have a leader."""
        wanted = list(tps)
        for topic in {topic for topic, _ in wanted}:
            await self.cluster.topic(topic, self.api_timeout_ms)
        return [tp for tp in wanted if self.cluster.leader(*tp) is not None]

    async def extents(self, tps: Iterable[TP]) -> dict[TP, tuple[int, int]]:
        """Return {(topic, partition): (start offset, high watermark)} for the partitions that have a leader.

        The last stable offset would omit a committed transaction whose marker has not arrived yet.
        """
        existing = await self._with_leaders(tps)
        # Nothing is read beyond these ends until this member writes there, and an isolated leader's are too low.
        await self._confirm_leaders(existing)
        first = await self._find_offsets(dict.fromkeys(existing, EARLIEST), in_part=True)
        ends = await self._find_offsets(dict.fromkeys(existing, LATEST), in_part=True, uncommitted=True)
        return {tp: (first[tp].offset, ends[tp].offset) for tp in existing if tp in first and tp in ends}

    async def _confirm_leaders(self, tps: list[TP]) -> None:
        """The member's close() waits for this call, so it must not wait for an unreachable witness."""
        topics = sorted({topic for topic, _ in tps})
        leaders = sorted({self.cluster.leader(*tp) for tp in tps})
        confirming = asyncio.gather(*(self.cluster.isolation.confirm_leader(each, topics) for each in leaders))
        while not confirming.done():
            await asyncio.wait([confirming], timeout=_CLOSE_CHECK_SECONDS)
            if self._member.closing:
                return
        confirming.result()

    def end(self, tp: TP) -> int | None:
        """Return the partition's high watermark, or None if it is unknown."""
        end: int | None = self._assignment.assigned_reader(tp).leader.high_watermark
        return end

    def assign(self, starts: Mapping[TP, int]) -> None:
        """Start reading partitions at these offsets, even if they were paused when they were last assigned.

        A call may sort all of a topic's partitions, so pass PARTITIONS_PER_STEP at a time.
        """
        for topic, partitions in by_topic(starts).items():
            self._assignment.add(topic, partitions)
            self.set_paused(topic, partitions, False)
        for tp, offset in starts.items():
            self._assignment.positions.start_at(tp, offset)

    def set_paused(self, topic: str, partitions: list[int], is_paused: bool) -> None:
        """Like ``pause`` and ``resume``, but the reader may be closing."""
        if is_paused:
            self._assignment.take_back({(topic, each) for each in partitions})
            self._fetcher.paused.pause(topic, partitions)
        else:
            self._fetcher.paused.resume(topic, partitions, ())
        self._fetcher.apply_pauses(topic, partitions)

    def vanished(self, topic: str) -> bool:
        """Whether the topic has been missing from the metadata long enough to count as deleted."""
        return self._assignment.vanished(topic) is not None

    def unassign(self, tps: Collection[TP]) -> None:
        """Stop reading and committing these partitions."""
        self._group.offsets.release(tps)
        self._assignment.drop(tps)

    def forget(self, topic: str) -> None:
        """Discard the state and the metadata of a topic that has no assigned partitions."""
        self._fetcher.paused.resume(topic, None, ())
        self._assignment.forget(topic)
        self.cluster.forget(topic)
