"""What the components of a share consumer use of it. Only type checkers read this module."""

from typing import Any, Callable, Counter, List, Optional, Protocol, Union

from tornado.platform.asyncio import BaseAsyncIOLoop

from kiel.cluster.client_interface import Client

class ShareConsumer(Client, Protocol):
    group_name: str
    deserializer: Callable[[bytes], Any]
    key_deserializer: Optional[Callable[[bytes], Any]]
    on_error: Union[str, Callable[..., Any]]
    max_records: int
    max_bytes: int
    max_decompressed_bytes: int
    max_wait_time: float
    max_poll_interval_ms: int
    rack: Optional[str]
    skipped: Counter[str]
    @property
    def loop(self) -> BaseAsyncIOLoop: ...
    @property
    def subscribed(self) -> List[str]: ...
