"""Committed offsets: OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete."""

import itertools
from collections.abc import Iterator

from kiel.protocol import offset_commit, offset_delete, offset_fetch, txn_offset_commit
from kiel.testing.apis.groups import group_error
from kiel.testing.state.errors import codes
from kiel.testing.state.group import CoordinatedGroup
lazy from kiel.protocol.offset_commit import OffsetCommitRequest, OffsetCommitResponse
lazy from kiel.protocol.offset_delete import OffsetDeleteRequest, OffsetDeleteResponse
lazy from kiel.protocol.offset_fetch import OffsetFetchRequest, OffsetFetchResponse
lazy from kiel.protocol.schema import Struct
lazy from kiel.protocol.txn_offset_commit import TxnOffsetCommitRequest, TxnOffsetCommitResponse
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode, ClusterState
lazy from kiel.testing.state.errors import InjectedError
lazy from kiel.testing.state.group import Offsets

type CommitRequest = OffsetCommitRequest | TxnOffsetCommitRequest

# From this version, TxnOffsetCommit adds the group to the transaction (KIP-890).
ADDS_GROUP = 5
# From this version, it has topic ids and reports STALE_MEMBER_EPOCH (KIP-1319).
HAS_TOPIC_IDS = 6
# OffsetFetch reports these per partition, and other errors per group.
PARTITION_ERRORS = codes.UNKNOWN_TOPIC_OR_PARTITION, codes.TOPIC_AUTHORIZATION_FAILED, codes.UNSTABLE_OFFSET_COMMIT


def _member_error(broker: BrokerNode, request: CommitRequest, error: InjectedError, transactional: bool) -> int:
    group = broker.cluster.group(request.group_id, create=False)
    member_id = request.member_id
    epoch = request.generation_id_or_member_epoch
    ids = broker.cluster.topic_ids
    code = group_error(broker, request.group_id, error.request_code, member_id)
    code = code or group.commit_error(member_id, epoch, request.group_instance_id, transactional)
    partitions = (
        (ids.get(topic.name) or topic.topic_id, each.partition_index)
        for topic in request.topics
        for each in topic.partitions
    )
    if not code and group.is_stale(member_id, epoch, partitions):
        return codes.STALE_MEMBER_EPOCH
    return code


def _accept(
    cluster: ClusterState,
    topic: str,
    partitions: list[Struct],
    request_code: int,
    error: InjectedError,
    accepted: Offsets,
) -> Iterator[dict[str, int]]:
    """Add a topic's valid commits to `accepted`, and yield each partition's response fields."""
    max_metadata = cluster.broker_configs.integer("offset.metadata.max.bytes")
    for each in partitions:
        partition = each.partition_index
        metadata = each.committed_metadata or ""
        code = request_code or (error.code_for(topic, partition) if topic else codes.UNKNOWN_TOPIC_ID)
        code = code or (0 if cluster.has_partition(topic, partition) else codes.UNKNOWN_TOPIC_OR_PARTITION)
        code = code or (codes.OFFSET_METADATA_TOO_LARGE if len(metadata) > max_metadata else 0)
        if not code:
            accepted[topic, partition] = each.committed_offset, metadata, each.committed_leader_epoch
        yield dict(partition_index=partition, error_code=code)


def handle_offset_commit(
    broker: BrokerNode, call: Call[OffsetCommitRequest], error: InjectedError
) -> OffsetCommitResponse:
    cluster = broker.cluster
    request = call.body
    code = _member_error(broker, request, error, False)
    names = cluster.names_by_id()
    topics = []
    accepted: Offsets = {}
    for topic in request.topics:
        name = topic.name or names.get(topic.topic_id, "")
        results = _accept(cluster, name, topic.partitions, code, error, accepted)
        parts = [offset_commit.OffsetCommitResponsePartition(**fields) for fields in results]
        topics.append(offset_commit.OffsetCommitResponseTopic(name=name, topic_id=topic.topic_id, partitions=parts))
    if accepted:
        cluster.group(request.group_id).commit(accepted)
    return offset_commit.OffsetCommitResponse(topics=topics)


def handle_txn_offset_commit(
    broker: BrokerNode, call: Call[TxnOffsetCommitRequest], error: InjectedError
) -> TxnOffsetCommitResponse:
    cluster = broker.cluster
    request = call.body
    topics = []
    code = group_error(broker, request.group_id, error.request_code, request.member_id)
    code = code or _transaction_error(cluster, call) or _member_error(broker, request, error, True)
    if code == codes.STALE_MEMBER_EPOCH and call.version < HAS_TOPIC_IDS:
        code = codes.ILLEGAL_GENERATION
    names = cluster.names_by_id()
    accepted: Offsets = {}
    for topic in request.topics:
        name = topic.name or names.get(topic.topic_id, "")
        results = _accept(cluster, name, topic.partitions, code, error, accepted)
        parts = [txn_offset_commit.TxnOffsetCommitResponsePartition(**fields) for fields in results]
        topics.append(
            txn_offset_commit.TxnOffsetCommitResponseTopic(name=name, topic_id=topic.topic_id, partitions=parts)
        )
    if accepted:
        cluster.group(request.group_id).pending_offsets.setdefault(request.producer_id, {}).update(accepted)
    return txn_offset_commit.TxnOffsetCommitResponse(topics=topics)


