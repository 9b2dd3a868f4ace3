"""Runs one process's Producer on a private event loop, and passes records to it from other threads.

The threads share no lock. A caller appends to the inbox, which is atomic, and the producer's thread takes all of the
inbox at once. Callers therefore do not contend, and a signal handler may raise, flush or close at any point.

A caller checks for ``close()`` after it has appended, and the thread checks before it empties the inbox. So either the
thread gets an item, or the caller notices that it may not.
"""

import asyncio
import codecs
import collections
import contextlib
import contextvars
import functools
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any

from tornado.ioloop import IOLoop

from kiel.blocking import green_threads, process_hooks
from kiel.blocking.log_queue import LogQueue
from kiel.blocking.record_future import RecordFuture
from kiel.blocking.threads import DaemonThread, Executor, Latch, Worker
from kiel.clients.client import Client
from kiel.clients.internal import internal_api
from kiel.clients.internal.broker_check import BrokerCheck, outage_reason
from kiel.clients.internal.first_connection import FirstConnection
from kiel.clients.producer import Producer
from kiel.exc import BufferFullError, ClosedError, DeadlineError, ProduceError, RecordsLostError, UsageError
from kiel.producing import origins
from kiel.runtime import clock, escaping, futures
lazy from kiel.producing.origins import Origin
lazy from kiel.producing.unseen_failures import Failure

log = escaping.logger(__package__)

# A DNS thread would import this codec, and a fork meanwhile would keep its import lock.
codecs.lookup("idna")

# (Future, bytes, deadline, the serialized record)
Record = tuple[RecordFuture, int, float, tuple[Any, ...]]

# The approximate memory of a pending record's Future; it counts towards buffer_bytes.
RECORD_BYTES = 1024

# How long each thread may take to end after the timeout of close()
OVERRUN_SECONDS = 2.0

# How long health() and metrics() wait for the thread
ANSWER_SECONDS = 5.0

# Records passed to the Producer per event-loop iteration
RECORDS_PER_ITERATION = 500

_BLOCKED = "the producer's thread did not respond; a partitioner or token provider may block it"


