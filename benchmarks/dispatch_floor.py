"""The floor for live traffic: a consumer's fetches and commits through kiel's dispatch and IOStream alone."""

import time
from collections.abc import Callable
from typing import Any, cast

import msgspec

from kiel.clients.client import Client
from kiel.protocol import records
from kiel.protocol.fetch import FetchPartition, FetchRequest, FetchTopic
from kiel.protocol.offset_commit import OffsetCommitRequest, PartitionRequest, TopicRequest

# These match the requests of a consumer with default settings.
MAX_WAIT_MS = 500
MAX_BYTES = 2**20
COMMIT_SECONDS = 0.1


class FloorConsumer(Client):
    """Reads one topic from a single broker, without group membership, buffering, retries or cancellation."""

    def handle_fetch_response(self, response: Any) -> Any:
        if response.error_code:
            raise RuntimeError("the broker refused a fetch: %r" % response)
        return response

    def handle_offset_commit_response(self, response: Any) -> None:
        if any(each.error_code for topic in response.topics for each in topic.partitions):
            raise RuntimeError("the broker refused a commit: %r" % response)

    async def read(self, group: str, topic: str, offsets: dict[int, int], handle: Callable[[list[Any]], bool]) -> None:
        """Start at {partition: offset}, and pass each fetch's JSON values to `handle` until it returns False."""
        cluster = cast(Any, self.cluster)
        (broker_id,) = cluster.brokers
        await cluster.topic(topic, 10000)
        topic_id = cluster.topic_ids[topic]
        session_id = epoch = 0
        uncommitted: dict[int, int] = {}
        commits = []
        commit_at = 0.0
        while True:
            request = _fetch_request(topic_id, offsets, session_id, epoch)
            response = (await self.send({broker_id: request}, lane="fetch"))[broker_id]
            session_id = response.session_id
            epoch += 1
            # In a fetch session, the next request lists only the partitions that advanced.
            offsets = {}
            if not handle(_decode(response, offsets)):
                break
            uncommitted.update(offsets)
            if uncommitted and time.monotonic() >= commit_at:
                commits.append(self.send({broker_id: _commit_request(group, topic, uncommitted)}))
                uncommitted = {}
                commit_at = time.monotonic() + COMMIT_SECONDS
        for commit in commits:
            await commit


def _fetch_request(topic_id: bytes, offsets: dict[int, int], session_id: int, epoch: int) -> FetchRequest:
    partitions = [
        FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=MAX_BYTES)
        for partition, offset in offsets.items()
    ]
    request = FetchRequest(
        max_wait_ms=MAX_WAIT_MS,
        min_bytes=1,
        session_id=session_id,
        session_epoch=epoch,
        topics=[FetchTopic(topic_id=topic_id, partitions=partitions)],
    )
    request.has_topic_ids = True
    return request


def _commit_request(group: str, topic: str, offsets: dict[int, int]) -> OffsetCommitRequest:
    partitions = [PartitionRequest(partition, offset) for partition, offset in offsets.items()]
    return OffsetCommitRequest(group_id=group, topics=[TopicRequest(topic, partitions)])


def _decode(response: Any, next_offsets: dict[int, int]) -> list[Any]:
    """Return a Fetch response's values, and add its partitions that have records to `next_offsets`."""
    values: list[Any] = []
    for topic in response.responses:
        for partition in topic.partitions:
            if partition.error_code:
                raise RuntimeError("the broker refused a fetch: %r" % response)
            for batch in records.batches(partition.records):
                for columns in filter(None, batch.columns()):
                    values += map(msgspec.json.decode, columns.values)
                    next_offsets[partition.partition_index] = columns.offsets[-1] + 1
    return values
