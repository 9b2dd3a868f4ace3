"""Runs one process's Producer on a private event loop, and passes records to it from other threads."""

from __future__ import annotations

import asyncio
import collections
import concurrent.futures
import contextvars
import encodings.idna  # noqa: F401  # a DNS thread would import it, and a fork meanwhile would keep its import lock
import functools
import os
import random
import selectors
import threading
from typing import Any, Callable, Deque, Dict, List, NamedTuple, Optional, Tuple

from tornado.ioloop import IOLoop

from kiel import backoff, clock, escaping, futures
from kiel.clients.producer import Producer
from kiel.clients.record import RecordMetadata
from kiel.consuming.rate_limited_warnings import RateLimitedWarnings
from kiel.exc import BufferFullError, ClosedError, DeadlineError, NoBrokersError, ProduceError, UsageError

log = escaping.logger(__package__)

# How long the thread may take to release its sockets after the timeout of close()
OVERRUN_SECONDS = 2.0

# Records passed to the Producer per event-loop iteration
RECORDS_PER_ITERATION = 200


class _RecordFuture(concurrent.futures.Future):  # type: ignore[type-arg]  # generic at run time from Python 3.9
    """Cannot be cancelled, and raises in a forked child, where nothing would resolve it."""

    def __init__(self) -> None:
        super().__init__()
        self._pid = os.getpid()
        self.set_running_or_notify_cancel()

    def result(self, timeout: Optional[float] = None) -> RecordMetadata:
        self._check_process()
        return super().result(timeout)

    def exception(self, timeout: Optional[float] = None) -> Optional[BaseException]:
        self._check_process()
        return super().exception(timeout)

    def _check_process(self) -> None:
        if self._pid != os.getpid() and not self.done():
            raise UsageError("this record was produced before a fork; only the parent process gets its result")


class _Queued(NamedTuple):
    arguments: Tuple[Any, ...]
    future: _RecordFuture
    deadline: float
    total_bytes: int  # of this record and all earlier ones
    context: contextvars.Context  # the caller's, for tracing


class _Executor(concurrent.futures.ThreadPoolExecutor):
    """Python stops executors before ``atexit``, when the last flush may still need DNS or SCRAM."""

    def submit(self, function: Callable[..., Any], *arguments: Any) -> concurrent.futures.Future[Any]:  # type: ignore[override]
        try:
            return super().submit(function, *arguments)
        except RuntimeError:
            future: concurrent.futures.Future[Any] = concurrent.futures.Future()
            try:
                future.set_result(function(*arguments))
            except Exception as error:  # the caller raises it
                future.set_exception(error)
            return future


class _Selector(selectors.DefaultSelector):
    """Releases `busy` while the event loop waits."""

    def __init__(self, busy: threading.RLock) -> None:
        super().__init__()
        self._busy = busy

    def select(self, timeout: Optional[float] = None) -> List[Tuple[selectors.SelectorKey, int]]:
        self._busy.release()
        try:
            return super().select(timeout)
        finally:
            self._busy.acquire()


