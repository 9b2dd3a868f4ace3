from asyncio import Future
from collections.abc import Callable, Iterable
from typing import Any, Literal, Unpack

from kiel.clients.argument_types import Brokers, ClientSettings, Headers, Serializer, Time
from kiel.clients.client import Client
from kiel.clients.grouped import GroupedConsumer
from kiel.clients.managed import ManagedConsumer
from kiel.clients.record import RecordMetadata
from kiel.clients.transaction import Transaction
from kiel.metrics.producer_counts import ProducerCounts
from kiel.producing.intake import Intake
from kiel.producing.outcomes import Outcomes
from kiel.producing.transactions.manager import TransactionManager
from kiel.settings import Setting

SETTINGS: tuple[Setting, ...]

class Producer(Client):
    serializer: Serializer
    key_serializer: Serializer | None
    key_maker: Callable[[Any], Any] | None
    partitioner: Callable[[Any, list[int]], int] | Literal["murmur2_random", "consistent_random"] | None
    batch_size: int
    batch_bytes: int
    linger_ms: float
    compression: Literal["gzip", "snappy", "lz4", "zstd"] | int | None
    compression_level: int | None
    required_acks: Literal[-1, 0, 1]
    ack_timeout: int
    delivery_timeout_ms: float
    buffer_bytes: int
    max_request_bytes: int
    enable_idempotence: bool | None
    metadata_max_idle_ms: float
    partitioner_availability_timeout_ms: float
    max_in_flight_requests: int
    transactional_id: str | None
    transaction_timeout_ms: int
    allow_auto_create_topics: bool
    def __init__(
        self,
        brokers: Brokers,
        serializer: Serializer | None = None,
        key_maker: Callable[[Any], Any] | None = None,
        partitioner: Callable[[Any, list[int]], int] | Literal["murmur2_random", "consistent_random"] | None = None,
        batch_size: int | None = 10000,
        batch_bytes: int = ...,
        linger_ms: float = 0,
        compression: Literal["gzip", "snappy", "lz4", "zstd"] | int | None = None,
        compression_level: int | None = None,
        required_acks: Literal["all", -1, 0, 1] = -1,
        ack_timeout: int = 10000,
        delivery_timeout_ms: float = 120000,
        buffer_bytes: int = ...,
        max_request_bytes: int = ...,
        enable_idempotence: bool | None = None,
        metadata_max_idle_ms: float = 300000,
        partitioner_availability_timeout_ms: float = 100,
        transactional_id: str | None = None,
        transaction_timeout_ms: int = 60000,
        max_in_flight_requests: int = 5,
        key_serializer: Serializer | None = None,
        allow_auto_create_topics: bool = True,
        **client_settings: Unpack[ClientSettings],
    ) -> None: ...
    @property
    def unsent_count(self) -> int: ...
    def produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: int | None = None,
        timestamp: Time | None = None,
        headers: Headers | None = None,
    ) -> Future[RecordMetadata]: ...
    def try_produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: int | None = None,
        timestamp: Time | None = None,
        headers: Headers | None = None,
    ) -> Future[RecordMetadata]: ...
    def produce_many(
        self,
        topic: str,
        messages: Iterable[Any],
        key: Callable[[Any], Any] | None = None,
        partition: int | None = None,
    ) -> Future[int]: ...
    def transaction(
        self,
        consumer: ManagedConsumer[Any, Any] | GroupedConsumer[Any, Any] | None = None,
        topics: Iterable[str] | None = None,
    ) -> Transaction: ...
    def flush(self, timeout_ms: float | None = None) -> Future[None]: ...
    def close(self, timeout_ms: float = 30000) -> Future[None]: ...
    def wind_down(self) -> Future[None]: ...
    def health(self) -> dict[str, Any]: ...
    def metrics(self) -> dict[str, Any]: ...
    def handle_produce_response(self, response: Any) -> Any: ...
    def handle_fetch_response(self, response: Any) -> Any: ...
    def handle_init_producer_id_response(self, response: Any) -> Any: ...
    def handle_group_coordinator_response(self, response: Any) -> Any: ...
    def handle_add_partitions_to_txn_response(self, response: Any) -> Any: ...
    def handle_add_offsets_to_txn_response(self, response: Any) -> Any: ...
    def handle_txn_offset_commit_response(self, response: Any) -> Any: ...
    def handle_end_txn_response(self, response: Any) -> Any: ...
    def handle_describe_transactions_response(self, response: Any) -> Any: ...

    # Internal: what kiel's subclasses and internal_api.py use
    _intake: Intake
    _outcomes: Outcomes
    _sent_counts: ProducerCounts
    _transactor: TransactionManager | None
    _take: Callable[..., None]
    def _fail_everything(self, error: Exception) -> None: ...
    def _flush(self, timeout_ms: float | None) -> Future[None]: ...
