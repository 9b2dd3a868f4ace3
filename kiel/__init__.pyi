"""The types of what kiel shows its users. (A null value is None, whatever the deserializer gives.)"""
import concurrent.futures
import datetime
import re
import ssl
from asyncio import Future
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from types import TracebackType
from typing import Any, ClassVar, Generic, Literal, NamedTuple, TypedDict, overload

from typing_extensions import Self, TypeVar, Unpack

from kiel.clients.admin import Acl as Acl
from kiel.clients.admin import Admin as _Admin
from kiel.clients.share import ShareRecord as ShareRecord
from kiel.exc import AdminError as AdminError
from kiel.exc import AllocationError as AllocationError
from kiel.exc import AuthenticationError as AuthenticationError
from kiel.exc import AuthorizationError as AuthorizationError
from kiel.exc import BrokerConnectionError as BrokerConnectionError
from kiel.exc import BrokerError as BrokerError
from kiel.exc import BufferFullError as BufferFullError
from kiel.exc import ClosedError as ClosedError
from kiel.exc import CommitFailedError as CommitFailedError
from kiel.exc import ConfigurationError as ConfigurationError
from kiel.exc import CorruptRecordError as CorruptRecordError
from kiel.exc import DeadlineError as DeadlineError
from kiel.exc import DecompressionLimitError as DecompressionLimitError
from kiel.exc import DeserializationError as DeserializationError
from kiel.exc import FencedError as FencedError
from kiel.exc import HandlerTimeoutError as HandlerTimeoutError
from kiel.exc import InvalidTopicError as InvalidTopicError
from kiel.exc import KielError as KielError
from kiel.exc import MissingDependencyError as MissingDependencyError
from kiel.exc import NoBrokersError as NoBrokersError
from kiel.exc import NoOffsetsError as NoOffsetsError
from kiel.exc import ProduceError as ProduceError
from kiel.exc import ProtocolError as ProtocolError
from kiel.exc import RebalanceError as RebalanceError
from kiel.exc import RecordError as RecordError
from kiel.exc import RecordTooLargeError as RecordTooLargeError
from kiel.exc import Reject as Reject
from kiel.exc import RequestTimeoutError as RequestTimeoutError
from kiel.exc import Retry as Retry
from kiel.exc import SchemaError as SchemaError
from kiel.exc import SchemaMismatchError as SchemaMismatchError
from kiel.exc import TransactionAbortedError as TransactionAbortedError
from kiel.exc import UncertainError as UncertainError
from kiel.exc import UnhandledResponseError as UnhandledResponseError
from kiel.exc import UnknownSettingError as UnknownSettingError
from kiel.exc import UnknownTopicError as UnknownTopicError
from kiel.exc import UnsupportedCodecError as UnsupportedCodecError
from kiel.exc import UnsupportedVersionError as UnsupportedVersionError
from kiel.exc import UsageError as UsageError
from kiel.exc import ZooKeeperError as ZooKeeperError
from kiel.groups import CooperativeStickyProtocol as CooperativeStickyProtocol
from kiel.groups import GroupMembershipProtocol as GroupMembershipProtocol
from kiel.groups import RangeProtocol as RangeProtocol
from kiel.groups import RoundRobinProtocol as RoundRobinProtocol
from kiel.groups import StickyProtocol as StickyProtocol
from kiel.groups import Subscription as Subscription
from kiel.processing.current_attempt import Attempt as Attempt
from kiel.processing.current_attempt import current_attempt as current_attempt
from kiel.processing.events import ProcessingEvent as ProcessingEvent
from kiel.processing.output_records import Message as Message
from kiel.sasl import Mechanism
from kiel.serde_interface import Serde
from kiel.web.shutdown import run_until_stopped as run_until_stopped
from kiel.zookeeper import PartitionAllocator as PartitionAllocator
from kiel.zookeeper import _Allocator
from kiel.zookeeper import naive_allocator as naive_allocator
from kiel.zookeeper import steady_allocator as steady_allocator

__version__: str

_V = TypeVar("_V", default=Any)
_K = TypeVar("_K", default=bytes)
_TableKey = TypeVar("_TableKey", default=str)

