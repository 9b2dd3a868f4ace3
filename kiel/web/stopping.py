"""Graceful shutdown: finishes accepted work, and leaves unprocessed records to other group members."""
from __future__ import annotations

import asyncio
import logging
import os
import signal
from typing import Any, List, Optional

from tornado import process
from tornado.httpserver import HTTPServer

from kiel import clock, settings
from kiel.clients.client import Client
from kiel.clients.consumer import BaseConsumer
from kiel.clients.group import GroupConsumer
from kiel.exc import ClosedError, ConfigurationError, KielError
from kiel.web.active_requests import ActiveRequests
from kiel.web.stream.topic_stream import TopicStream

log = logging.getLogger(__name__)

SIGNALS = signal.SIGTERM, signal.SIGINT

# Supervisors commonly kill a process 30 s after SIGTERM.
TIMEOUT_MS = 25000

# The fraction of the timeout available to HTTP requests; clients need the rest.
SHARE_OF_REQUESTS = 0.4

# How long to wait for delivered records to be acknowledged. A task may still be processing them, or may have finished
# and consume again much later. With a short timeout, the fraction leaves consumers time to commit.
RECORDS_SECONDS = 3.0
SHARE_OF_RECORDS = 0.8
LOOK_SECONDS = 0.02
# A longer wait for acknowledgements is logged.
MOMENT_SECONDS = 0.5

# Grace period for application tasks after one fails, and after consumers close. Some never finish.
PARTS_SECONDS = 1.0

# Poll interval for the parent process, which forwards no signal if it is killed.
PARENT_SECONDS = 1.0


async def run_until_stopped(server: Any, *parts: Any, timeout_ms: float = TIMEOUT_MS) -> None:
    """Wait for SIGTERM or SIGINT, then shut down gracefully: the server and streams, consumers, and producers last.

    Cancelling the wait closes nothing. A shutdown that has begun continues after cancellation.

    :param server: a Tornado HTTPServer; pass None or omit it if there is none
    :param parts: connected clients, TopicStreams, Futures and coroutines. A Future or coroutine that finishes starts
        the shutdown, and its error is raised afterwards
    :param timeout_ms: the time limit for the whole shutdown
    """
    if server is not None and not isinstance(server, HTTPServer):
        server, parts = None, (server, *parts)
    settings.number("timeout_ms", timeout_ms, 1)
    clients: List[Any] = [each for each in parts if isinstance(each, Client)]
    streams = [each for each in parts if isinstance(each, TopicStream)]
    awaited: List[asyncio.Future[Any]] = [
        asyncio.ensure_future(each) for each in parts if asyncio.isfuture(each) or asyncio.iscoroutine(each)
    ]
    if len(clients) + len(streams) + len(awaited) < len(parts):
        text = "run_until_stopped() accepts a server, kiel clients, TopicStreams and Futures; got %s"
        raise ConfigurationError(text % ", ".join(type(each).__name__ for each in parts))
    requests = ActiveRequests(server) if server is not None else None
    try:
        await _wait_and_end(server, requests, streams, clients, awaited, timeout_ms / 1000.0)
    except asyncio.CancelledError:
        # The caller has no reference to the tasks that were created here.
        for task in set(awaited).difference(parts):
            task.cancel()
        raise


async def _wait_and_end(
    server: Optional[HTTPServer], requests: Optional[ActiveRequests], streams: List[TopicStream], clients: List[Any],
    awaited: List[asyncio.Future[Any]], seconds: float,
) -> None:  # fmt: skip
    why = await _Signals().wait(awaited)
    first = [each for each in awaited if each.done()]
    log.info("%s; shutting down with %d requests in flight", why, len(requests or ()))
    # Python's own KeyboardInterrupt would have asyncio.run wait for clients that are being closed.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        # A shutdown that has begun continues after cancellation: producers still have records to flush.
        await asyncio.shield(_end(server, requests, streams, clients, awaited, seconds))
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    _raise_error(first, awaited)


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


