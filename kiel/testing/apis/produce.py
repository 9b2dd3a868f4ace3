"""Produce, which validates and appends batches, and DescribeProducers."""

from typing import Any

from kiel.exc import ProtocolError, UnsupportedCodecError
from kiel.protocol import describe_producers, produce
from kiel.protocol.leaders import LeaderIdAndEpoch
from kiel.protocol.records import Batch
from kiel.testing.state import batch_format
from kiel.testing.state.cluster import check_topic_name
from kiel.testing.state.errors import ApiError, attempt, codes
lazy from kiel.protocol.describe_producers import DescribeProducersRequest, DescribeProducersResponse
lazy from kiel.protocol.produce import ProduceRequest
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.batch_format import AnyBatch
lazy from kiel.testing.state.cluster import BrokerNode, ClusterState
lazy from kiel.testing.state.errors import InjectedError

# Produce versions
RECORD_BATCHES = 3
NAMES_LEADER = 10  # in NOT_LEADER_OR_FOLLOWER (KIP-951)
ADDS_PARTITIONS = 12  # to the transaction (KIP-890)

# Closing the connection is the only way to report an error to a producer with acks=0.
CLOSE_CONNECTION = object()


def handle_produce(broker: BrokerNode, call: Call[ProduceRequest], error: InjectedError) -> object:
    topics = []
    failed = False
    for topic in call.body.topic_data:
        results = []
        for part in topic.partition_data:
            code = error.code_for(topic.name, part.index) or broker.partition_error(topic.name, part.index)
            fields = attempt(code, _produce, broker.cluster, call, topic.name, part)
            if fields["error_code"]:
                fields["base_offset"] = -1
                failed = True
            if fields["error_code"] == codes.NOT_LEADER_OR_FOLLOWER and call.version >= NAMES_LEADER:
                fields.update(_current_leader(broker.cluster, topic.name, part.index))
            results.append(produce.PartitionProduceResponse(index=part.index, **fields))
        topics.append(produce.TopicProduceResponse(name=topic.name, partition_responses=results))
    if call.body.acks == 0:
        return CLOSE_CONNECTION if failed else None
    return produce.ProduceResponse(responses=topics)


def _current_leader(cluster: ClusterState, topic: str, partition: int) -> dict[str, Any]:
    leader = cluster.topics.get(topic, {}).get(partition)
    epoch = cluster.epochs.get((topic, partition), 0)
    return {} if leader is None else dict(current_leader=LeaderIdAndEpoch(leader_id=leader, leader_epoch=epoch))


def _produce(
    cluster: ClusterState, call: Call[ProduceRequest], topic: str, part: produce.PartitionProduceData
) -> dict[str, int]:
    _check_acks(cluster, call.body.acks, topic, part.index)
    data = part.records.tobytes() if part.records else b""
    try:
        parsed = batch_format.parse(data)
        is_one_batch = [batch.magic for batch in parsed] == [2]
        if not parsed or parsed[0].is_control or (call.version >= RECORD_BATCHES and not is_one_batch):
            raise ApiError(codes.INVALID_RECORD, "Send exactly one batch of data records per partition.")
        if is_one_batch and isinstance(parsed[0], Batch) and parsed[0].crc != batch_format.checksum(data):
            raise ApiError(codes.CORRUPT_MESSAGE, "The batch's checksum is wrong.")
        if parsed[0].is_transactional:
            _check_transaction(cluster, call, topic, part.index, parsed[0])
        return append(cluster, topic, part.index, data)
    except ProtocolError as error:
        raise ApiError(codes.CORRUPT_MESSAGE, str(error))
    except UnsupportedCodecError as error:
        raise ApiError(codes.UNSUPPORTED_COMPRESSION_TYPE, str(error))


def _check_acks(cluster: ClusterState, acks: int, topic: str, partition: int) -> None:
    if acks not in (-1, 0, 1):
        raise ApiError(codes.INVALID_REQUIRED_ACKS)
    required = int(cluster.config(topic, "min.insync.replicas", partition))
    if acks == -1 and required > 1:
        if len(cluster.live_replicas(topic, partition)) < min(required, len(cluster.replicas(topic, partition))):
            raise ApiError(codes.NOT_ENOUGH_REPLICAS)