class ProducerThread:
    """Owns `producer`, which is not connected yet. The thread starts with the first record.

    The thread holds ``busy`` whenever it runs Python code that may hold other locks.

    A signal handler may raise or close the producer at any point of ``submit``. That therefore queues a record in one
    step, and every wait is on the condition, which releases the lock that the interrupted call holds.
    """

    def __init__(self, producer: Producer) -> None:
        self.pid = os.getpid()
        self.busy = threading.RLock()
        self._producer = producer
        self._thread = threading.Thread(target=self._run, name="kiel-producer", daemon=True)
        # The lock guards the attributes below. Unlike a Condition, it is acquired and released atomically.
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._queue: Deque[_Queued] = collections.deque()
        self._pending: Dict[_RecordFuture, int] = {}  # {Future: bytes}, taken from the queue
        self._taken_bytes = 0
        self._freed_bytes = 0
        self._lost = 0
        self._close_by: Optional[float] = None
        self._must_flush = False
        self._is_awake = False
        self._has_ended = False
        self._loop: Optional[asyncio.AbstractEventLoop] = None
        # The thread alone uses these.
        self._wakeup = futures.Bell()
        self._warnings = RateLimitedWarnings(log)

    # -- in the application's threads

    def submit(self, arguments: Tuple[Any, ...], size: int) -> _RecordFuture:
        """Queue a call of ``Producer.produce``, after waiting for buffer space."""
        limit = self._producer.buffer_bytes
        seconds = self._producer.delivery_timeout_ms / 1000
        # A done-callback cannot wait, because its own thread frees the space.
        max_wait = 0 if threading.current_thread() is self._thread else seconds
        with self._lock:
            if not self._changed.wait_for(self._is_ready, max_wait):
                raise BufferFullError(limit, len(self._unfinished()))
            future = _RecordFuture()
            context = contextvars.copy_context()
            if self._loop is None and self._close_by is None:
                self._start()
            record = _Queued(arguments, future, clock.now() + seconds, self._total_bytes() + size, context)
            if self._close_by is None:
                self._queue.append(record)
            if self._close_by is not None and future not in self._pending and not future.done():
                if self._queue and self._queue[-1] is record:
                    self._queue.pop()
                raise ClosedError("this BlockingProducer is closed")
            if not self._is_awake:
                self._wake()
                self._is_awake = bool(self._queue)
        return future

    def _is_ready(self) -> bool:
        return self._total_bytes() - self._freed_bytes < self._producer.buffer_bytes or self._close_by is not None

    def _total_bytes(self) -> int:
        return self._queue[-1].total_bytes if self._queue else self._taken_bytes

    def _unfinished(self) -> List[_RecordFuture]:
        return [*self._pending, *(each.future for each in self._queue)]

    def _start(self) -> None:
        self._loop = asyncio.SelectorEventLoop(_Selector(self.busy))
        try:
            self._thread.start()
        except RuntimeError:
            self._loop.close()
            self._loop = None
            raise

    def _wake(self) -> None:
        if self._loop is not None and not self._has_ended:
            self._loop.call_soon_threadsafe(self._wakeup.ring)

    def refuse_own_thread(self, call: str) -> None:
        if threading.current_thread() is self._thread:
            raise UsageError("%s() would deadlock in a done-callback or partitioner; call it elsewhere" % call)

    def flush(self, timeout_ms: Optional[float]) -> None:
        self.refuse_own_thread("flush")
        with self._lock:
            pending = self._unfinished()
            if self._close_by is None:
                self._must_flush = True
                self._wake()

            def is_flushed() -> bool:
                while pending and pending[-1].done():
                    pending.pop()
                return not pending

            if not self._changed.wait_for(is_flushed, None if timeout_ms is None else timeout_ms / 1000):
                left = sum(not each.done() for each in pending)
                raise DeadlineError("%d records were not acknowledged within %s ms" % (left, timeout_ms))

    def begin_closing(self, timeout_ms: float) -> None:
        with self._lock:
            if self._close_by is None:
                self._close_by = clock.now() + timeout_ms / 1000
                self._changed.notify_all()
                self._wake()

    def close(self, timeout_ms: float) -> None:
        self.begin_closing(timeout_ms)
        with self._lock:
            if self._thread.is_alive():
                self._changed.wait_for(lambda: self._has_ended, timeout_ms / 1000 + OVERRUN_SECONDS)
            lost = self._lost + len(self._unfinished())
            self._lost = 0
        if self._has_ended:
            self._thread.join(OVERRUN_SECONDS)
        if lost:
            raise DeadlineError("%d records were not acknowledged within %d ms and may be lost" % (lost, timeout_ms))

    # -- in the producer's thread

    def _run(self) -> None:
        with self.busy:
            loop = self._loop
            assert loop is not None
            asyncio.set_event_loop(loop)
            executor = _Executor(thread_name_prefix="kiel-producer")
            io_loop = IOLoop.current()
            loop.set_default_executor(executor)
            io_loop.set_default_executor(executor)
            try:
                loop.run_until_complete(self._serve())
            finally:
                with self._lock:
                    self._has_ended = True
                    self._changed.notify_all()
                io_loop.close()

    async def _serve(self) -> None:
        is_connected = False
        while self._queue or self._close_by is None:
            if self._queue and not is_connected:
                is_connected = await self._connect()
            elif self._queue:
                self._pass_on()
                await asyncio.sleep(0)
            elif not self._must_flush:
                await self._wakeup.wait(3600)
            with self._lock:
                self._is_awake = False
                must_flush = self._must_flush and not self._queue
                self._must_flush = self._must_flush and not must_flush
            if must_flush and is_connected:
                futures.keep_quiet(self._producer.flush())
        try:
            await self._producer.close(max(0, self._close_by - clock.now()) * 1000)
        except DeadlineError as error:
            log.debug("closing timed out, which close() reports: %s", error)
        # The callbacks of the last records are scheduled.
        await asyncio.sleep(0)

    def _take(self, limit: int) -> List[_Queued]:
        with self._lock:
            records = [self._queue.popleft() for _ in range(min(len(self._queue), limit))]
            for record in records:
                self._pending[record.future] = record.total_bytes - self._taken_bytes
                self._taken_bytes = record.total_bytes
        return records

    def _pass_on(self) -> None:
        for record in self._take(RECORDS_PER_ITERATION):
            try:
                sending = record.context.run(self._producer.produce, *record.arguments)
            except Exception as error:  # the caller gets it; ending the thread would leave every Future unresolved
                self._complete(record.future, None, error)
            else:
                sending.add_done_callback(functools.partial(self._sent, record.future))

    def _sent(self, future: _RecordFuture, sending: asyncio.Future[RecordMetadata]) -> None:
        error = sending.exception()
        self._complete(future, sending.result() if error is None else None, error)

    def _complete(
        self, future: _RecordFuture, result: Optional[RecordMetadata], error: Optional[BaseException]
    ) -> None:
        with self._lock:
            self._freed_bytes += self._pending[future]
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)
        with self._lock:
            del self._pending[future]
            self._changed.notify_all()
            if self._close_by is not None and isinstance(getattr(error, "cause", None), DeadlineError):
                self._lost += 1

    async def _connect(self) -> bool:
        """Retry while records are queued, and fail each at its deadline. Return whether it is connected."""
        producer = self._producer
        failures = 0
        retry_at = 0.0
        attempt: Optional[asyncio.Future[None]] = None
        cause: Optional[BaseException] = None
        while self._queue:
            if attempt is None and clock.now() >= retry_at:
                attempt = futures.keep_quiet(producer.connect())
                attempt.add_done_callback(lambda _: self._wakeup.ring())
            deadline = min(self._queue[0].deadline, self._close_by or float("inf"))
            await self._wakeup.wait((deadline if attempt is not None else min(deadline, retry_at)) - clock.now())
            if attempt is not None and attempt.done():
                cause = attempt.exception()
                attempt = None
                if cause is None:
                    return True
                if not isinstance(cause, NoBrokersError):
                    self._fail_queued(float("inf"), cause)
                longest = producer.reconnect_backoff_max_ms
                pause_ms = backoff.delay(failures, producer.reconnect_backoff_ms, longest, random.random())
                failures = failures + 1
                retry_at = clock.now() + pause_ms / 1000
            is_closed = self._close_by is not None and clock.now() >= self._close_by
            limit = "before close() timed out" if is_closed else "within delivery_timeout_ms"
            error = DeadlineError("could not connect %s: %s" % (limit, cause or "no broker has answered"), cause)
            self._fail_queued(float("inf") if is_closed else clock.now(), error)
        return False

    def _fail_queued(self, deadline: float, cause: BaseException) -> None:
        while self._queue and self._queue[0].deadline <= deadline:
            (record,) = self._take(1)
            error = ProduceError(record.arguments[0], None, cause, was_sent=False)
            self._warnings.warn("", "%s", error)
            self._complete(record.future, None, error)
