"""A broker's incremental fetch sessions (KIP-227)."""

import itertools

from kiel.protocol.fetch import LAST_WITH_NAMES
from kiel.testing.state.errors import ApiError, codes
lazy from kiel.protocol.fetch import FetchPartition, FetchRequest, PartitionData

type Key = tuple[str, bytes, int]  # topic name, topic id, partition

# Kafka's max.incremental.fetch.session.cache.slots
MAX_SESSIONS = 1000


class CachedFetch:
    """The partitions of a fetch session. A fetch without a session uses a temporary one with id 0."""

    def __init__(self, session_id: int, uses_topic_ids: bool) -> None:
        self.id = session_id
        self.epoch = 0
        self.uses_topic_ids = uses_topic_ids
        self.partitions: dict[Key, FetchPartition] = {}
        # The high watermark, last stable offset and log start offset that the client last received
        self.reported: dict[Key, tuple[int, int, int]] = {}

    def update(self, request: FetchRequest) -> None:
        self.epoch += 1
        for topic in request.topics:
            for wanted in topic.partitions:
                self.partitions[topic.topic, topic.topic_id, wanted.partition] = wanted
        for topic in request.forgotten_topics_data:
            for partition in topic.partitions:
                self.partitions.pop((topic.topic, topic.topic_id, partition), None)
                self.reported.pop((topic.topic, topic.topic_id, partition), None)

    def mark_sent(self, key: Key, data: PartitionData) -> None:
        """Record a partition's response. One that returned records moves to the end, so that none starves."""
        self.reported[key] = data.high_watermark, data.last_stable_offset, data.log_start_offset
        if data.records:
            self.partitions[key] = self.partitions.pop(key)


class FetchSessionCache:
    def __init__(self) -> None:
        self.open: dict[int, CachedFetch] = {}
        self._ids = itertools.count(1)

    def resolve(self, request: FetchRequest, version: int) -> CachedFetch:
        """Return the request's session with its changes applied, or raise ApiError."""
        uses_topic_ids = version > LAST_WITH_NAMES
        if request.session_epoch <= 0:
            self.open.pop(request.session_id, None)
            is_cached = request.session_epoch == 0 and request.topics
            session = CachedFetch(next(self._ids) if is_cached else 0, uses_topic_ids)
            if is_cached:
                self.open[session.id] = session
            if len(self.open) > MAX_SESSIONS:
                del self.open[min(self.open)]
        elif request.session_id not in self.open:
            raise ApiError(codes.FETCH_SESSION_ID_NOT_FOUND)
        else:
            session = self.open[request.session_id]
            if session.epoch != request.session_epoch:
                raise ApiError(codes.INVALID_FETCH_SESSION_EPOCH)
            if session.uses_topic_ids != uses_topic_ids:
                raise ApiError(codes.FETCH_SESSION_TOPIC_ID_ERROR)
        session.update(request)
        return session
