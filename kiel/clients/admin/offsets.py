"""Admin operations for committed offsets."""

from __future__ import annotations

import datetime
from typing import Any, Dict, Iterable, List, Mapping, NamedTuple, Optional, Tuple, Union

from kiel import settings
from kiel.clients.admin.groups import GroupAdmin
from kiel.clients.admin.routing import by_topic, checked, error_of
from kiel.clients.admin.topics import metadata_request
from kiel.clients.times import ago, milliseconds
from kiel.exc import ConfigurationError, KielError, UnknownTopicError, UsageError
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.protocol.offset_commit import OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic
from kiel.protocol.offset_delete import OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic
from kiel.protocol.primitives import NO_UUID

TP = Tuple[str, int]
Start = Union[int, datetime.datetime, datetime.timedelta]


class GroupLag(NamedTuple):
    """A partition's ``committed`` offset, its ``end`` offset, and the consumer ``lag`` between them.

    Unknown values are None.
    """

    committed: Optional[int]
    end: Optional[int]
    lag: Optional[int]


class OffsetAdmin(GroupAdmin):
    """Lists, resets and deletes committed offsets.

    ``BEGINNING`` and ``END`` stand for a partition's log start and end offsets.
    """

    BEGINNING, END = EARLIEST, LATEST

    async def lag(self, group: str) -> Dict[str, Dict[int, GroupLag]]:
        """Return {topic: {partition: :class:`GroupLag`}} for the topics that a group consumes or has offsets for."""
        committed = await self._committed(group)
        described = (await self._describe([group]))[group]
        if isinstance(described, KielError) and not committed:
            raise described
        topics = {topic for topic, _ in committed}
        for member in getattr(described, "members", ()):
            topics.update(member.partitions)
        there = {
            name: each for name, each in (await self._ask_each(topics, self._at_any, metadata_request)).items()
            if not isinstance(each, UnknownTopicError)
        }  # fmt: skip
        partitions = {
            (name, number): each for name in checked(there) for number, each in there[name].partitions.items()
        }
        led = [tp for tp, each in partitions.items() if each.leader is not None]
        found = (await self._find_offsets(dict.fromkeys(led, LATEST), in_part=True)) if led else {}
        lags = {}
        for tp in set(partitions).union(committed):
            offset, end = committed.get(tp, (None, ""))[0], found[tp].offset if tp in found else None
            lags[tp] = GroupLag(offset, end, None if offset is None or end is None else max(0, end - offset))
        return by_topic(lags)

    async def list_offsets(self, topics: Union[str, Iterable[str]]) -> Dict[str, Dict[int, Tuple[int, int]]]:
        """Return {topic: {partition: (log start offset, end offset)}}. The end offset follows the last record."""
        tps = await self._select_partitions(topics)
        first = await self._find_offsets(dict.fromkeys(tps, EARLIEST))
        ends = await self._find_offsets(dict.fromkeys(tps, LATEST))
        return by_topic({tp: (first[tp].offset, ends[tp].offset) for tp in tps})

    async def reset_offsets(
        self,
        group: str,
        topics: Union[str, Iterable[str], Mapping[str, Iterable[int]]],
        to: Optional[Start] = None,
        by: Optional[int] = None,
        dry_run: bool = False,
    ) -> Dict[str, Dict[int, int]]:
        """Reset an inactive consumer group's offsets, and return {topic: {partition: new offset}}.

        :param topics: one name, several names or {topic: [partitions]}
        :param to: ``Admin.BEGINNING``, ``Admin.END``, an offset, a datetime, or a timedelta before now. A position
            outside the log is clamped to its start or end
        :param by: instead of `to`, shift the committed offsets by this amount; a negative value rewinds
        :param dry_run: return the new offsets without committing them
        :raises UsageError: the group has active members, whose commits would overwrite the new offsets
        """
        if (to is None) == (by is None):
            raise ConfigurationError("resetting the offsets of group %s requires exactly one of to= and by=" % group)
        await self._check_unused(group)
        tps = await self._select_partitions(topics)
        if by is not None:
            offsets = await self._shifted(group, tps, by, are_named=isinstance(topics, Mapping))
        else:
            offsets = await self._resolve_offsets(tps, to)
        if not dry_run:
            await self._commit(group, offsets)
        return by_topic(offsets)

    async def _resolve_offsets(self, tps: List[TP], to: Any) -> Dict[TP, int]:
        ends = {tp: each.offset for tp, each in (await self._find_offsets(dict.fromkeys(tps, LATEST))).items()}
        if to == LATEST:
            return ends
        if isinstance(to, (datetime.datetime, datetime.timedelta)) or to == EARLIEST:
            time = to if to == EARLIEST else ago(to) if isinstance(to, datetime.timedelta) else milliseconds(to)
            found = await self._find_offsets(dict.fromkeys(tps, time))
            return {tp: each.offset if each.offset >= 0 else ends[tp] for tp, each in found.items()}
        return await self._clamp(dict.fromkeys(tps, settings.offset("to", to)), ends)

    async def _shifted(self, group: str, tps: List[TP], by: Any, are_named: bool) -> Dict[TP, int]:
        settings.whole("by", by, -settings.MOST_OFFSET)
        committed = await self._committed(group)
        missing = [tp for tp in tps if tp not in committed]
        if missing and (are_named or len(missing) == len(tps)):
            names = ", ".join("%s[%d]" % tp for tp in missing)
            raise UsageError("group %s has no committed offset to shift for %s; use to= (--to)" % (group, names))
        return await self._clamp({tp: committed[tp][0] + by for tp in tps if tp in committed})

    async def _clamp(self, offsets: Dict[TP, int], ends: Optional[Dict[TP, int]] = None) -> Dict[TP, int]:
        """Clamp each offset to its partition's log start and end offsets."""
        found = await self._find_offsets(dict.fromkeys(offsets, EARLIEST))
        if ends is None:
            ends = {tp: each.offset for tp, each in (await self._find_offsets(dict.fromkeys(offsets, LATEST))).items()}
        return {tp: min(max(offset, found[tp].offset), ends[tp]) for tp, offset in offsets.items()}

    async def _commit(self, group: str, offsets: Dict[TP, int]) -> None:
        def request(these: List[TP]) -> OffsetCommitRequest:
            parts = by_topic({tp: offsets[tp] for tp in these})
            return OffsetCommitRequest(
                group_id=group,
                topics=[
                    OffsetCommitRequestTopic(
                        name=topic,
                        topic_id=self.cluster.current_ids.get(topic, NO_UUID),
                        partitions=[
                            OffsetCommitRequestPartition(
                                partition_index=number,
                                committed_offset=offset,
                                committed_metadata="set by %s" % self.client_id,
                            )
                            for number, offset in each.items()
                        ],
                    )
                    for topic, each in parts.items()
                ],
            )

        # The commit is idempotent, so it is safe to retry.
        checked(await self._ask_each(offsets, self._at_coordinator_of(group), request))

    def handle_offset_commit_response(self, response: Any) -> Dict[TP, Any]:
        """Return {(topic, partition): None or BrokerError}."""
        return {
            (topic.name, each.partition_index): _error(each, response.request.group_id, topic.name)
            for topic in response.named_topics()
            for each in topic.partitions
        }

    async def delete_offsets(self, group: str, partitions: Mapping[str, Iterable[int]]) -> None:
        """Delete an inactive consumer group's offsets for {topic: [partitions]}. Requires Kafka 2.4.

        Its consumers then start those partitions according to ``auto_offset_reset``.
        """
        await self._check_unused(group)
        tps = [(topic, number) for topic, numbers in partitions.items() for number in numbers]

        def request(these: List[TP]) -> OffsetDeleteRequest:
            return OffsetDeleteRequest(
                group_id=group,
                topics=[
                    OffsetDeleteRequestTopic(
                        name=topic, partitions=[OffsetDeleteRequestPartition(partition_index=number) for number in each]
                    )
                    for topic, each in by_topic(dict.fromkeys(these)).items()
                ],
            )

        checked(await self._ask_each(tps, self._at_coordinator_of(group), request, True))

    def handle_offset_delete_response(self, response: Any) -> Any:
        """Return {(topic, partition): None or BrokerError}, or a top-level BrokerError."""
        group = response.request.group_id
        if response.error_code:
            return error_of(response, "group %s" % group)
        return {
            (topic.name, each.partition_index): _error(each, group, topic.name)
            for topic in response.topics
            for each in topic.partitions
        }


def _error(reported: Any, group: str, topic: str) -> Optional[Exception]:
    return error_of(reported, "group %s, %s[%d]" % (group, topic, reported.partition_index))