_Brokers = str | Sequence[str]
_Data = str | bytes | bytearray | memoryview
_Header = _Data | Sequence[object] | None  # mypy infers Sequence[object] for a mix of str and bytes
_OneSerializer = Callable[[Any], _Data | None] | Serde
_Serializer = _OneSerializer | Mapping[str, _OneSerializer | None]
# A checker cannot relate a record's topic to its type, so the values of a mapping's entries are Any.
_ByTopic = Mapping[str, Callable[[bytes], Any] | None]
_Time = datetime.datetime | float
_Start = datetime.datetime | datetime.timedelta | int
_TPs = set[tuple[str, int]]

class Record(NamedTuple, Generic[_V, _K]):
    topic: str
    partition: int
    offset: int
    timestamp: int
    timestamp_type: str | None
    key: _K | None
    value: _V
    headers: list[tuple[str, bytes | None]]

class RecordMetadata(NamedTuple):
    topic: str
    partition: int
    offset: int
    timestamp: int

class _OffsetAndTimestamp(NamedTuple):
    offset: int
    timestamp: int

class _ClientSettings(TypedDict, total=False):
    client_id: str
    request_timeout_ms: float
    connect_timeout_ms: float
    api_timeout_ms: float
    reconnect_backoff_ms: float
    reconnect_backoff_max_ms: float
    retry_backoff_ms: float
    retry_backoff_max_ms: float
    metadata_max_age_ms: float
    ssl_options: bool | dict[str, Any] | ssl.SSLContext | None
    sasl: Mechanism | None
    connections_max_idle_ms: float
    address_map: Mapping[str, str] | Callable[[str], str | None] | None
    connect_in_background: bool

class _DeliverySettings(_ClientSettings, Generic[_K], total=False):
    key_deserializer: Callable[[bytes], Awaitable[_K]] | Callable[[bytes], _K] | _ByTopic | None
    prefetch_bytes: int
    on_error: Literal["skip", "raise"] | Callable[[Record[bytes], DeserializationError], Awaitable[None] | None]
    isolation_level: Literal["read_uncommitted", "read_committed"]
    max_decompressed_bytes: int
    rack: str | None
    max_poll_records: int | None

class _ReaderSettings(_DeliverySettings[_K], total=False):
    max_wait_time: float
    min_bytes: int
    max_bytes: int

class _ConsumerSettings(_ReaderSettings[_K], Generic[_V, _K], total=False):
    deserializer: Callable[[bytes], Awaitable[_V]] | Callable[[bytes], _V] | _ByTopic | None

class _MemberSettings(_ReaderSettings[_K], total=False):
    offset_refresh_ms: float

class _Client:
    brokers: list[tuple[str, int]]
    client_id: str
    request_timeout_ms: float
    connect_timeout_ms: float
    api_timeout_ms: float
    reconnect_backoff_ms: float
    reconnect_backoff_max_ms: float
    retry_backoff_ms: float
    retry_backoff_max_ms: float
    metadata_max_age_ms: float
    connections_max_idle_ms: float
    address_map: Callable[[str], str | None] | None
    connect_in_background: bool
    cluster: Any
    loop: Any
    closing: bool
    heal_cluster: bool
    def __init__(self, brokers: _Brokers, **options: Unpack[_ClientSettings]) -> None: ...
    def connect(self) -> Future[None]: ...
    def close(self, timeout_ms: float = 30000) -> Future[None]: ...
    def check_usable(self) -> None: ...
    def send(
        self, requests: Mapping[int, Any], timeout_ms: float | None = None, lane: str | None = None
    ) -> Future[dict[int, Any]]: ...
    def wind_down(self) -> Future[None]: ...
    def health(self) -> dict[str, Any]: ...
    def metrics(self) -> dict[str, Any]: ...
    def __aenter__(self) -> Future[Self]: ...
    def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Future[None]: ...