def _transaction_error(cluster: ClusterState, call: Call[TxnOffsetCommitRequest]) -> int:
    request = call.body
    transaction = cluster.transactional(call.body.transactional_id)
    code = transaction.producer_error((request.producer_id, request.producer_epoch))
    if code:
        return codes.INVALID_PRODUCER_EPOCH if code == codes.PRODUCER_FENCED else code
    if call.version >= ADDS_GROUP:
        transaction.add(groups=[request.group_id])
    return 0 if request.group_id in transaction.groups else codes.INVALID_TXN_STATE


def handle_offset_fetch(
    broker: BrokerNode, call: Call[OffsetFetchRequest], error: InjectedError
) -> OffsetFetchResponse:
    if call.version >= 8:
        return offset_fetch.OffsetFetchResponse(groups=[_fetch(broker, call, error, each) for each in call.body.groups])
    result = _fetch(broker, call, error, call.body)
    return offset_fetch.OffsetFetchResponse(topics=result.topics, error_code=result.error_code)


def _fetch(
    broker: BrokerNode, call: Call[OffsetFetchRequest], error: InjectedError, wanted: Struct
) -> offset_fetch.OffsetFetchResponseGroup:
    group = broker.cluster.group(wanted.group_id, create=False)
    if group.group_type == "share":  # Its start offsets are not committed offsets.
        group = CoordinatedGroup()
    group_code = group_error(broker, wanted.group_id, 0 if error.code in PARTITION_ERRORS else error.request_code)

    def committed(topic: str, partition: int) -> offset_fetch.OffsetFetchResponsePartition:
        tp = topic, partition
        code = group_code or error.code_for(*tp) or (0 if topic else codes.UNKNOWN_TOPIC_ID)
        code = code or (codes.UNSTABLE_OFFSET_COMMIT if call.body.require_stable and group.is_pending(tp) else 0)
        offset, metadata = (-1, "") if code else group.offsets.get(tp, (-1, ""))
        return offset_fetch.OffsetFetchResponsePartition(
            partition_index=partition,
            committed_offset=offset,
            committed_leader_epoch=group.epochs.get(tp, -1),
            metadata=metadata,
            error_code=code,
        )

    # Before version 2, only partitions have an error code.
    selected = [] if group_code and call.version >= 2 else _select(broker.cluster, group, wanted.topics)
    topics = [
        offset_fetch.OffsetFetchResponseTopic(
            name=name, topic_id=topic_id, partitions=[committed(name, partition) for partition in partitions]
        )
        for name, topic_id, partitions in selected
    ]
    return offset_fetch.OffsetFetchResponseGroup(group_id=wanted.group_id, topics=topics, error_code=group_code)


def _select(
    cluster: ClusterState, group: CoordinatedGroup, topics: list[Struct] | None
) -> list[tuple[str, bytes, list[int]]]:
    """Return the name, id and partitions of the requested topics. None selects all with committed offsets."""
    if topics is None:
        by_topic = itertools.groupby(sorted(group.offsets), lambda tp: tp[0])
        return [(name, cluster.topic_id(name), [partition for _, partition in tps]) for name, tps in by_topic]
    names = cluster.names_by_id()
    return [(each.name or names.get(each.topic_id, ""), each.topic_id, each.partition_indexes) for each in topics]


def handle_offset_delete(
    broker: BrokerNode, call: Call[OffsetDeleteRequest], error: InjectedError
) -> OffsetDeleteResponse:
    cluster = broker.cluster
    request = call.body
    topics = []
    code = group_error(broker, request.group_id, error.request_code)
    if code or request.group_id not in cluster.groups:
        return offset_delete.OffsetDeleteResponse(error_code=code or codes.GROUP_ID_NOT_FOUND)
    group = cluster.groups[request.group_id]
    for topic in request.topics:
        topic_code = codes.GROUP_SUBSCRIBED_TO_TOPIC if group.is_subscribed(topic.name) else 0
        results = []
        for each in topic.partitions:
            tp = topic.name, each.partition_index
            code = topic_code if cluster.has_partition(*tp) else codes.UNKNOWN_TOPIC_OR_PARTITION
            code = error.code_for(*tp) or code
            if not code:
                group.delete_offset(tp)
            results.append(offset_delete.OffsetDeleteResponsePartition(partition_index=tp[1], error_code=code))
        topics.append(offset_delete.OffsetDeleteResponseTopic(name=topic.name, partitions=results))
    return offset_delete.OffsetDeleteResponse(topics=topics)


APIS = (
    (offset_commit.OffsetCommitRequest, 10, handle_offset_commit),
    (txn_offset_commit.TxnOffsetCommitRequest, 6, handle_txn_offset_commit),
    (offset_fetch.OffsetFetchRequest, 10, handle_offset_fetch),
    (offset_delete.OffsetDeleteRequest, 0, handle_offset_delete),
)
