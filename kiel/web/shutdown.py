"""Graceful shutdown: finishes accepted work, and leaves unprocessed records to other group members."""

from __future__ import annotations

import asyncio
import os
import signal
from typing import Any, Awaitable, Dict, List, Optional, Set, Union

from tornado import process
from tornado.httpserver import HTTPServer

from kiel import clock, escaping, futures, settings, signals
from kiel.clients import internal_api
from kiel.clients.client import Client
from kiel.clients.consumer import BaseConsumer
from kiel.clients.group import GroupConsumer
from kiel.clients.producer import Producer
from kiel.clients.share import ShareConsumer
from kiel.clients.table import Table
from kiel.exc import ClosedError, ConfigurationError, KielError
from kiel.loop_affinity import original_parent_id
from kiel.web.active_requests import ActiveRequests
from kiel.web.client_list_validation import ClientLike, ClientOrStream
from kiel.web.stream.topic_stream import TopicStream

log = escaping.logger(__name__)

# Supervisors commonly kill a process 30 s after SIGTERM.
TIMEOUT_MS = 25000

# The fraction of the timeout available to HTTP requests; clients need the rest.
REQUESTS_FRACTION = 0.4

# The last part of the timeout is reserved for producers: consumed records can be redelivered, unsent ones cannot.
PRODUCERS_FRACTION = 0.2

# How long a client may take to report that its own timeout has expired.
OVERRUN_SECONDS = 1.0

# How long to wait for delivered records to be acknowledged. A task may still be processing them, or may have finished
# and consume again much later. With a short timeout, the fraction leaves consumers time to commit.
ACKNOWLEDGE_WAIT_SECONDS = 3.0
ACKNOWLEDGE_FRACTION = 0.8
POLL_SECONDS = 0.02
# A longer wait for acknowledgements is logged.
LOG_AFTER_SECONDS = 0.5

# Grace period for application tasks after one fails, and after consumers close. Some never finish.
TASK_GRACE_SECONDS = 1.0

# Poll interval for the parent process, which forwards no signal if it is killed.
PARENT_POLL_SECONDS = 1.0


class RecordsLostError(KielError):
    """Kafka did not acknowledge all accepted records during shutdown. ``count`` is the number that may be lost."""

    def __init__(self, count: int) -> None:
        text = "%d records were not acknowledged during shutdown and may be lost; see the log for the cause"
        super().__init__(text % count)
        self.count = count


# The shutdowns in progress. Like signals, they concern the whole process.
_shutdowns: Set[_Shutdown] = set()


def is_shutting_down() -> bool:
    """Whether run_until_stopped() is shutting the application down."""
    return bool(_shutdowns)


async def run_until_stopped(
    server: Union[HTTPServer, ClientLike, Awaitable[object], None],
    *parts: Union[ClientLike, Awaitable[object]],
    timeout_ms: float = TIMEOUT_MS,
    delay_ms: float = 0,
) -> None:
    """Wait for SIGTERM or SIGINT, then shut down gracefully: the server and streams, consumers, and producers last.

    Cancelling the wait closes nothing. A shutdown that has begun continues after cancellation.

    :param server: a Tornado HTTPServer; pass None or omit it if there is none
    :param parts: connected clients, Tables, TopicStreams, Futures and coroutines. A Future or coroutine that finishes
        starts the shutdown, and its error is raised afterwards
    :param timeout_ms: the time limit for the whole shutdown, including `delay_ms`
    :param delay_ms: how long to keep serving while readiness fails, so that load balancers can remove this process
    :raises kiel.web.RecordsLostError: a producer's records failed during the shutdown. Uncaught, it ends the process
        with a non-zero exit status
    """
    if server is not None and not isinstance(server, HTTPServer):
        parts = (server, *parts)
        server = None
    settings.number("timeout_ms", timeout_ms, 1)
    if settings.number("delay_ms", delay_ms) >= timeout_ms:
        raise ConfigurationError("delay_ms must be less than timeout_ms (%d), which includes it" % timeout_ms)
    clients: List[Union[Client, Table[Any, Any]]] = [each for each in parts if isinstance(each, (Client, Table))]
    streams = [each for each in parts if isinstance(each, TopicStream)]
    awaited: List[asyncio.Future[Any]] = [
        asyncio.ensure_future(each) for each in parts if asyncio.isfuture(each) or asyncio.iscoroutine(each)
    ]
    if len(clients) + len(streams) + len(awaited) < len(parts):
        text = "run_until_stopped() accepts a server, kiel clients, TopicStreams and Futures; got %s"
        raise ConfigurationError(text % ", ".join(type(each).__name__ for each in parts))
    shutdown = _Shutdown(server, streams, clients, awaited, delay_ms / 1000.0, timeout_ms / 1000.0)
    try:
        await _wait_and_shut_down(shutdown, awaited)
    except asyncio.CancelledError:
        # The caller has no reference to the tasks that were created here.
        for task in set(awaited).difference(filter(asyncio.isfuture, parts)):
            task.cancel()
        raise