class _BaseConsumer(_Client, Generic[_V, _K]):
    deserializer: Callable[[bytes], Awaitable[_V] | _V]
    key_deserializer: Callable[[bytes], Awaitable[_K] | _K] | None
    max_wait_time: float
    min_bytes: int
    max_bytes: int
    prefetch_bytes: int
    on_error: Any
    auto_offset_reset: str
    max_decompressed_bytes: int
    read_committed: bool
    rack: str | None
    max_poll_records: int | None
    name: str
    synced_offsets: set[str]
    acknowledged: dict[str, dict[int, int]]
    skipped: dict[str, int]
    @property
    def allocation(self) -> dict[str, list[int]]: ...
    @property
    def offsets(self) -> dict[str, dict[int, int]]: ...
    def close(self, acknowledge: bool = False, timeout_ms: float = 30000) -> Future[None]: ...  # type: ignore[override]
    @property
    def starting_partitions(self) -> set[tuple[str, int]]: ...
    def determine_offsets(self, topic: str, start: _Start | None = None) -> Future[None]: ...
    def check_topic(self, topic: str) -> Awaitable[None] | None: ...
    def wait_until_ready(self) -> Future[None]: ...
    def consume(
        self, topic: str, start: _Start | None = None, max_records: int | None = None, timeout_ms: float | None = None
    ) -> Future[list[_V]]: ...
    def consume_records(
        self, topic: str, start: _Start | None = None, max_records: int | None = None, timeout_ms: float | None = None
    ) -> Future[list[Record[_V, _K]]]: ...
    def records(self, topic: str, start: _Start | None = None) -> AsyncIterator[Record[_V, _K]]: ...
    def acknowledge(self, topic: str | None = None) -> None: ...
    def give_back(self, topic: str | None = None, handled: int = 0) -> None: ...
    def seek(self, topic: str, partition: int, offset: int) -> None: ...
    def position(self, topic: str, partition: int) -> int | None: ...
    def pause(self, topic: str, partitions: Iterable[int] | None = None) -> None: ...
    def resume(self, topic: str, partitions: Iterable[int] | None = None) -> None: ...
    def paused(self, topic: str) -> list[int]: ...
    def lag(self, topic: str) -> dict[int, int | None]: ...
    def end_offsets(self, topic: str) -> Future[dict[int, int]]: ...
    def offsets_for_times(
        self, times: Mapping[str, Mapping[int, _Time]]
    ) -> Future[dict[str, dict[int, _OffsetAndTimestamp | None]]]: ...
    def health(self) -> dict[str, Any]: ...

class SingleConsumer(_BaseConsumer[_V, _K]):
    BEGINNING: ClassVar[int]
    END: ClassVar[int]
    partitions: dict[str, list[int]] | None
    def __init__(
        self,
        brokers: _Brokers,
        auto_offset_reset: Literal["earliest", "latest", "none"] | Callable[[bytes], _V] | _ByTopic | None = "earliest",
        partitions: Mapping[str, Collection[int]] | None = None,
        **options: Unpack[_ConsumerSettings[_V, _K]],
    ) -> None: ...
    subscribed: list[str]
    def subscribe(self, topics: _Topics, start: _Start | None = None) -> Future[None]: ...
    def unsubscribe(self) -> Future[None]: ...
    def consume_records(
        self,
        topic: str | None = None,
        start: _Start | None = None,
        max_records: int | None = None,
        timeout_ms: float | None = None,
    ) -> Future[list[Record[_V, _K]]]: ...
    def records(
        self, topic: str | None = None, start: _Start | None = None, until: int | dict[int, int] | None = None
    ) -> AsyncIterator[Record[_V, _K]]: ...