class ProducerThread:
    """Owns `producer`, which is not connected yet. The threads start with the first record.

    ``thread`` runs the event loop. The application's done-callbacks and logging handlers may wait for its locks, so
    they run in ``callbacks`` and ``logs``.
    """

    def __init__(self, producer: Producer) -> None:
        self.pid = os.getpid()
        self.producer = producer
        self.thread = DaemonThread("kiel-producer")
        self.callbacks = Worker("kiel-producer-callbacks")
        self.logs = LogQueue()
        self._executor = Executor(self.thread)
        # All threads use these.
        self._inbox: collections.deque[Record | Callable[[], object]] = collections.deque()
        self._space_waiters: collections.deque[Latch] = collections.deque()
        # Concurrent updates can be lost. Every step recomputes it, and a step follows each caller's update.
        self._free_bytes = producer.buffer_bytes
        self._is_woken = False
        self._close_by: float | None = None
        # The first to acquire it decides whether discarded threads end. Nobody waits for it.
        self._discard_decision = threading.Lock()
        # Callers can contend for it only after the thread has ended.
        self._reporting = threading.RLock()
        # Only callers write these.
        self._starting = threading.RLock()
        self._is_started = False
        self._is_discarded = False
        self._loop: asyncio.AbstractEventLoop | None = None
        # Only the producer's thread writes these.
        self._context: contextvars.Context | None = None
        self._backlog: collections.deque[Record | Latch] = collections.deque()  # records and flushes, in order
        self._pending: dict[RecordFuture, int] = {}  # {Future: bytes} of the unfinished records taken from the inbox
        self._pending_bytes = 0
        self._flushes: set[Latch] = set()
        self._lost = 0
        self._is_scheduled = False
        self._has_ended = False
        self._connection = FirstConnection(producer, producer.connect, self._after_attempt)
        self._broker_check = BrokerCheck()
        self._intake = internal_api.intake(producer)
        self._outcomes = internal_api.outcomes(producer)
        internal_api.disable_exit_flush(producer)

    # -- in the application's threads

    def start(self) -> None:
        """Start the threads unless they run already, or raise ClosedError."""
        if self._close_by is not None:
            raise ClosedError("this BlockingProducer is closed")
        if not self._is_started:
            with self._starting:
                if not self._is_started:
                    # The event loop and the threads would keep the caller's context variables alive.
                    contextvars.Context().run(self._start)

    def _start(self) -> None:
        """A later call completes one that has failed or was interrupted."""
        process_hooks.register(self)
        if self._loop is None:
            contextvars.Context().run(self._create_loop)
        assert self._loop is not None
        self.callbacks.start()
        self.logs.worker.start()
        self.thread.start(functools.partial(self._run, self._loop))
        self._is_started = True

    def _create_loop(self) -> None:
        # asyncio logs its selector, and a logging handler that produces would start this again.
        self.logs.capture()
        selector = green_threads.selector()
        selector.select = functools.partial(self._select, selector.select)  # type: ignore[method-assign]
        self._loop = asyncio.SelectorEventLoop(selector)

    def put(self, *fields: Any, may_wait: bool = True) -> None:
        """Like ``Intake.add(*fields)``, but wait for buffer space if `may_wait`."""
        producer = self.producer
        future, topic, partition, _, _, _, _, size, cost, _, _ = fields
        if size > producer.max_request_bytes or cost > producer.buffer_bytes:
            self.refuse([future], topic, partition, self._intake.too_large(size, cost), True)
            return
        cost += RECORD_BYTES
        deadline = clock.now() + producer.delivery_timeout_ms / 1000
        record = future, cost, deadline, fields
        try:
            if self._free_bytes <= 0 and may_wait:
                self._wait_for_space(future, deadline)
            self._free_bytes -= cost
            self._inbox.append(record)
            if not self._is_woken:
                self._is_woken = True
                self._wake()
        except BaseException:
            # The thread has to correct its count, and to pass this caller's turn on.
            self._wake()
            raise
        if self._close_by is not None:
            try:
                self._inbox.remove(record)
            except ValueError:  # the thread has it
                return
            raise _rejected(future, ClosedError("this BlockingProducer is closed"))

    def _wait_for_space(self, future: RecordFuture, deadline: float) -> None:
        if self.thread.is_current():
            raise _rejected(future, self.buffer_full_error())
        turn = Latch()
        try:
            self._space_waiters.append(turn)
            self._wake()
            if self._close_by is None and not turn.wait(deadline - clock.now()):
                raise _rejected(future, self.buffer_full_error())
        finally:
            if not turn.is_set:
                with contextlib.suppress(ValueError):
                    self._space_waiters.remove(turn)
        if self._close_by is not None:
            raise _rejected(future, ClosedError("this BlockingProducer is closed"))

    @property
    def is_buffer_full(self) -> bool:
        return self._free_bytes <= 0

    def buffer_full_error(self) -> BufferFullError:
        """Count a record that the buffer cannot take, and return the error to raise."""
        error = BufferFullError(self.producer.buffer_bytes, self._unsent_count())
        self._post(functools.partial(self._outcomes.count_refused, 1, BufferFullError(0, 0)))
        return error

    def refuse(
        self, waiters: list[RecordFuture], topic: str, partition: Any, cause: Exception, is_at_fault: bool
    ) -> None:
        """Like ``Outcomes.refuse``. The Future fails immediately, and the thread logs and counts it."""
        for future in waiters:
            future.set_exception(ProduceError(topic, partition, cause, was_sent=False))
        self._post(functools.partial(self._outcomes.refuse, waiters, topic, partition, cause, is_at_fault))

    def _unsent_count(self) -> int:
        return len(self._pending) + sum(type(each) is tuple for each in self._inbox.copy())

    def _post(self, call: Callable[[], object]) -> None:
        self._inbox.append(call)
        self._wake()

    def _wake(self) -> None:
        # Without a context, the thread's first step is still to come.
        if self._loop is not None and self._context is not None:
            with contextlib.suppress(RuntimeError):  # it is closed
                self._loop.call_soon_threadsafe(self._step, context=self._context)

    def threads(self) -> Iterator[DaemonThread]:
        """Yield all threads in the order in which to pause them."""
        # The first two may be waiting for the third, which starts the others.
        yield from (self.callbacks.thread, self.logs.worker.thread, self.thread)
        for worker in self._executor.workers:
            yield worker.thread

    def is_own_thread(self) -> bool:
        return self.thread.is_current() or self.callbacks.thread.is_current()

    def refuse_own_thread(self, call: str) -> None:
        if self.is_own_thread():
            raise UsageError("%s could deadlock in a done-callback or partitioner; do it in another thread" % call)

    def flush(self, timeout_ms: float | None) -> None:
        self.refuse_own_thread("flush()")
        earlier_report = self._outcomes.unseen.last_report
        if self._is_started and not self.close_if_patched():
            flushed = Latch()
            self._post(functools.partial(self._queue_flush, flushed))
            wait = flushed.wait if self._close_by is None else self.callbacks.thread.join
            if not wait(None if timeout_ms is None else timeout_ms / 1000):
                assert timeout_ms is not None
                raise self._timeout_error(self._unsent_count(), timeout_ms, "")
        self._raise_unseen(earlier_report, is_flush=True)

    def _raise_unseen(self, earlier_report: object, is_flush: bool) -> None:
        """Raise RecordsLostError for unseen failures."""
        if not self._outcomes.unseen.has_failed:
            return
        reports = self._ask(functools.partial(self._report, origins.current(), earlier_report, is_flush))
        if reports is None:
            raise DeadlineError(_BLOCKED)
        for error, failure in reports:
            failure.mark_seen()
            raise error

    def _report(self, origin: Origin, earlier_report: object, is_flush: bool) -> list[tuple[RecordsLostError, Failure]]:
        """Return the report, if any. It stays unseen if the caller has stopped waiting for it."""
        with self._reporting:
            report = self._outcomes.unseen.report(origin, earlier_report, is_flush)
            if report is None:
                return []
            report[1].count()
            return [report]

    def inherit_failures(self, stopped: ProducerThread) -> None:
        """Leave the unseen failures of the threads that these replace to the next flush."""
        try:
            stopped._raise_unseen(stopped._outcomes.unseen.last_report, is_flush=True)
        except RecordsLostError as error:
            self._outcomes.unseen.new_failure(error.cause, error.count, origins.current()).count()

    def begin_closing(self, timeout_ms: float) -> None:
        if self._close_by is None:
            self._close_by = clock.now() + timeout_ms / 1000
        self._wake()

    def close_when_idle(self) -> None:
        """End the threads after the last record. It takes no lock, so the garbage collector may call it."""
        self._is_discarded = True
        self._wake()

    def reclaim(self) -> bool:
        """Undo ``close_when_idle``. Return False if that is too late, in which case every record has finished."""
        if self._is_discarded and self._discard_decision.acquire(blocking=False):
            self._is_discarded = False
        return not self._is_discarded

    def _close_unless_reclaimed(self) -> None:
        if self._discard_decision.acquire(blocking=False):
            self.begin_closing(self.producer.request_timeout_ms)

    def close(self, timeout_ms: float) -> None:
        """Stop, and raise RecordsLostError for unseen failures."""
        unseen = self._outcomes.unseen
        earlier_report = unseen.last_report
        try:
            self.stop(timeout_ms)
            self._raise_unseen(earlier_report, is_flush=False)
        except DeadlineError:
            if self._has_ended:
                # This error stands for all failures, so another close() raises none.
                with contextlib.suppress(RecordsLostError):
                    self._raise_unseen(earlier_report, is_flush=False)
            raise
        finally:
            if self._has_ended:
                unseen.stop()

    def stop(self, timeout_ms: float) -> None:
        """Flush, and wait until the threads have ended."""
        self.begin_closing(timeout_ms)
        lost = self.join(timeout_ms / 1000)
        if lost or not self.has_stopped(0):
            raise self._timeout_error(lost, timeout_ms, " and may be lost")

    def has_stopped(self, seconds: float) -> bool:
        """Return whether every record and done-callback of a closing producer has finished within `seconds`."""
        return not self._is_started or self.callbacks.thread.join(seconds)

    def describe_unsent(self) -> str:
        count = self._unsent_count()
        return "%d unacknowledged records" % count if count else "its done-callbacks or last requests"

    def abandon_records(self) -> None:
        """Make a closing producer fail its remaining records now."""
        if self._unsent_count():
            self._close_by = clock.now()
            # The step that takes this call may have read the earlier deadline.
            self._post(lambda: self._io_loop.add_callback(self._fail_unsent))

    def join(self, seconds: float) -> int:
        """Wait for the threads of a closing producer, and return the number of records that closing has failed."""
        if not self._is_started:
            return 0
        has_ended = self.has_stopped(seconds + OVERRUN_SECONDS)
        if has_ended:
            self.thread.join(OVERRUN_SECONDS)
            for worker in [self.logs.worker, *self._executor.idle]:
                if not worker.thread.is_current():
                    worker.thread.join(OVERRUN_SECONDS)
        lost = self._lost + (0 if has_ended else self._unsent_count())
        self._lost = 0
        return lost

    def close_if_patched(self) -> bool:
        """Flush and stop if monkey-patching has made these threads unusable for the caller. Return whether it has."""
        if not self.thread.predates_patching or self.is_own_thread():
            return False
        try:
            self.stop(self.producer.delivery_timeout_ms)
        except DeadlineError as error:
            log.warning("stopping the producer's threads, which predate monkey-patching: %s", error)
        return True

    def _timeout_error(self, count: int, timeout_ms: float, outcome: str) -> DeadlineError:
        if count:
            return DeadlineError("%d records were not acknowledged within %d ms%s" % (count, timeout_ms, outcome))
        return DeadlineError("the done-callbacks of earlier records did not finish within %d ms" % timeout_ms)

    def metrics(self) -> dict[str, Any]:
        found = self._ask(lambda: dict(self.producer.metrics(), **self._usage()))
        if found is None:
            raise DeadlineError(_BLOCKED)
        return found

    def health(self) -> dict[str, Any]:
        with contextlib.suppress(ClosedError):
            self.start()
        answer = self._ask(lambda: (*self._check_connection(), self.producer.health()))
        state, error, problems = answer or ("blocked", None, {})
        return dict(
            self._usage(),
            state=state,
            error=error,
            is_buffer_full=self.is_buffer_full,
            due_callbacks=len(self.callbacks.calls),
            **problems,
        )

    def _usage(self) -> dict[str, int]:
        return {"unsent_records": self._unsent_count(), "buffered_bytes": self._pending_bytes}

    def _ask[T](self, question: Callable[[], T]) -> T | None:
        """Return the result of calling `question` in the producer's thread, or None if that is blocked."""
        if not self._is_started or self._has_ended or self.thread.is_current():
            return question()
        answers: list[T] = []
        answered = Latch()

        def answer() -> None:
            answers.append(question())
            answered.set()

        self._post(answer)
        if self._has_ended:
            return question()
        return answers[0] if answered.wait(ANSWER_SECONDS) else None

    # -- in the producer's thread

    def _select[T](self, select: Callable[[float | None], T], timeout: float | None = None) -> T:
        self.thread.busy.release()
        try:
            return select(timeout)
        finally:
            green_threads.suspend_if_forked(self.pid)
            self.thread.busy.acquire()

    def _run(self, loop: asyncio.AbstractEventLoop) -> None:
        self.logs.capture()
        with green_threads.own_asyncio_state():
            loop.call_soon(self._set_up, loop)
            try:
                self._run_until_stopped(loop)
            finally:
                self._end()

    def _set_up(self, loop: asyncio.AbstractEventLoop) -> None:
        self._io_loop = IOLoop.current()
        # Records can fail before the producer has connected, even after the event loop has stopped.
        self.producer.loop = self._io_loop
        loop.set_default_executor(self._executor)
        self._io_loop.set_default_executor(self._executor)
        self._alarm = clock.Alarm(self._io_loop, self._step)
        self._context = contextvars.copy_context()
        self._step()

    def _run_until_stopped(self, loop: asyncio.AbstractEventLoop) -> None:
        while True:
            try:
                return loop.run_forever()
            except (KeyboardInterrupt, SystemExit) as error:
                if not green_threads.forward_to_main(error):
                    log.exception("a callback stopped the producer's thread; this BlockingProducer is now closed")
                    self.begin_closing(0)
                self._wake()

    def _end(self) -> None:
        """Leave nobody waiting, even if the Producer could not close."""
        self.begin_closing(0)
        self._has_ended = True
        accepted = len(self._pending)
        self._empty_inbox()
        # Once the Producer is closing, the inbox has only records that came after close().
        self._lost += accepted if self.producer.closing else len(self._pending)
        self._fail_pending()
        self._wake_space_waiters()
        for flushed in list(self._flushes):
            self._end_flush(flushed)
        self.callbacks.submit(None)
        self.logs.worker.submit(None)
        process_hooks.unregister(self)
        self._io_loop.close()

    def _fail_pending(self) -> None:
        cause = ClosedError("this BlockingProducer is closed")
        for future in list(self._pending):
            self._outcomes.reject([future], future.topic, None, cause, False)

    def _schedule(self) -> None:
        if not (self._is_scheduled or self._has_ended):
            self._io_loop.add_callback(self._step)
            self._is_scheduled = True

    def _step(self) -> None:
        self._is_scheduled = False
        self._is_woken = False
        close_by = self._close_by
        is_discarded = self._is_discarded
        self._empty_inbox()
        if is_discarded and close_by is None and not self._pending:
            # The exit hook waits only for open producers, so the done-callbacks must run first.
            self.callbacks.submit(self._close_unless_reclaimed)
        self._wake_space_waiters()
        if self.producer.closing:
            self._fail_backlog(float("inf"), ClosedError("this BlockingProducer is closed"))
            return
        if self._connection.is_connected:
            self._pass_on()
        else:
            self._wait_for_connection(float("inf") if close_by is None else close_by)
        if close_by is not None and not self._backlog:
            self._close_producer(max(0, close_by - clock.now()))

    def _close_producer(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        # Its DeadlineError is also the cause of the records' failures, which close() reports.
        # Producer.close() would report the unseen failures here, before the done-callbacks have run.
        closing = Client.close(self.producer, seconds * 1000)
        futures.keep_quiet(closing).add_done_callback(lambda _: loop.stop())
        # It would wait forever for a coroutine that KeyboardInterrupt or SystemExit has cut short.
        loop.call_later(seconds + OVERRUN_SECONDS * 0.75, loop.stop)

    def _fail_unsent(self) -> None:
        self._step()
        if self.producer.closing:
            internal_api.fail_unsent(self.producer, DeadlineError("the process is exiting"))

    def _empty_inbox(self) -> None:
        while True:
            try:
                item = self._inbox.popleft()
            except IndexError:
                break
            if isinstance(item, tuple):
                self._pending[item[0]] = item[1]
                self._pending_bytes += item[1]
                self._backlog.append(item)
            else:
                item()
        self._free_bytes = self.producer.buffer_bytes - self._pending_bytes

    def _wake_space_waiters(self) -> None:
        """Wake only the oldest, because it may fill the buffer again. Its record causes the next step."""
        with contextlib.suppress(IndexError):
            while self._close_by is not None:
                self._space_waiters.popleft().set()
            if self._space_waiters and self._free_bytes > 0:
                self._space_waiters.popleft().set()

    def _pass_on(self) -> None:
        backlog = self._backlog
        for _ in range(min(len(backlog), RECORDS_PER_ITERATION)):
            item = backlog.popleft()
            if isinstance(item, tuple):
                self._intake.add(*item[3] + (item[2],))
            else:
                flushing = futures.keep_quiet(internal_api.flush(self.producer, None))
                flushing.add_done_callback(functools.partial(self._end_flush, item))
        if backlog:
            self._schedule()

    def release(self, future: RecordFuture, error: BaseException | None = None) -> None:
        """Free the buffer space of a record that has finished."""
        size = self._pending.pop(future, 0)
        if size:
            self._pending_bytes -= size
            self._free_bytes += size
            if self._space_waiters or (self._is_discarded and not self._pending):
                self._schedule()
            if (
                error is not None
                and self._close_by is not None
                and isinstance(getattr(error, "cause", None), DeadlineError)
            ):
                self._lost += 1

    def _queue_flush(self, flushed: Latch) -> None:
        self._flushes.add(flushed)
        self._backlog.append(flushed)

    def _end_flush(self, flushed: Latch, _: object = None) -> None:
        self._flushes.discard(flushed)
        self.callbacks.submit(flushed.set)

    def _wait_for_connection(self, close_by: float) -> None:
        """Keep connecting while records wait, and fail each at its deadline."""
        now = clock.now()
        cause = self._connection.error
        limit = "before close() timed out" if now >= close_by else "within delivery_timeout_ms"
        error = DeadlineError("could not connect %s: %s" % (limit, cause or "no broker has answered"), cause)
        self._fail_backlog(float("inf") if now >= close_by else now, error)
        if self._backlog:
            oldest = self._backlog[0]
            assert isinstance(oldest, tuple)
            self._connection.try_if_due()
            self._alarm.set(min(oldest[2], close_by, self._connection.retry_at, now + 3600))

    def _after_attempt(self, final_error: BaseException | None) -> None:
        if final_error is not None:
            self._fail_backlog(float("inf"), final_error)
        self._step()

    def _fail_backlog(self, due_by: float, cause: BaseException) -> None:
        """Fail the records with a deadline up to `due_by`, and end the flushes that waited only for those."""
        while self._backlog:
            item = self._backlog[0]
            if isinstance(item, tuple) and item[2] > due_by:
                break
            self._backlog.popleft()
            if isinstance(item, tuple):
                future, topic, partition = item[3][:3]
                self._outcomes.refuse([future], topic, partition, cause, False)
            elif not self.producer.closing:
                self._end_flush(item)

    def _check_connection(self) -> tuple[str, str | None]:
        """Return the state and its cause. Like a record, this starts the first connection."""
        connection = self._connection
        if self._close_by is not None:
            return "closed", None
        if not connection.is_connected:
            connection.try_if_due()
            return ("connecting", None) if connection.error is None else ("disconnected", str(connection.error))
        if self._broker_check.is_reachable(self.producer):
            return "connected", None
        return "disconnected", outage_reason(self.producer)


def _rejected(future: RecordFuture, error: Exception) -> Exception:
    """Return `error` after failing a Future that the caller will not get, which ends the record's span."""
    future.set_exception(error)
    return error