async def _wait_and_shut_down(shutdown: _Shutdown, awaited: List[asyncio.Future[Any]]) -> None:
    reason = await _Signals().wait(awaited)
    first = [each for each in awaited if each.done()]
    # Python's own KeyboardInterrupt would have asyncio.run wait for clients that are being closed.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    log.info("%s; shutting down with %d requests in flight", reason, len(shutdown.requests or ()))
    try:
        # A shutdown that has begun continues after cancellation: producers still have records to flush.
        errors = await futures.shielded(asyncio.ensure_future(shutdown.run()))
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    _raise_error(first, awaited)
    if errors:
        raise errors[0]


def _raise_error(first: List[asyncio.Future[Any]], awaited: List[asyncio.Future[Any]]) -> None:
    """Raise the error of a failed task. `first` lists the tasks that finished before the shutdown."""
    ended = [*first, *[each for each in awaited if each.done() and each not in first]]
    failed = [each for each in ended if not each.cancelled() and each.exception() is not None]
    # ClosedError and cancellation usually result from another failure, whose error is more useful.
    own = [each for each in failed if not isinstance(each.exception(), ClosedError)]
    for each in own[1:]:
        log.error("another task passed to run_until_stopped() also failed", exc_info=each.exception())
    for each in own[:1] or first:
        each.result()


class _Shutdown:
    """The steps of a shutdown. Each has a deadline, and neither its failure nor its overrun prevents the next."""

    def __init__(
        self,
        server: Optional[HTTPServer],
        streams: List[TopicStream],
        clients: List[Union[Client, Table[Any, Any]]],
        tasks: List[asyncio.Future[Any]],
        delay: float,
        timeout: float,
    ) -> None:
        self._server = server
        self._streams = streams
        self._tasks = tasks
        self._consumers = [each for each in clients if isinstance(each, (BaseConsumer, ShareConsumer))]
        self._others = [each for each in clients if each not in self._consumers]
        self._producers = [each for each in clients if isinstance(each, Producer)]
        self._delay = delay
        self._timeout = timeout
        self._closing: Dict[asyncio.Future[None], ClientOrStream] = {}  # {task: what it closes}
        self._errors: List[Exception] = []
        self._has_finished_task = False  # when the shutdown began
        self.requests = ActiveRequests(server) if server is not None else None

    async def run(self) -> List[Exception]:
        """Shut down, and return the errors that must fail the process."""
        # An aborted transaction loses nothing: its commit was never confirmed to the application.
        producers = [each for each in self._producers if each.transactional_id is None]
        began = clock.now()
        failed_before = sum(internal_api.failed_records(each) for each in producers)
        self._has_finished_task = any(each.done() for each in self._tasks)
        _shutdowns.add(self)
        try:
            await self._run_steps(began + self._timeout, self._timeout - self._delay)
        finally:
            _shutdowns.remove(self)
        lost = sum(internal_api.failed_records(each) + each.unsent_count for each in producers) - failed_before
        if lost:
            self._errors.insert(0, RecordsLostError(lost))
            log.error("%s", self._errors[0])
        log.info("shutdown finished after %.1f s", clock.now() - began)
        return self._errors

    async def _run_steps(self, end: float, seconds: float) -> None:
        if self._server is not None:
            # Close each keep-alive connection, such as a proxy's, after its next response.
            self._server.conn_params.no_keep_alive = True
        if self._delay:
            log.info("failing readiness, and serving requests for %.1f s more", self._delay)
            await asyncio.sleep(self._delay)
        await self._stop_serving(end - seconds * (1 - REQUESTS_FRACTION))
        await self._close_consumers(end - seconds * PRODUCERS_FRACTION if self._producers else end)
        for each in self._others:
            self._start_closing(each, each.close(timeout_ms=_seconds_until(end) * 1000))
        await _wait(list(self._closing), end + OVERRUN_SECONDS)
        for task, client in self._closing.items():
            if not task.done():
                log.warning("%s: did not close within timeout_ms", type(client).__name__)
        if self.requests is not None:
            await self.requests.close(end)

    async def _stop_serving(self, end: float) -> None:
        if self._server is not None:
            self._server.stop()
        await _wait([self._start_closing(each, each.close()) for each in self._streams], end)
        if self.requests is not None:
            await self.requests.done(end)
        if self.requests:
            text = "shutdown timed out waiting for %d requests; raise timeout_ms to wait longer"
            log.warning(text, len(self.requests))

    async def _close_consumers(self, end: float) -> None:
        await _wait([self._start_closing(each, self._close_consumer(each, end)) for each in self._consumers], end)
        if self._consumers:
            # A consuming task may still have something to produce, such as an aggregate.
            await _wait(self._tasks, min(end, clock.now() + TASK_GRACE_SECONDS))

    async def _close_consumer(self, consumer: Union[BaseConsumer, ShareConsumer], end: float) -> None:
        # close() itself waits for process() handlers. Without a consumer group nothing is committed, and records may
        # stay unacknowledged forever, for example after a one-off lookup.
        if (
            isinstance(consumer, (GroupConsumer, ShareConsumer))
            and not internal_api.is_processing(consumer)
            and internal_api.is_on_loop(consumer)
        ):
            # A task that has already finished will never acknowledge its records.
            seconds = TASK_GRACE_SECONDS if self._has_finished_task else ACKNOWLEDGE_WAIT_SECONDS
            ack_end = clock.now() + min(seconds, _seconds_until(end) * ACKNOWLEDGE_FRACTION)
            await _finish_records(consumer, self._tasks, ack_end)
        await consumer.close(timeout_ms=_seconds_until(end) * 1000)

    def _start_closing(self, client: ClientOrStream, closing: Awaitable[None]) -> asyncio.Future[None]:
        task = asyncio.ensure_future(self._report(client, closing))
        self._closing[task] = client
        return task

    async def _report(self, client: ClientOrStream, closing: Awaitable[None]) -> None:
        name = type(client).__name__
        try:
            await closing
            log.info("%s: closed", name)
        except Exception as error:  # a subclass's wind_down() may raise anything
            log.warning("%s: closed with an error: %s", name, error)
            # After a consumer's failed commit, records are only redelivered.
            if isinstance(client, Producer) or not isinstance(error, KielError):
                self._errors.append(error)