class _GroupConsumer(_BaseConsumer[_V, _K]):
    group_name: str
    autocommit: bool
    auto_commit_interval_ms: float
    rebalance_drain_ms: float
    offset_refresh_ms: float
    pre_rebalance_callback: Callable[..., Any] | None
    post_rebalance_callback: Callable[..., Any] | None
    @property
    def subscribed(self) -> list[str]: ...
    def subscribe(self, topics: _Topics) -> Future[None]: ...
    def unsubscribe(self) -> Future[None]: ...
    coordinator_id: int | None
    @property
    def committable_offsets(self) -> dict[str, dict[int, int]]: ...
    @property
    def topics_to_commit(self) -> set[str]: ...
    def determine_coordinator(self) -> Future[int]: ...
    def records(self, topic: str | None = None, start: None = None) -> AsyncIterator[Record[_V, _K]]: ...  # type: ignore[override]
    def consume_records(  # type: ignore[override]
        self,
        topic: str | None = None,
        start: None = None,
        max_records: int | None = None,
        timeout_ms: float | None = None,
    ) -> Future[list[Record[_V, _K]]]: ...
    def commit_offsets(
        self, offsets: Mapping[str, Mapping[int, int]] | str | None = None, metadata: str | None = None
    ) -> Future[None]: ...
    def committed(self, topic: str, partitions: Iterable[int] | None = None) -> Future[dict[int, int | None]]: ...
    @overload
    def process(
        self,
        handler: Callable[[Record[_V, _K]], Any],
        concurrency: int = 100,
        ordering: Literal["key", "partition", "unordered"] = "key",
        timeout_ms: float = 300000,
        max_attempts: int = 5,
        backoff_ms: float = 1000,
        backoff_max_ms: float = 30000,
        dont_retry: type[Exception] | Sequence[type[Exception]] = (),
        on_failure: Literal["dead-letter", "skip", "raise"]
        | Callable[[Record[Any], BaseException], Any] = "dead-letter",
        retry_later_ms: int | Sequence[int] = (),
        batch_size: None = None,
        batch_wait_ms: float = 100,
        on_event: Callable[[ProcessingEvent], Any] | None = None,
        transactional_id: str | None = None,
        serializer: _Serializer | None = None,
        executor: Executor | None = None,
        max_records_per_second: float | None = None,
        retry_topic: str | None = None,
        dead_letter_topic: str | None = None,
        circuit_breaker_threshold: int | None = 20,
        circuit_breaker_max_open_ms: float | None = None,
        key_serializer: _Serializer | None = None,
        outage_errors: type[Exception] | Sequence[type[Exception]] = (),
    ) -> Future[None]: ...
    @overload
    def process(
        self,
        handler: Callable[[list[Record[_V, _K]]], Any],
        concurrency: int = 100,
        ordering: Literal["key", "partition", "unordered"] = "key",
        timeout_ms: float = 300000,
        max_attempts: int = 5,
        backoff_ms: float = 1000,
        backoff_max_ms: float = 30000,
        dont_retry: type[Exception] | Sequence[type[Exception]] = (),
        on_failure: Literal["dead-letter", "skip", "raise"]
        | Callable[[Record[Any], BaseException], Any] = "dead-letter",
        retry_later_ms: int | Sequence[int] = (),
        *,
        batch_size: int,
        batch_wait_ms: float = 100,
        on_event: Callable[[ProcessingEvent], Any] | None = None,
        transactional_id: str | None = None,
        serializer: _Serializer | None = None,
        executor: Executor | None = None,
        max_records_per_second: float | None = None,
        retry_topic: str | None = None,
        dead_letter_topic: str | None = None,
        circuit_breaker_threshold: int | None = 20,
        circuit_breaker_max_open_ms: float | None = None,
        key_serializer: _Serializer | None = None,
        outage_errors: type[Exception] | Sequence[type[Exception]] = (),
    ) -> Future[None]: ...

_Topics = Collection[str] | re.Pattern[str]
_Protocol = GroupMembershipProtocol | type[GroupMembershipProtocol]

class ManagedConsumer(_GroupConsumer[_V, _K]):
    session_timeout_ms: int
    heartbeat_interval_ms: float
    max_poll_interval_ms: int
    rebalance_max_retries: int
    rebalance_backoff_ms: float
    rebalance_check_ms: float
    group_protocol: Literal["classic", "consumer", "auto"]
    server_assignor: str | None
    group_instance_id: str | None
    def __init__(
        self,
        brokers: _Brokers,
        group: str,
        topics: _Topics | None = None,
        deserializer: Callable[[bytes], Awaitable[_V]] | Callable[[bytes], _V] | _ByTopic | None = None,
        membership_protocol: _Protocol | Sequence[_Protocol] = ...,
        autocommit: bool = True,
        auto_commit_interval_ms: float = 100,
        heartbeat_interval_ms: float = 3000,
        session_timeout_ms: int = 30000,
        max_poll_interval_ms: int = 300000,
        rebalance_max_retries: int = 5,
        rebalance_backoff_ms: float = 2000,
        auto_offset_reset: Literal["earliest", "latest", "none"] = "latest",
        post_rebalance_callback: Callable[[ManagedConsumer[_V, _K], _TPs, _TPs], Any] | None = None,
        pre_rebalance_callback: Callable[[ManagedConsumer[_V, _K], _TPs], Any] | None = None,
        group_instance_id: str | None = None,
        rebalance_drain_ms: float = 30000,
        rebalance_check_ms: float = 200,
        group_protocol: Literal["classic", "consumer", "auto"] = "classic",
        server_assignor: str | None = None,
        preferred_assignors: Sequence[str] = (),
        allocator_fn: _Allocator | None = None,
        **options: Unpack[_MemberSettings[_K]],
    ) -> None: ...

