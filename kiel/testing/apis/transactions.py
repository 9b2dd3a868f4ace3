"""The transaction coordinator: InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn, EndTxn and the admin APIs."""

import itertools

from kiel.protocol import add_offsets_to_txn, add_partitions_to_txn, describe_transactions, end_txn, init_producer_id
from kiel.protocol import write_txn_markers as markers
from kiel.protocol.coordinator import TRANSACTION
from kiel.protocol.list_transactions import ListedTransaction, ListTransactionsRequest, ListTransactionsResponse
from kiel.testing.state import batch_format
from kiel.testing.state.errors import codes
from kiel.testing.state.transactions import STATE_NAMES
lazy from kiel.protocol.add_offsets_to_txn import AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
lazy from kiel.protocol.add_partitions_to_txn import AddPartitionsToTxnRequest, AddPartitionsToTxnResponse
lazy from kiel.protocol.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
lazy from kiel.protocol.end_txn import EndTxnRequest, EndTxnResponse
lazy from kiel.protocol.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
lazy from kiel.protocol.schema import Request
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode
lazy from kiel.testing.state.errors import InjectedError

# From this version, EndTxn bumps the producer's epoch (KIP-890).
BUMPS_EPOCH = 5


def _for_version[R: Request](code: int, call: Call[R]) -> int:
    """Replace PRODUCER_FENCED in versions that predate it (KIP-588)."""
    is_old = call.version < (4 if call.api == "init_producer_id" else 2)
    return codes.INVALID_PRODUCER_EPOCH if is_old and code == codes.PRODUCER_FENCED else code


def handle_init_producer_id(
    broker: BrokerNode, call: Call[InitProducerIdRequest], error: InjectedError
) -> InitProducerIdResponse:
    request = call.body
    name = call.body.transactional_id
    code = error.code
    if not code and name is None:
        return init_producer_id.InitProducerIdResponse(producer_id=broker.cluster.new_producer_id(), producer_epoch=0)
    code = code or broker.coordinator_error(TRANSACTION, name)
    if not code:
        transaction = broker.cluster.transactional(name)
        producer = (request.producer_id, request.producer_epoch)
        code = _for_version(transaction.initialize(producer, request.transaction_timeout_ms), call)
    if code:
        return init_producer_id.InitProducerIdResponse(error_code=code, producer_id=-1, producer_epoch=-1)
    return init_producer_id.InitProducerIdResponse(
        producer_id=transaction.producer_id, producer_epoch=transaction.epoch
    )


def handle_add_partitions_to_txn(
    broker: BrokerNode, call: Call[AddPartitionsToTxnRequest], error: InjectedError
) -> AddPartitionsToTxnResponse:
    """Add all of the partitions or none."""
    cluster = broker.cluster
    request = call.body
    name = call.body.v3_and_below_transactional_id
    transaction = cluster.transactional(name)
    producer = request.v3_and_below_producer_id, request.v3_and_below_producer_epoch
    tps = [(topic.name, partition) for topic in request.v3_and_below_topics for partition in topic.partitions]
    refused = {
        tp: error.code_for(*tp) or (0 if cluster.has_partition(*tp) else codes.UNKNOWN_TOPIC_OR_PARTITION) for tp in tps
    }
    code = codes.OPERATION_NOT_ATTEMPTED if any(refused.values()) else broker.coordinator_error(TRANSACTION, name)
    code = code or _for_version(transaction.producer_error(producer), call)
    if not code:
        transaction.add(partitions=tps)
    return add_partitions_to_txn.AddPartitionsToTxnResponse(
        results_by_topic_v3_and_below=[
            add_partitions_to_txn.AddPartitionsToTxnTopicResult(
                name=topic.name,
                results_by_partition=[
                    add_partitions_to_txn.AddPartitionsToTxnPartitionResult(
                        partition_index=partition, partition_error_code=refused[topic.name, partition] or code
                    )
                    for partition in topic.partitions
                ],
            )
            for topic in request.v3_and_below_topics
        ]
    )


def handle_add_offsets_to_txn(
    broker: BrokerNode, call: Call[AddOffsetsToTxnRequest], error: InjectedError
) -> AddOffsetsToTxnResponse:
    request = call.body
    transaction = broker.cluster.transactional(call.body.transactional_id)
    code = error.code or broker.coordinator_error(TRANSACTION, request.transactional_id)
    code = code or _for_version(transaction.producer_error((request.producer_id, request.producer_epoch)), call)
    if not code:
        transaction.add(groups=[request.group_id])
    return add_offsets_to_txn.AddOffsetsToTxnResponse(error_code=code)


