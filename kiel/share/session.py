"""Builds the requests of one broker's share session. There is no I/O and no clock here."""

from collections.abc import Callable, Iterable

from kiel.protocol.share_acknowledge import (
    AcknowledgementBatch,
    AcknowledgePartition,
    AcknowledgeTopic,
    ShareAcknowledgeRequest,
)
from kiel.protocol.share_fetch import ShareFetchRequest, ShareForgottenTopic
from kiel.protocol.structs import constructor
from kiel.share.lock_tracker import RENEW, Acks, SharePartition

OPEN_EPOCH = 0
CLOSE_EPOCH = -1
MAX_EPOCH = 2**31 - 1

# The acquire mode that honours max_records. The default mode locks whole record batches.
RECORD_LIMIT = 1

_new_fetch: Callable[..., ShareFetchRequest] = constructor(ShareFetchRequest)
_new_topic = constructor(AcknowledgeTopic)
_new_partition = constructor(AcknowledgePartition)
_new_batch = constructor(AcknowledgementBatch)


class ShareSession:
    """``epoch`` is that of the next request, and ``partitions`` are those that the broker fetches from.

    Building a request advances the session. Call ``reset`` if the request fails.
    """

    def __init__(self, group: str, member_id: str) -> None:
        self._group = group
        self._member_id = member_id
        self.reset()

    def reset(self) -> None:
        self.epoch = OPEN_EPOCH
        self.partitions: frozenset[SharePartition] = frozenset()

    @property
    def is_open(self) -> bool:
        return self.epoch != OPEN_EPOCH

    def can_piggyback(self, acks: Acks, assigned: frozenset[SharePartition]) -> bool:
        """Whether a fetch may carry these. Naming a revoked partition would add it to the session again."""
        return not acks or (self.is_open and assigned.issuperset(acks) and not _has_renewal(acks))

    def fetch(
        self, assigned: frozenset[SharePartition], acks: Acks, count: int, wait: float, max_bytes: int
    ) -> ShareFetchRequest:
        """Return a request that waits `wait` seconds to acquire up to `count` records."""
        before = self.partitions
        self.partitions = assigned
        forgotten = []
        if assigned is not before:
            acks = {**dict.fromkeys(assigned - before, []), **acks}
            forgotten = [
                ShareForgottenTopic(topic_id=topic_id, partitions=[tp.partition for tp in tps])
                for topic_id, tps in _by_topic_id(before - assigned).items()
            ]
        return _new_fetch(
            group_id=self._group,
            member_id=self._member_id,
            share_session_epoch=self._advance(),
            max_wait_ms=int(wait * 1000),
            min_bytes=1,
            max_bytes=max_bytes,
            max_records=count,
            batch_size=count,
            share_acquire_mode=RECORD_LIMIT,
            is_renew_ack=False,
            topics=_topics(acks),
            forgotten_topics_data=forgotten,
        )

    def open(self) -> ShareFetchRequest:
        """Return a request that opens the session without acquiring anything."""
        return self.fetch(frozenset(), {}, 1, 0, 1)

    def acknowledge(self, acks: Acks) -> ShareAcknowledgeRequest:
        return ShareAcknowledgeRequest(
            group_id=self._group,
            member_id=self._member_id,
            share_session_epoch=self._advance(),
            is_renew_ack=_has_renewal(acks),
            topics=_topics(acks),
        )

    def close(self) -> ShareAcknowledgeRequest:
        self.epoch = CLOSE_EPOCH
        request = self.acknowledge({})
        self.reset()
        return request

    def _advance(self) -> int:
        """Return the epoch of the request that is being built."""
        epoch = self.epoch
        self.epoch = self.epoch % MAX_EPOCH + 1
        return epoch


def _has_renewal(acks: Acks) -> bool:
    for ranges in acks.values():
        for each in ranges:
            if each.kind == RENEW:
                return True
    return False


def _by_topic_id(tps: Iterable[SharePartition]) -> dict[bytes, list[SharePartition]]:
    grouped: dict[bytes, list[SharePartition]] = {}
    for tp in tps:
        grouped.setdefault(tp.topic_id, []).append(tp)
    return grouped


def _topics(acks: Acks) -> list[AcknowledgeTopic]:
    topics: dict[bytes, AcknowledgeTopic] = {}
    for (_topic, partition, topic_id), ranges in acks.items():
        batches = []
        for first, last, kind, _ in ranges:
            batches.append(_new_batch(first_offset=first, last_offset=last, acknowledge_types=[kind]))
        if topic_id not in topics:
            topics[topic_id] = _new_topic(topic_id=topic_id, partitions=[])
        topics[topic_id].partitions.append(_new_partition(partition_index=partition, acknowledgement_batches=batches))
    return list(topics.values())
