"""What a component uses of any kind of client."""

from asyncio import Future
from collections.abc import Mapping
from typing import Any, Protocol

from tornado.ioloop import IOLoop

lazy from kiel.cluster.cluster import Cluster
lazy from kiel.protocol.schema import Request


class Client(Protocol):
    cluster: Cluster
    closing: bool
    heal_cluster: bool
    client_id: str
    api_timeout_ms: float
    request_timeout_ms: float
    retry_backoff_ms: float
    metadata_max_age_ms: float
    connections_max_idle_ms: float

    @property
    def loop(self) -> IOLoop: ...
    def connect(self) -> Future[None]: ...
    def close(self, *, timeout_ms: float = ...) -> Future[None]: ...
    def check_usable(self) -> None: ...
    def send(
        self, requests: Mapping[int, Request], timeout_ms: float | None = None, lane: str | None = None
    ) -> Future[dict[int, Any]]: ...