def _seconds_until(end: float) -> float:
    return max(0.0, end - clock.now())


async def _wait(tasks: List[asyncio.Future[Any]], end: float) -> None:
    if tasks:
        await asyncio.wait(tasks, timeout=_seconds_until(end))


def _pause_delivery(consumer: Union[BaseConsumer, ShareConsumer]) -> List[str]:
    """Return the topics that have unacknowledged records."""
    if isinstance(consumer, ShareConsumer):
        delivery = internal_api.share_delivery(consumer)
        delivery.is_paused = True
        return sorted({each.acquisition.tp.topic for each in delivery.batch})
    assignment = internal_api.assignment(consumer)
    for topic, partitions in assignment.partitions().items():
        if not set(partitions).issubset(consumer.paused(topic)):
            consumer.pause(topic)
    return [each for each in assignment.unacked if assignment.has_unacked(each)]


async def _finish_records(
    consumer: Union[BaseConsumer, ShareConsumer], parts: List[asyncio.Future[Any]], end: float
) -> None:
    """Pause delivery and wait until delivered records are acknowledged, usually by the next consume()."""
    polls = 0
    log_at = clock.now() + LOG_AFTER_SECONDS
    # Poll twice: a call that found records before the first poll has delivered them by the second.
    while polls < 2 and clock.now() < end and not consumer.closing and not all(each.done() for each in parts):
        topics = ", ".join(_pause_delivery(consumer))
        polls = 0 if topics else polls + 1
        if topics and clock.now() > log_at:
            text = "%s: waiting %.1f s more for unacknowledged records of %s; call acknowledge() after handling them"
            log.info(text, type(consumer).__name__, end - clock.now(), topics)
            log_at = float("inf")
        await asyncio.sleep(POLL_SECONDS)


class _Signals:
    """Waits for a signal or another reason to shut down."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        # Only forked workers watch their parent; other processes may outlive theirs.
        self._parent = original_parent_id() if process.task_id() is not None else None
        self._stopped: asyncio.Future[str] = self._loop.create_future()
        for number in signals.STOP_SIGNALS:
            signals.add_handler(self._loop, number, self._on_signal)

    def _on_signal(self, number: signal.Signals) -> None:
        if not self._stopped.done():
            self._stopped.set_result("received %s" % number.name)

    async def wait(self, awaited: List[asyncio.Future[Any]]) -> str:
        """Return the reason for the shutdown, and restore the default signal handlers."""
        try:
            return await self._wait(awaited)
        finally:
            for number in signals.STOP_SIGNALS:
                signals.remove_handler(self._loop, number)

    async def _wait(self, awaited: List[asyncio.Future[Any]]) -> str:
        while not self._stopped.done():
            await asyncio.wait(
                [self._stopped, *awaited], timeout=PARENT_POLL_SECONDS, return_when=asyncio.FIRST_COMPLETED
            )
            if any(each.done() for each in awaited):
                return "an application task finished"
            if self._parent is not None and os.getppid() != self._parent:
                return "the parent process exited"
        return self._stopped.result()
