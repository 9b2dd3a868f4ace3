"""What the components of a consumer use of it. Only type checkers read this module."""

from typing import Any, Callable, Counter, Dict, List, Optional, Protocol

from tornado.concurrent import Future

from kiel.cluster.client_interface import Client

class AnyConsumer(Client, Protocol):
    """What every kind of consumer has, including a ShareConsumer."""

    deserializer: Callable[[bytes], Any]
    key_deserializer: Optional[Callable[[bytes], Any]]
    on_error: Any  # "skip", "raise" or a callback
    rack: Optional[str]
    skipped: Counter[str]

class Consumer(AnyConsumer, Protocol):
    max_wait_time: float
    min_bytes: int
    max_bytes: int
    auto_offset_reset: str
    @property
    def allocation(self) -> Dict[str, List[int]]: ...
    def check_topic(self, topic: str) -> object: ...
    def acknowledge(self, topic: Optional[str] = None) -> None: ...
    def give_back(self, topic: Optional[str] = None, handled: int = 0) -> None: ...
    def seek(self, topic: str, partition: int, offset: int) -> None: ...
    def end_offsets(self, topic: str) -> Future[Dict[int, int]]: ...

class GroupMember(Consumer, Protocol):
    group_name: str
    autocommit: bool
    offset_refresh_ms: float
    rebalance_drain_ms: float
    coordinator_id: Optional[int]
    @property
    def subscribed(self) -> List[str]: ...
    @property
    def pre_rebalance_callback(self) -> Optional[Callable[..., Any]]: ...
    @property
    def post_rebalance_callback(self) -> Optional[Callable[..., Any]]: ...
