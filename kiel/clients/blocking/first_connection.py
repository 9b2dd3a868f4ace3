"""Retries a Producer's first connection, which an application with an event loop would await itself."""

from __future__ import annotations

import asyncio
import random
from typing import Callable, Optional

from kiel import backoff, clock, escaping
from kiel.clients.producer import Producer
from kiel.exc import NoBrokersError

log = escaping.logger(__package__)


class FirstConnection:
    """Makes one attempt at a time. ``error`` is the latest attempt's, and ``retry_at`` the end of its backoff.

    :param on_attempt: called after each attempt, with its error if a retry would not help, and otherwise with None
    """

    def __init__(self, producer: Producer, on_attempt: Callable[[Optional[BaseException]], None]) -> None:
        self.is_connected = False
        self.error: Optional[BaseException] = None
        self.retry_at = 0.0
        self._producer = producer
        self._on_attempt = on_attempt
        self._failures = 0

    def try_if_due(self) -> None:
        if clock.now() >= self.retry_at and not self._producer.closing:
            self.retry_at = float("inf")
            self._producer.connect().add_done_callback(self._ended)

    def _ended(self, attempt: asyncio.Future[None]) -> None:
        producer = self._producer
        error = attempt.exception()
        if producer.closing:
            return
        is_final = error is not None and not isinstance(error, NoBrokersError)
        if is_final and type(error) is not type(self.error):
            log.warning("cannot connect: %s", error)
        self.error = error
        self.is_connected = error is None
        if error is not None:
            longest = producer.reconnect_backoff_max_ms
            pause_ms = backoff.delay(self._failures, producer.reconnect_backoff_ms, longest, random.random())
            self._failures += 1
            self.retry_at = clock.now() + pause_ms / 1000
        self._on_attempt(error if is_final else None)
