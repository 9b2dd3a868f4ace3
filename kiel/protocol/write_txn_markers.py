"""WriteTxnMarkers: end transactions on a partition. Admin sends it to abort a hanging transaction (KIP-664)."""

from kiel.protocol.primitives import Array, Boolean, Int16, Int32, Int64, String
from kiel.protocol.schema import Field, Request, Response, Struct


class WritableTxnMarkerPartitionResult(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
    )


class WritableTxnMarkerTopicResult(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(WritableTxnMarkerPartitionResult)),
    )


class WritableTxnMarkerResult(Struct):
    parts = (
        Field("producer_id", Int64),
        Field("topics", Array(WritableTxnMarkerTopicResult)),
    )


class WriteTxnMarkersResponse(Response):
    api = "write_txn_markers"
    key = 27
    versions = (0, 1)
    flexible_from = 1
    parts = (Field("markers", Array(WritableTxnMarkerResult)),)


class WritableTxnMarkerTopic(Struct):
    parts = (
        Field("name", String),
        Field("partition_indexes", Array(Int32)),
    )


class WritableTxnMarker(Struct):
    parts = (
        Field("producer_id", Int64),
        Field("producer_epoch", Int16),
        Field("transaction_result", Boolean),
        Field("topics", Array(WritableTxnMarkerTopic)),
        Field("coordinator_epoch", Int32),
    )


class WriteTxnMarkersRequest(Request):
    """Goes to the partition's leader. A ``transaction_result`` of False aborts."""

    api = "write_txn_markers"
    key = 27
    versions = (0, 1)
    flexible_from = 1
    kafka = "0.11"
    response = WriteTxnMarkersResponse
    parts = (Field("markers", Array(WritableTxnMarker)),)
