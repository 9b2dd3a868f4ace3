from asyncio import Future
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any

from kiel.zookeeper.group_assignment import GroupAssignment
from kiel.zookeeper.group_pause import GroupPause
from kiel.zookeeper.link import Link
from kiel.zookeeper.offset_store import OffsetStore
from kiel.zookeeper.owners import Owners

_Partitions = Mapping[str, Collection[int]]
_Allocator = Callable[[list[str], list[str]], Mapping[str, _Partitions]]
_TPs = Collection[tuple[str, int]]

class PartitionAllocator:
    hosts: str
    group_name: str
    consumer_name: str
    allocator_fn: _Allocator
    members: frozenset[str]
    partitions: frozenset[str]
    places: frozenset[tuple[str, int]]
    is_paused: bool
    def __init__(
        self,
        zk_hosts: str | Sequence[str],
        group_name: str,
        consumer_name: str,
        allocator_fn: _Allocator = ...,
        on_rebalance: Callable[[], Any] | None = None,
        topics: Iterable[str] | None = None,
        session_timeout_ms: float = 10000,
        zk_options: Mapping[str, Any] | None = None,
        on_error: Callable[[Exception], Any] | None = None,
    ) -> None: ...
    @property
    def allocation(self) -> dict[str, list[int]]: ...
    def start(self, seed_partitions: _Partitions, timeout_ms: float = 60000) -> Future[None]: ...
    def stop(self) -> Future[None]: ...
    def take(self, places: _TPs) -> Future[tuple[frozenset[tuple[str, int]], frozenset[tuple[str, int]]]]: ...
    def release(self, places: _TPs) -> Future[None]: ...
    def want(self, topics: Iterable[str] | None) -> None: ...
    def add_partitions(self, partitions: _Partitions) -> Future[None]: ...
    def remove_partitions(self, partitions: _Partitions) -> Future[None]: ...
    def remove_topic(self, topic: str) -> Future[None]: ...

    # For kiel.coordination, not for applications
    subclass_members: list[Any]
    link: Link
    owners: Owners
    offset_store: OffsetStore
    pause: GroupPause
    _assignment: GroupAssignment
    @property
    def shared(self) -> dict[str, set[int]]: ...
    def _on_rebalance(self) -> None: ...
    def _read_by_others(self, topics: Iterable[str]) -> set[str]: ...
    def _read_saved_offsets(self, tps: _TPs) -> Future[dict[tuple[str, int], bytes] | None]: ...
    def _write_saved_offsets(self, changes: Mapping[tuple[str, int], bytes | None]) -> Future[bool]: ...