def _check_transaction(
    cluster: ClusterState, call: Call[ProduceRequest], topic: str, partition: int, batch: AnyBatch
) -> None:
    if call.body.transactional_id is None:
        raise ApiError(codes.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    is_verified = cluster.broker_configs.is_enabled("transaction.partition.verification.enable")
    if call.version < ADDS_PARTITIONS and not is_verified:
        return
    transaction = cluster.transactional(call.body.transactional_id)
    code = transaction.producer_error((batch.producer_id, batch.producer_epoch))
    if code:
        raise ApiError(codes.INVALID_PRODUCER_EPOCH if code == codes.PRODUCER_FENCED else code)
    if call.version >= ADDS_PARTITIONS:
        transaction.add(partitions=[(topic, partition)])
        if batch.base_sequence and batch.producer_id not in cluster.log(topic, partition).producers:
            raise ApiError(codes.OUT_OF_ORDER_SEQUENCE_NUMBER)
    if (topic, partition) not in transaction.partitions:
        raise ApiError(codes.INVALID_TXN_STATE, "The partition was not added to the transaction.")


def _check_timestamps(cluster: ClusterState, topic: str, partition: int, batch: AnyBatch, now: int) -> None:
    if batch.max_timestamp - now > int(cluster.config(topic, "message.timestamp.after.max.ms", partition)):
        raise ApiError(codes.INVALID_TIMESTAMP, "A timestamp exceeds message.timestamp.after.max.ms.")
    oldest = now - int(cluster.config(topic, "message.timestamp.before.max.ms", partition))
    if oldest > 0 and any(0 <= timestamp < oldest for _, timestamp, _, _, _ in batch_format.rows(batch)):
        raise ApiError(codes.INVALID_TIMESTAMP, "A timestamp exceeds message.timestamp.before.max.ms.")


def append(cluster: ClusterState, topic: str, partition: int, data: bytes) -> dict[str, int]:
    """Apply the topic's configs and the memory limit, append `data`, and return the partition's response fields."""
    if max(map(len, batch_format.split(data))) > int(cluster.config(topic, "max.message.bytes", partition)):
        raise ApiError(codes.MESSAGE_TOO_LARGE)
    parsed = batch_format.parse(data)
    now = cluster.timers.timestamp()
    append_time = -1
    if "compact" in cluster.config(topic, "cleanup.policy", partition):
        if any(key is None for batch in parsed for _, _, key, _, _ in batch_format.rows(batch)):
            raise ApiError(codes.INVALID_RECORD, "Records for compacted topic %s need a key." % topic)
    if parsed[0].magic == 2 and cluster.config(topic, "message.timestamp.type", partition) == "LogAppendTime":
        data = batch_format.with_append_time(data, now)
        append_time = now
    else:
        _check_timestamps(cluster, topic, partition, parsed[0], now)
    cluster.check_capacity(len(data))
    return dict(
        base_offset=cluster.write(topic, partition, data),
        log_append_time_ms=append_time,
        log_start_offset=cluster.log(topic, partition).start,
    )


def handle_describe_producers(
    broker: BrokerNode, call: Call[DescribeProducersRequest], error: InjectedError
) -> DescribeProducersResponse:
    topics = []
    for topic in call.body.topics:
        partitions = [
            describe_producers.PartitionResponse(
                partition_index=each, **attempt(error.code_for(topic.name, each), _producers, broker, topic.name, each)
            )
            for each in topic.partition_indexes
        ]
        topics.append(describe_producers.TopicResponse(name=topic.name, partitions=partitions))
    return describe_producers.DescribeProducersResponse(topics=topics)


def _producers(broker: BrokerNode, topic: str, partition: int) -> dict[str, Any]:
    check_topic_name(topic)
    broker.cluster.require(topic, partition)
    if broker.node_id not in broker.cluster.replicas(topic, partition):
        raise ApiError(codes.NOT_LEADER_OR_FOLLOWER)
    log = broker.cluster.log(topic, partition)
    producers = [
        describe_producers.ProducerState(
            producer_id=producer_id,
            producer_epoch=producer.epoch,
            last_sequence=producer.last_sequence,
            last_timestamp=producer.last_timestamp,
            coordinator_epoch=producer.coordinator_epoch,
            current_txn_start_offset=log.transaction_start(producer_id),
        )
        for producer_id, producer in sorted(log.producers.items())
    ]
    return dict(active_producers=producers)


APIS = (
    (produce.ProduceRequest, 12, handle_produce),
    (describe_producers.DescribeProducersRequest, 0, handle_describe_producers),
)
