"""Reading logs: Fetch, ListOffsets and OffsetForLeaderEpoch."""

import datetime
import itertools
from collections.abc import Generator, Iterator
from typing import Any

from tornado import gen

from kiel.protocol import fetch, list_offsets, offset_for_leader_epoch
from kiel.runtime import clock
from kiel.testing.state.errors import ApiError, codes
lazy from kiel.protocol.fetch import FetchRequest
lazy from kiel.protocol.list_offsets import OffsetRequest, OffsetResponse
lazy from kiel.protocol.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
)
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode
lazy from kiel.testing.state.errors import InjectedError
lazy from kiel.testing.state.fetch_sessions import CachedFetch, Key
lazy from kiel.testing.state.log import PartitionLog

# Special timestamps in ListOffsets
MAX_TIMESTAMP = -3
EARLIEST_LOCAL = -4


@gen.coroutine
def handle_fetch(
    broker: BrokerNode, call: Call[FetchRequest], error: InjectedError
) -> Generator[Any, Any, fetch.FetchResponse]:
    """Respond once there is an error or `min_bytes` of records, or after `max_wait_ms`."""
    deadline = clock.now() + call.body.max_wait_ms / 1000.0
    try:
        session = broker.fetch_sessions.resolve(call.body, call.version)
    except ApiError as refusal:
        return fetch.FetchResponse(error_code=refusal.code)
    may_wait = call.body.max_wait_ms > 0
    # Kafka does not wait for more than the response can hold.
    min_bytes = min(call.body.min_bytes, call.body.max_bytes)
    while True:
        results = list(_read(broker, call, error, session))
        is_urgent = any(data.error_code or data.preferred_read_replica >= 0 for _, data in results)
        has_enough = sum(len(data.records) for _, data in results) >= min_bytes
        if is_urgent or has_enough or not may_wait or not broker.is_up:
            break
        was_notified = yield broker.cluster.changed.wait(datetime.timedelta(seconds=max(0.001, deadline - clock.now())))
        may_wait = was_notified and clock.now() < deadline
    for key, data in results:
        session.mark_sent(key, data)
    topics = [
        fetch.FetchableTopicResponse(topic=name, topic_id=topic_id, partitions=[data for _, data in partitions])
        for (name, topic_id), partitions in itertools.groupby(results, lambda result: result[0][:2])
    ]
    return fetch.FetchResponse(session_id=session.id, responses=topics)


def _read(
    broker: BrokerNode, call: Call[FetchRequest], error: InjectedError, session: CachedFetch
) -> Iterator[tuple[Key, fetch.PartitionData]]:
    """Yield (session key, PartitionData) for the partitions that have something new to report."""
    cluster = broker.cluster
    request = call.body
    names = cluster.names_by_id()
    has_followers = bool(cluster.read_replicas)
    replica = cluster.read_replicas.get(request.rack_id, broker.node_id)
    max_bytes = min(request.max_bytes, cluster.broker_configs.integer("fetch.max.bytes"))
    size = 0
    for key, wanted in session.partitions.items():
        topic = key[0] or names.get(key[1], "")
        partition = wanted.partition
        offset = wanted.fetch_offset
        code = error.code_for(topic, partition) if topic else codes.UNKNOWN_TOPIC_ID
        code = code or broker.partition_error(topic, partition, wanted.current_leader_epoch, has_followers)
        if code:
            yield key, fetch.PartitionData(partition_index=partition, error_code=code, high_watermark=-1, records=b"")
            continue
        log = cluster.log(topic, partition)
        fields: dict[str, Any] = {}
        if not log.start <= offset <= log.end:
            fields["error_code"] = codes.OFFSET_OUT_OF_RANGE
        elif replica != broker.node_id == cluster.topics[topic][partition]:
            fields["preferred_read_replica"] = replica
        elif offset < log.end:
            fields = _read_log(log, call, offset, max(0, min(max_bytes - size, wanted.partition_max_bytes)), not size)
        if fields or session.reported.get(key) != (log.end, log.last_stable_offset, log.start):
            size += len(fields.setdefault("records", b""))
            fields.update(high_watermark=log.end, last_stable_offset=log.last_stable_offset, log_start_offset=log.start)
            yield key, fetch.PartitionData(partition_index=partition, **fields)


