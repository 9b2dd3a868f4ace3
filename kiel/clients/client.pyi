from asyncio import Future
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Any, Self, Unpack

from kiel.clients.argument_types import (
    Brokers,
    ClientSettings,
)
from kiel.clients.internal.first_connection import FirstConnection
from kiel.metrics.latency_histograms import LatencyHistograms
from kiel.runtime.background_tasks import BackgroundTasks
from kiel.runtime.exit_hooks import ExitHooks
from kiel.runtime.loop_affinity import LoopAffinity
from kiel.settings import Setting

SETTINGS: tuple[Setting, ...]

class Client:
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
    fast_failover: bool
    cluster: Any
    loop: Any
    closing: bool
    heal_cluster: bool
    def __init__(self, brokers: Brokers, **options: Unpack[ClientSettings]) -> None: ...
    def connect(self) -> Future[None]: ...
    def close(self, timeout_ms: float = 30000) -> Future[None]: ...
    def check_usable(self) -> None: ...
    def send(
        self, requests: Mapping[int, Any], timeout_ms: float | None = None, lane: str | None = None
    ) -> Future[dict[int, Any]]: ...
    def wind_down(self) -> Future[None]: ...
    def health(self) -> dict[str, Any]: ...
    def _throttle_health(self) -> dict[str, Any]: ...
    def metrics(self) -> dict[str, Any]: ...
    def __aenter__(self) -> Future[Self]: ...
    def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Future[None]: ...

    # Internal: what kiel's subclasses and internal_api.py use
    _addresses: dict[int, tuple[str, int]]
    _close_ended: Future[None] | None
    _connecting: Future[None] | None
    _durations: LatencyHistograms
    _exit_hooks: ExitHooks
    _first_connection: FirstConnection
    _home: LoopAffinity | None
    _is_connected: bool
    _is_shutdown_requested: bool
    _tasks: BackgroundTasks
    @property
    def _is_started(self) -> bool: ...
    def _abandon(self) -> None: ...
    def _after_background_attempt(self, permanent_error: Any) -> None: ...
    def _at_home(self, call: Callable[[], Future[None]]) -> Future[None]: ...
    def _before_first_metadata(self) -> None: ...
    def _check_process(self) -> None: ...
    def _client_settings(self) -> dict[str, Any]: ...
    def _close(self, timeout_ms: float) -> Future[None]: ...
    def _connect(self) -> Future[None]: ...
    def _is_on_loop(self) -> bool: ...
    def _repr_fields(self) -> list[str]: ...