class GroupedConsumer(_GroupConsumer[_V, _K]):
    allocator: PartitionAllocator
    zk_session_timeout_ms: float
    max_poll_interval_ms: float | None
    offset_storage: str
    def __init__(
        self,
        brokers: _Brokers,
        group: str,
        zk_hosts: str | Sequence[str],
        deserializer: Callable[[bytes], Awaitable[_V]] | Callable[[bytes], _V] | _ByTopic | None = None,
        partition_allocator: _Allocator | None = None,
        autocommit: bool = True,
        max_wait_time: float = 1000,
        min_bytes: int = 1,
        max_bytes: int = ...,
        topics: _Topics | None = None,
        auto_offset_reset: Literal["earliest", "latest", "none"] = "latest",
        auto_commit_interval_ms: float = 100,
        pre_rebalance_callback: Callable[[GroupedConsumer[_V, _K], _TPs], Any] | None = None,
        post_rebalance_callback: Callable[[GroupedConsumer[_V, _K], _TPs, _TPs], Any] | None = None,
        rebalance_drain_ms: float = 30000,
        zk_session_timeout_ms: float = 10000,
        zk_options: Mapping[str, Any] | None = None,
        offset_storage: Literal["kafka", "zookeeper"] = "kafka",
        allocator_fn: _Allocator | None = None,
        max_poll_interval_ms: float | None = None,
        **options: Unpack[_GroupedSettings[_K]],
    ) -> None: ...

class _GroupedSettings(_DeliverySettings[_K], total=False):
    offset_refresh_ms: float

class Producer(_Client):
    def __init__(
        self,
        brokers: _Brokers,
        serializer: _Serializer | None = None,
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
        key_serializer: _Serializer | None = None,
        **client_settings: Unpack[_ClientSettings],
    ) -> None: ...
    @property
    def unsent_count(self) -> int: ...
    def produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: int | None = None,
        timestamp: _Time | None = None,
        headers: Mapping[str, _Header] | Iterable[tuple[str, _Header]] | None = None,
    ) -> Future[RecordMetadata]: ...
    def try_produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: int | None = None,
        timestamp: _Time | None = None,
        headers: Mapping[str, _Header] | Iterable[tuple[str, _Header]] | None = None,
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

class Transaction:
    def __init__(
        self,
        lock: Any,
        consumer: ManagedConsumer[Any, Any] | GroupedConsumer[Any, Any] | None,
        topics: Iterable[str] | None = None,
    ) -> None: ...
    def begin(self) -> Future[Transaction]: ...
    def produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: int | None = None,
        timestamp: _Time | None = None,
        headers: Mapping[str, _Header] | Iterable[tuple[str, _Header]] | None = None,
    ) -> Future[RecordMetadata]: ...
    def produce_many(
        self,
        topic: str,
        messages: Iterable[Any],
        key: Callable[[Any], Any] | None = None,
        partition: int | None = None,
    ) -> Future[int]: ...
    def send_offsets(
        self,
        consumer: ManagedConsumer[Any, Any] | GroupedConsumer[Any, Any],
        offsets: Mapping[str, Mapping[int, int]] | None = None,
        metadata: str | None = None,
    ) -> Future[None]: ...
    def commit(self) -> Future[None]: ...
    def abort(self) -> Future[None]: ...
    async def __aenter__(self) -> Transaction: ...
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...

class _TableSettings(_ClientSettings, total=False):
    max_wait_time: float
    min_bytes: int
    max_bytes: int
    prefetch_bytes: int
    max_decompressed_bytes: int
    rack: str | None

class Table(Mapping[_TableKey, _V], Generic[_TableKey, _V]):
    topic: str
    load_timeout_ms: float
    on_change: Callable[[_TableKey, _V | None, _V | None], object] | None
    client: SingleConsumer[_V, Any]
    def __init__(
        self,
        brokers: _Brokers,
        topic: str,
        deserializer: Callable[[bytes], Awaitable[_V]] | Callable[[bytes], _V] | _ByTopic | None = None,
        key_deserializer: Callable[[bytes], Awaitable[_TableKey]]
        | Callable[[bytes], _TableKey]
        | _ByTopic
        | None = None,
        on_change: Callable[[_TableKey, _V | None, _V | None], object] | None = None,
        load_timeout_ms: float = 300000,
        isolation_level: Literal["read_uncommitted", "read_committed"] = "read_committed",
        **options: Unpack[_TableSettings],
    ) -> None: ...
    def __getitem__(self, key: _TableKey) -> _V: ...
    def __iter__(self) -> Iterator[_TableKey]: ...
    def __len__(self) -> int: ...
    def copy(self) -> dict[_TableKey, _V]: ...
    async def connect(self) -> None: ...
    async def wait_for(self, sent: RecordMetadata, timeout_ms: float = 30000) -> None: ...
    async def catch_up(self, timeout_ms: float = 30000) -> None: ...
    def close(self, timeout_ms: float = 30000) -> Future[None]: ...
    def health(self) -> dict[str, Any]: ...
    def metrics(self) -> dict[str, Any]: ...
    async def __aenter__(self) -> Self: ...
    async def __aexit__(self, *exc_info: object) -> None: ...

