"""What ``process()`` uses of its consumer and its internal clients."""

from asyncio import Future
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol

from kiel.cluster.client_interface import Client
from kiel.producing.producer_interface import Producer

# -- consumers


class GroupClient(Client, Protocol):
    """A member of a consumer group or a share group."""

    deserializer: Any
    key_deserializer: Any
    on_error: Any
    skipped: Counter[str]

    @property
    def group_name(self) -> str: ...
    @property
    def subscribed(self) -> list[str]: ...


class GroupConsumer(GroupClient, Protocol):
    auto_commit_interval_ms: float
    max_wait_time: float
    prefetch_bytes: int
    rebalance_drain_ms: float

    def acknowledge(self, topic: str) -> None: ...
    def seek(self, topic: str, partition: int, offset: int) -> None: ...


# -- the producer


class RecordSink(Protocol):
    def produce(
        self, topic: str, message: Any, key: Any, partition: int | None, timestamp: Any, headers: Any
    ) -> Future[Any]: ...


class Transaction(RecordSink, Protocol):
    def begin(self) -> Future[Any]: ...
    def commit(self) -> Future[None]: ...
    def abort(self) -> Future[None]: ...


class OutputProducer(Producer, RecordSink, Protocol):
    def transaction(self) -> Transaction: ...
    def disable_compression(self) -> None: ...


# -- the admin client


class Config(Protocol):
    @property
    def value(self) -> str | None: ...
    @property
    def source(self) -> str: ...
    def _replace(self, *, value: str) -> Config: ...


class PartitionDescription(Protocol):
    @property
    def replicas(self) -> Sequence[int]: ...


class TopicDescription(Protocol):
    @property
    def partitions(self) -> Mapping[int, PartitionDescription]: ...


class Admin(Client, Protocol):
    async def list_topics(self) -> list[str]: ...
    async def describe_topics(self, topics: str) -> Mapping[str, TopicDescription]: ...
    async def create_topics(
        self, topics: str, partitions: int, replication: int | None, *, configs: Mapping[str, Any]
    ) -> object: ...
    async def create_partitions(self, totals: Mapping[str, int]) -> None: ...
    async def describe_configs(self, kind: str, names: str, keys: list[str]) -> Mapping[str, Mapping[str, Config]]: ...
    async def alter_configs(self, kind: str, changes: Mapping[str | int, Mapping[str, Any]]) -> None: ...
    async def list_offsets(self, topics: Mapping[str, list[int]]) -> Mapping[str, Mapping[int, tuple[int, int]]]: ...
    async def list_groups(self) -> Iterable[str]: ...
    async def committed(self, group: str) -> Mapping[str, Mapping[int, int]]: ...