def _read_log(
    log: PartitionLog, call: Call[FetchRequest], offset: int, max_bytes: int, at_least_one: bool
) -> dict[str, Any]:
    read_committed = call.body.isolation_level
    data, end = log.read(offset, log.visible_end(read_committed), max_bytes, at_least_one, call.version < 3)
    if not data:
        return {}
    aborted = [
        fetch.AbortedTransaction(producer_id=producer_id, first_offset=first)
        for producer_id, first in (log.aborted_between(offset, end) if read_committed else ())
    ]
    return dict(records=data, aborted_transactions=aborted)


def handle_list_offsets(broker: BrokerNode, call: Call[OffsetRequest], error: InjectedError) -> OffsetResponse:
    def look_up(topic: str, wanted: list_offsets.ListOffsetsPartition) -> list_offsets.ListOffsetsPartitionResponse:
        partition = wanted.partition_index
        code = error.code_for(topic, partition) or broker.partition_error(topic, partition, wanted.current_leader_epoch)
        fields = {} if code else _find_offset(broker.cluster.log(topic, partition), call, wanted.timestamp)
        return list_offsets.ListOffsetsPartitionResponse(partition_index=partition, error_code=code, **fields)

    return list_offsets.OffsetResponse(
        topics=[
            list_offsets.ListOffsetsTopicResponse(
                name=topic.name, partitions=[look_up(topic.name, each) for each in topic.partitions]
            )
            for topic in call.body.topics
        ]
    )


def _find_offset(log: PartitionLog, call: Call[OffsetRequest], target: int) -> dict[str, Any]:
    end = log.visible_end(call.body.isolation_level)
    if target >= 0 or target == MAX_TIMESTAMP:
        timestamp, offset = log.find_timestamp(target if target >= 0 else log.max_timestamp(), end)
    else:
        ends = {list_offsets.LATEST: end, list_offsets.EARLIEST: log.start, EARLIEST_LOCAL: log.start}
        timestamp = -1
        offset = ends.get(target, -1)
    if call.version == 0:
        return dict(old_style_offsets=[offset])
    epoch = log.epoch_at(offset) if call.version >= 4 and offset >= 0 else -1
    return dict(timestamp=timestamp, offset=offset, leader_epoch=epoch)


def handle_offset_for_leader_epoch(
    broker: BrokerNode, call: Call[OffsetForLeaderEpochRequest], error: InjectedError
) -> OffsetForLeaderEpochResponse:
    def end_of_epoch(
        topic: str, wanted: offset_for_leader_epoch.OffsetForLeaderPartition
    ) -> offset_for_leader_epoch.EpochEndOffset:
        partition = wanted.partition
        code = error.code_for(topic, partition) or broker.partition_error(topic, partition, wanted.current_leader_epoch)
        epoch, end = (-1, -1) if code else broker.cluster.log(topic, partition).end_of(wanted.leader_epoch)
        return offset_for_leader_epoch.EpochEndOffset(
            partition=partition, error_code=code, leader_epoch=epoch, end_offset=end
        )

    return offset_for_leader_epoch.OffsetForLeaderEpochResponse(
        topics=[
            offset_for_leader_epoch.OffsetForLeaderTopicResult(
                topic=topic.topic, partitions=[end_of_epoch(topic.topic, each) for each in topic.partitions]
            )
            for topic in call.body.topics
        ]
    )


APIS = (
    (fetch.FetchRequest, 16, handle_fetch),
    (list_offsets.OffsetRequest, 10, handle_list_offsets),
    (offset_for_leader_epoch.OffsetForLeaderEpochRequest, 4, handle_offset_for_leader_epoch),
)
