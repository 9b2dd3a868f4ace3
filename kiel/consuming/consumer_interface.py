"""What the components of a consumer use of it."""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from tornado.concurrent import Future

from kiel.cluster.client_interface import Client
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.batch_tracker import DeliveredBatch
lazy from kiel.consuming.consume_call import CallArguments
lazy from kiel.consuming.fetching.delivery import Delivery
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.metrics.latency_histograms import LatencyHistograms
lazy from kiel.runtime.handover import Handover


class AnyConsumer(Client, Protocol):
    """What every kind of consumer has, including a ShareConsumer."""

    deserializer: Callable[[bytes], Any]
    key_deserializer: Callable[[bytes], Any] | None
    on_error: Any  # "skip", "raise" or a callback
    rack: str | None
    skipped: Counter[str]


class Consumer(AnyConsumer, Protocol):
    max_wait_time: float
    min_bytes: int
    max_bytes: int
    auto_offset_reset: str

    @property
    def allocation(self) -> dict[str, list[int]]: ...
    def check_topic(self, topic: str) -> object: ...
    def acknowledge(self, topic: str | None = None) -> None: ...
    def give_back(self, topic: str | None = None, handled: int = 0) -> None: ...
    def seek(self, topic: str, partition: int, offset: int) -> None: ...
    def end_offsets(self, topic: str) -> Future[dict[int, int]]: ...


class GroupMember(Consumer, Protocol):
    name: str
    group_name: str
    autocommit: bool
    auto_commit_interval_ms: float
    _durations: LatencyHistograms
    offset_refresh_ms: float
    rebalance_drain_ms: float
    coordinator_id: int | None

    @property
    def subscribed(self) -> list[str]: ...
    @property
    def pre_rebalance_callback(self) -> Callable[..., Any] | None: ...
    @property
    def post_rebalance_callback(self) -> Callable[..., Any] | None: ...


# {partition: offsets} of the records in one call of a loop's handler
type CallOffsets = dict[int, list[int]]


class CallAcknowledgements(Protocol):
    def allow(self, is_named: bool) -> bool: ...
    def acknowledge_finished(self) -> None: ...
    def acknowledge_running(self) -> None: ...
    def refuse_transaction(self) -> Exception: ...


class LoopBatch(Protocol):
    """The current batch of a ConsumeLoop."""

    assignment: Assignment
    topic: str
    is_one_call: bool
    items: list[Any]
    is_intact: bool

    @property
    def acknowledgements(self) -> CallAcknowledgements: ...
    @property
    def is_running(self) -> bool: ...
    def take(
        self, given: CallArguments, start_call: Callable[[CallArguments, Handover], object]
    ) -> Future[list[Any]]: ...
    def turn(self, delivery: Delivery) -> Iterator[PartitionReader]: ...
    def offsets_of_call(self) -> CallOffsets: ...
    def note_delivery(self, batch: DeliveredBatch) -> None: ...


class LoopFailures(Protocol):
    def health(self) -> dict[str, Any] | None: ...
    def held_partitions(self) -> list[int]: ...
    def metrics(self) -> dict[int, dict[str, float]]: ...


class ConsumeLoop(Protocol):
    """A running ``consume_until_closed``."""

    @property
    def batch(self) -> LoopBatch: ...
    @property
    def failures(self) -> LoopFailures: ...
    @property
    def is_cancelled(self) -> bool: ...
    @property
    def is_caller(self) -> bool: ...
    @property
    def has_started_caller(self) -> bool: ...
    def handler_seconds_left(self) -> float: ...
    def unsubscribed(self) -> None: ...
    def drain(self, end: float = ...) -> Future[None]: ...
    def release(self) -> Future[None]: ...
    def finish(self) -> None: ...