async def _end(
    server: Optional[HTTPServer], requests: Optional[ActiveRequests], streams: List[TopicStream], clients: List[Any],
    parts: List[asyncio.Future[Any]], seconds: float,
) -> None:  # fmt: skip
    began, is_asked = clock.now(), not any(each.done() for each in parts)
    if server is not None:
        server.stop()
        # Close each keep-alive connection, such as a proxy's, after its next response.
        server.conn_params.no_keep_alive = True
    for stream in streams:
        await stream.close()
    if requests is not None:
        await requests.done(began + seconds * SHARE_OF_REQUESTS)
    if requests:
        log.warning("shutdown timed out waiting for %d requests; raise timeout_ms to wait longer", len(requests))
    consumers = [each for each in clients if isinstance(each, BaseConsumer)]
    # A task that has already finished will never acknowledge its records.
    ack_end = min(began + seconds * SHARE_OF_RECORDS, clock.now() + (RECORDS_SECONDS if is_asked else PARTS_SECONDS))
    await asyncio.gather(*[_close_consumer(each, parts, ack_end, began + seconds) for each in consumers])
    if consumers and parts:
        # A consuming task may still have something to produce, such as an aggregate.
        await asyncio.wait(parts, timeout=max(0.0, min(PARTS_SECONDS, began + seconds - clock.now())))
    await asyncio.gather(*[_close(each, began + seconds) for each in clients if each not in consumers])
    if requests is not None:
        await requests.close(began + seconds)
    log.info("shutdown finished after %.1f s", clock.now() - began)


async def _close_consumer(consumer: Any, parts: List[asyncio.Future[Any]], ack_end: float, end: float) -> None:
    # close() itself waits for process() handlers. Without a consumer group nothing is committed, and records may stay
    # unacknowledged forever, for example after a one-off lookup.
    if isinstance(consumer, GroupConsumer) and consumer._processing is None and consumer._is_on_loop():
        await _finish_records(consumer, parts, ack_end)
    await _close(consumer, end)


async def _finish_records(consumer: Any, parts: List[asyncio.Future[Any]], end: float) -> None:
    """Pause delivery and wait until delivered records are acknowledged, usually by the next consume()."""
    polls, log_at = 0, clock.now() + MOMENT_SECONDS
    # Poll twice: a call that found records before the first poll has delivered them by the second.
    while polls < 2 and clock.now() < end and not consumer.closing and not all(each.done() for each in parts):
        for topic, partitions in consumer.allocation.items():
            if len(consumer.paused(topic)) < len(partitions):
                consumer.pause(topic)
        polls = 0 if consumer._assignment.is_in_hand() else polls + 1
        if not polls and clock.now() > log_at:
            topics = ", ".join(each for each in consumer._assignment.in_hand if consumer._assignment.is_in_hand(each))
            text = "%s: waiting %.1f s more for unacknowledged records of %s; call acknowledge() after handling them"
            log.info(text, type(consumer).__name__, end - clock.now(), topics)
            log_at = float("inf")
        await asyncio.sleep(LOOK_SECONDS)


async def _close(client: Any, end: float) -> None:
    name = type(client).__name__
    try:
        await client.close(timeout_ms=max(0.0, end - clock.now()) * 1000)
        log.info("%s: closed", name)
    except KielError as error:
        log.warning("%s: closed with an error: %s", name, error)


class _Signals:
    """Waits for a signal or another reason to shut down."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        # Only forked workers watch their parent; other processes may outlive theirs.
        self._parent = os.getppid() if process.task_id() is not None else None
        self._stopped: asyncio.Future[str] = self._loop.create_future()
        for number in SIGNALS:
            self._loop.add_signal_handler(number, self._on_signal, number)

    def _on_signal(self, number: signal.Signals) -> None:
        if not self._stopped.done():
            self._stopped.set_result("received %s" % number.name)

    async def wait(self, awaited: List[asyncio.Future[Any]]) -> str:
        """Return the reason for the shutdown, and restore the default signal handlers."""
        try:
            return await self._wait(awaited)
        finally:
            for number in SIGNALS:
                self._loop.remove_signal_handler(number)

    async def _wait(self, awaited: List[asyncio.Future[Any]]) -> str:
        while not self._stopped.done():
            await asyncio.wait([self._stopped, *awaited], timeout=PARENT_SECONDS, return_when=asyncio.FIRST_COMPLETED)
            if any(each.done() for each in awaited):
                return "an application task finished"
            if self._parent is not None and os.getppid() != self._parent:
                return "the parent process exited"
        return self._stopped.result()
