"""The types of the arguments that several clients share."""

import datetime
import re
import ssl
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Literal, TypedDict

lazy from kiel.clients.record import Record
lazy from kiel.exc import DeserializationError
lazy from kiel.sasl import Mechanism
lazy from kiel.serde.interface import Serde

type Brokers = str | Sequence[str]
type Data = str | bytes | bytearray | memoryview
type Header = Data | Sequence[object] | None  # mypy infers Sequence[object] for a mix of str and bytes
type Headers = Mapping[str, Header] | Iterable[tuple[str, Header]]
type OneSerializer = Callable[[Any], Data | None] | Serde
type Serializer = OneSerializer | Mapping[str, OneSerializer | None]
# A checker cannot relate a record's topic to its type, so the values of a mapping's entries are Any.
type ByTopic = Mapping[str, Callable[[bytes], Any] | None]
type OnError = (
    Literal["hold", "dead-letter", "skip", "raise"]
    | Callable[[Record[bytes], DeserializationError], Awaitable[None] | None]
)
type Time = datetime.datetime | float
type Start = datetime.datetime | datetime.timedelta | int
type TPs = set[tuple[str, int]]
type Topics = Collection[str] | re.Pattern[str]


class ClientSettings(TypedDict, total=False):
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
    proxy: str | None
    address_map: Mapping[str, str] | Callable[[str], str | None] | None
    connect_in_background: bool
    fast_failover: bool


class DeliverySettings[K = bytes](ClientSettings, total=False):
    key_deserializer: Callable[[bytes], Awaitable[K]] | Callable[[bytes], K] | ByTopic | None
    prefetch_bytes: int
    on_error: OnError
    isolation_level: Literal["read_uncommitted", "read_committed"]
    max_decompressed_bytes: int
    rack: str | None
    max_poll_records: int | None
    fetch_interval_ms: float | None
    out_of_range_reset: Literal["earliest", "latest", "nearest", "none"] | None


class ReaderSettings[K = bytes](DeliverySettings[K], total=False):
    max_wait_time: float
    min_bytes: int
    max_bytes: int


class MemberSettings[K = bytes](ReaderSettings[K], total=False):
    offset_refresh_ms: float


class GroupedSettings[K = bytes](DeliverySettings[K], total=False):
    offset_refresh_ms: float


class TableSettings(ClientSettings, total=False):
    max_wait_time: float
    min_bytes: int
    max_bytes: int
    prefetch_bytes: int
    max_decompressed_bytes: int
    rack: str | None
    max_poll_records: int | None
    fetch_interval_ms: float | None


class BlockingSettings(ClientSettings, total=False):
    serializer: Serializer | None
    key_serializer: Serializer | None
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
    allow_auto_create_topics: bool
