"""ListTransactions: the transactional ids that one broker coordinates (KIP-664)."""

from kiel.protocol.primitives import Array, Int16, Int32, Int64, String
from kiel.protocol.schema import Field, Request, Response, Struct


class ListedTransaction(Struct):
    parts = (
        Field("transactional_id", String),
        Field("producer_id", Int64),
        Field("transaction_state", String),
    )


class ListTransactionsResponse(Response):
    api = "list_transactions"
    key = 66
    versions = (0, 1)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("unknown_state_filters", Array(String)),
        Field("transaction_states", Array(ListedTransaction)),
    )


class ListTransactionsRequest(Request):
    """Empty filters select all transactional ids."""

    api = "list_transactions"
    key = 66
    versions = (0, 1)
    flexible_from = 0
    kafka = "3.0"
    response = ListTransactionsResponse
    throttle_from = 0
    parts = (
        Field("state_filters", Array(String)),
        Field("producer_id_filters", Array(Int64)),
        Field("duration_filter", Int64, since=1, default=-1),
    )

    def least_version(self) -> tuple[int, str]:
        return (1, "3.8") if self.duration_filter >= 0 else (0, self.kafka)
