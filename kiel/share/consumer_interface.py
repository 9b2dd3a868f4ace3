"""What the components of a share consumer use of it."""

from typing import Protocol

from tornado.platform.asyncio import BaseAsyncIOLoop

from kiel.consuming.consumer_interface import AnyConsumer


class ShareConsumer(AnyConsumer, Protocol):
    group_name: str
    max_records: int
    max_bytes: int
    max_decompressed_bytes: int
    max_wait_time: float
    max_poll_interval_ms: int

    @property
    def loop(self) -> BaseAsyncIOLoop: ...
    @property
    def subscribed(self) -> list[str]: ...
