"""What the components of a consumer use of it. Only type checkers read this module."""

from typing import Any, Dict, List, Optional, Protocol

from tornado.ioloop import IOLoop

class Consumer(Protocol):
    loop: IOLoop
    cluster: Any
    closing: bool
    max_wait_time: float
    api_timeout_ms: float
    auto_offset_reset: str
    @property
    def allocation(self) -> Dict[str, List[int]]: ...
    def check_usable(self) -> None: ...
    def acknowledge(self, topic: Optional[str] = None) -> None: ...
    def send(self, requests: Dict[int, Any], timeout_ms: Optional[float] = None, lane: Optional[str] = None) -> Any: ...

class GroupMember(Consumer, Protocol):
    group_name: str
    autocommit: bool
    offset_refresh_ms: float
    rebalance_drain_ms: float
    coordinator_id: Optional[int]