def handle_end_txn(broker: BrokerNode, call: Call[EndTxnRequest], error: InjectedError) -> EndTxnResponse:
    request = call.body
    transaction = broker.cluster.transactional(call.body.transactional_id)
    producer = request.producer_id, request.producer_epoch
    code = error.code or broker.coordinator_error(TRANSACTION, request.transactional_id)
    code = code or _for_version(transaction.end(producer, request.committed, call.version >= BUMPS_EPOCH), call)
    if code:
        return end_txn.EndTxnResponse(error_code=code)
    return end_txn.EndTxnResponse(producer_id=transaction.producer_id, producer_epoch=transaction.epoch)


def handle_list_transactions(
    broker: BrokerNode, call: Call[ListTransactionsRequest], error: InjectedError
) -> ListTransactionsResponse:
    request = call.body
    now = broker.cluster.timers.timestamp()
    listed = [
        ListedTransaction(transactional_id=key, producer_id=each.producer_id, transaction_state=STATE_NAMES[each.state])
        for key, each in broker.cluster.transactional_ids.items()
        if not (error.code or broker.coordinator_error(TRANSACTION, key))
        and (not request.state_filters or STATE_NAMES[each.state] in request.state_filters)
        and (not request.producer_id_filters or each.producer_id in request.producer_id_filters)
        and (request.duration_filter < 0 or now - each.start_time_ms > request.duration_filter)
    ]
    return ListTransactionsResponse(error_code=error.code, transaction_states=listed)


def handle_describe_transactions(
    broker: BrokerNode, call: Call[DescribeTransactionsRequest], error: InjectedError
) -> DescribeTransactionsResponse:
    return describe_transactions.DescribeTransactionsResponse(
        transaction_states=[_describe(broker, name, error.code_for(name)) for name in call.body.transactional_ids]
    )


def _describe(broker: BrokerNode, name: str, injected: int) -> describe_transactions.DescribeTransactionsState:
    transaction = broker.cluster.transactional_ids.get(name)
    code = injected or broker.coordinator_error(TRANSACTION, name)
    if code or transaction is None:
        return describe_transactions.DescribeTransactionsState(
            error_code=code or codes.TRANSACTIONAL_ID_NOT_FOUND, transactional_id=name
        )
    return describe_transactions.DescribeTransactionsState(
        transactional_id=name,
        transaction_state=STATE_NAMES[transaction.state],
        transaction_timeout_ms=transaction.timeout_ms,
        transaction_start_time_ms=transaction.start_time_ms,
        producer_id=transaction.producer_id,
        producer_epoch=transaction.epoch,
        topics=[
            describe_transactions.DescribeTransactionsTopic(topic=topic, partitions=[partition for _, partition in tps])
            for topic, tps in itertools.groupby(sorted(transaction.partitions), lambda tp: tp[0])
        ],
    )


def handle_write_txn_markers(
    broker: BrokerNode, call: Call[markers.WriteTxnMarkersRequest], error: InjectedError
) -> markers.WriteTxnMarkersResponse:
    """The partition's leader writes the markers without asking the coordinator."""
    results = []
    for marker in call.body.markers:
        topics = []
        for topic in marker.topics:
            partitions = [
                markers.WritableTxnMarkerPartitionResult(
                    partition_index=each,
                    error_code=error.code_for(topic.name, each) or _write_marker(broker, topic.name, each, marker),
                )
                for each in topic.partition_indexes
            ]
            topics.append(markers.WritableTxnMarkerTopicResult(name=topic.name, partitions=partitions))
        results.append(markers.WritableTxnMarkerResult(producer_id=marker.producer_id, topics=topics))
    return markers.WriteTxnMarkersResponse(markers=results)


def _write_marker(broker: BrokerNode, topic: str, partition: int, marker: markers.WritableTxnMarker) -> int:
    code = broker.partition_error(topic, partition)
    if code:
        return code
    cluster = broker.cluster
    producer = cluster.log(topic, partition).producers.get(marker.producer_id)
    if producer is not None and marker.producer_epoch < producer.epoch:
        return codes.INVALID_PRODUCER_EPOCH
    now = cluster.timers.timestamp()
    batch = batch_format.marker(marker.producer_id, marker.producer_epoch, marker.transaction_result, now)
    cluster.write(topic, partition, batch)
    return 0


APIS = (
    (init_producer_id.InitProducerIdRequest, 5, handle_init_producer_id),
    (add_partitions_to_txn.AddPartitionsToTxnRequest, 3, handle_add_partitions_to_txn),
    (add_offsets_to_txn.AddOffsetsToTxnRequest, 4, handle_add_offsets_to_txn),
    (end_txn.EndTxnRequest, 5, handle_end_txn),
    (ListTransactionsRequest, 1, handle_list_transactions),
    (describe_transactions.DescribeTransactionsRequest, 0, handle_describe_transactions),
    (markers.WriteTxnMarkersRequest, 1, handle_write_txn_markers),
)
