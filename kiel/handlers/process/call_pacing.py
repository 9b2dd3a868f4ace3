"""Delays handler calls, so that blocking ones do not starve heartbeats and commits, and to apply the rate limit."""

import asyncio
import collections
import threading
import time
from collections.abc import Callable

from tornado.ioloop import IOLoop

from kiel.handlers.tracker.backoff_scheduler import RateLimit
from kiel.runtime import clock

# Calls that were scheduled together run back to back for at most this long.
SLICE_SECONDS = 0.02

# A request takes several event-loop iterations, so one iteration between blocking calls is not enough. The pause is
# this fraction of the blocked time, up to a limit.
PAUSE_RATIO = 0.05
MAX_PAUSE_SECONDS = 0.01

# A waiting thread notices a cancellation within this time.
THREAD_SLEEP_SECONDS = 0.1


class TimeSlices:
    """Queues the calls that missed their slice. While ``is_congested``, new calls must queue behind them."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting: collections.deque[asyncio.Future[None]] = collections.deque()
        self._missed: collections.deque[asyncio.Future[None]] = collections.deque()
        self._began = 0.0
        self._admitted = 0
        self.is_congested = False
        self._is_scheduled = False

    async def wait(self) -> None:
        """Return in a later event-loop iteration whose slice has time left."""
        self.pause(0.0)
        queue = self._waiting
        while True:
            turn = self._loop.create_future()
            queue.append(turn)
            await turn
            if not self._admitted:
                self._began = clock.now()
            elif clock.now() - self._began > SLICE_SECONDS:
                queue = self._missed
                continue
            self._admitted += 1
            return

    def pause(self, blocked: float) -> None:
        """Let the event loop catch up after it was blocked for this many seconds."""
        if not self._is_scheduled:
            self.is_congested = True
            self._is_scheduled = True
            seconds = min(MAX_PAUSE_SECONDS, blocked * PAUSE_RATIO) if blocked > SLICE_SECONDS else 0
            self._loop.call_later(seconds, self._begin_slice)

    def _begin_slice(self) -> None:
        if not self._waiting:
            self.is_congested = False
            self._is_scheduled = False
            return
        # Waking every call for every slice would take quadratic time.
        count = 4 * self._admitted + 32
        self._admitted = 0
        for _ in range(min(count, len(self._waiting))):
            turn = self._waiting.popleft()
            if not turn.cancelled():
                turn.set_result(None)
        self._loop.call_soon(self._end_slice)

    def _end_slice(self) -> None:
        self._waiting.extendleft(reversed(self._missed))
        self._missed.clear()
        self._is_scheduled = False
        blocked = clock.now() - self._began if self._admitted else 0.0
        if self._waiting or blocked > SLICE_SECONDS:
            self.pause(blocked)
        self.is_congested = blocked > SLICE_SECONDS


class HandlerRateLimiter:
    """Lets calls pass in order, at `rate` records per second. Use either ``wait`` or ``wait_in_thread``.

    The RecordTracker already admits records at that rate, which keeps batches small. But they can pile up behind a busy
    executor, a slow deserializer or a full set of batches, and would then start all at once.
    """

    def __init__(self, rate: float) -> None:
        self._limit = RateLimit(rate)
        self._loop = asyncio.get_running_loop()
        self._waiting: collections.deque[tuple[asyncio.Future[None], int]] = collections.deque()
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
