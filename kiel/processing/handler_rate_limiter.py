"""Applies ``max_records_per_second`` at the moment a handler is called.

BackoffScheduler already admits records at that rate. But they can pile up behind a busy executor, a slow
deserializer or a full set of batches, and would then start all at once.
"""

from __future__ import annotations

import asyncio
import collections
import threading
import time
from typing import Callable, Deque, Tuple

from tornado.ioloop import IOLoop

from kiel import clock
from kiel.processing.backoff_scheduler import RateLimit

# A waiting thread notices a cancellation within this time.
THREAD_SLEEP_SECONDS = 0.1


class HandlerRateLimiter:
    """Lets calls pass in order, at `rate` records per second. Use either ``wait`` or ``wait_in_thread``."""

    def __init__(self, rate: float) -> None:
        self._limit = RateLimit(rate)
        self._loop = asyncio.get_running_loop()
        self._waiting: Deque[Tuple[asyncio.Future[None], int]] = collections.deque()
        self._alarm = clock.Alarm(IOLoop.current(), self._release)
        self._thread_turn = threading.Lock()

    async def wait(self, count: int) -> None:
        """Return when a call with `count` records may start."""
        turn = self._loop.create_future()
        self._waiting.append((turn, count))
        self._release()
        try:
            await turn
        except asyncio.CancelledError:
            # The last waiter must not leave the timer behind.
            self._release()
            raise

    def _release(self) -> None:
        now = clock.now()
        waiting = self._waiting
        while waiting and (waiting[0][0].cancelled() or now >= self._limit.next_start):
            turn, count = waiting.popleft()
            if not turn.cancelled():
                self._limit.charge(count, now)
                turn.set_result(None)
        if waiting:
            self._alarm.set(self._limit.next_start)
        else:
            self._alarm.stop()

    def wait_in_thread(self, count: int, is_cancelled: Callable[[], bool]) -> bool:
        """Block until a call with `count` records may start. Return False if it was cancelled first."""
        with self._thread_turn:
            while not is_cancelled():
                now = clock.now()
                if now >= self._limit.next_start:
                    self._limit.charge(count, now)
                    return True
                time.sleep(min(THREAD_SLEEP_SECONDS, self._limit.next_start - now))
        return False