class _BlockingSettings(_ClientSettings, total=False):
    serializer: _Serializer | None
    key_serializer: _Serializer | None
    key_maker: Callable[[Any], Any] | None
    partitioner: Callable[[Any, list[int]], int] | Literal["murmur2_random", "consistent_random"] | None
    batch_size: int | None
    batch_bytes: int
    linger_ms: float
    compression: Literal["gzip", "snappy", "lz4", "zstd"] | int | None
    compression_level: int | None
    required_acks: Literal["all", -1, 0, 1]
    ack_timeout: int
    delivery_timeout_ms: float
    buffer_bytes: int
    max_request_bytes: int
    enable_idempotence: bool | None
    metadata_max_idle_ms: float
    partitioner_availability_timeout_ms: float
    max_in_flight_requests: int

class BlockingProducer:
    def __init__(self, brokers: _Brokers, **options: Unpack[_BlockingSettings]) -> None: ...
    def produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: int | None = None,
        timestamp: _Time | None = None,
        headers: Mapping[str, _Header] | Iterable[tuple[str, _Header]] | None = None,
    ) -> concurrent.futures.Future[RecordMetadata]: ...
    def try_produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: int | None = None,
        timestamp: _Time | None = None,
        headers: Mapping[str, _Header] | Iterable[tuple[str, _Header]] | None = None,
    ) -> concurrent.futures.Future[RecordMetadata]: ...
    def flush(self, timeout_ms: float | None = None) -> None: ...
    def close(self, timeout_ms: float = 30000) -> None: ...
    def health(self) -> dict[str, Any]: ...
    def metrics(self) -> dict[str, Any]: ...
    def __enter__(self) -> Self: ...
    def __exit__(self, *exc_info: object) -> None: ...

class ShareConsumer(_Client):
    group_name: str
    max_records: int
    max_poll_records: int | None
    skipped: dict[str, int]
    def __init__(
        self,
        brokers: _Brokers,
        group: str,
        topics: Sequence[str] | None = None,
        deserializer: Callable[[bytes], Any] | _ByTopic | None = None,
        max_records: int = 500,
        on_error: Literal["skip", "raise"] | Callable[[ShareRecord, DeserializationError], object] = "skip",
        max_wait_time: float = 1000,
        max_bytes: int = 1048576,
        max_poll_interval_ms: int = 300000,
        rack: str | None = None,
        max_decompressed_bytes: int = 134217728,
        key_deserializer: Callable[[bytes], Any] | _ByTopic | None = None,
        max_poll_records: int | None = None,
        **client_settings: Unpack[_ClientSettings],
    ) -> None: ...
    @property
    def subscribed(self) -> list[str]: ...
    def subscribe(self, topics: Sequence[str]) -> Future[None]: ...
    def unsubscribe(self) -> Future[None]: ...
    @property
    def allocation(self) -> dict[str, list[int]]: ...
    def consume(
        self, topic: str | None = None, max_records: int | None = None, timeout_ms: float | None = None
    ) -> Future[list[Any]]: ...
    def consume_records(
        self, topic: str | None = None, max_records: int | None = None, timeout_ms: float | None = None
    ) -> Future[list[ShareRecord]]: ...
    def acknowledge(self) -> None: ...
    def give_back(self, handled: int = 0) -> None: ...
    def release(self, record: ShareRecord) -> None: ...
    def reject(self, record: ShareRecord) -> None: ...
    async def commit(self) -> None: ...
    def wait_until_ready(self) -> Future[None]: ...
    def process(self, handler: Callable[[Any], object], concurrency: int = 100, **options: Any) -> Future[None]: ...
    def health(self) -> dict[str, Any]: ...
    def close(self, acknowledge: bool = False, timeout_ms: float = 30000) -> Future[None]: ...  # type: ignore[override]

class Admin(_Client, _Admin):
    def __init__(
        self,
        brokers: _Brokers,
        zk_hosts: str | Sequence[str] | None = None,
        zk_options: Mapping[str, Any] | None = None,
        **client_settings: Unpack[_ClientSettings],
    ) -> None: ...
