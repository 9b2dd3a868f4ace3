"""Tracks the in-flight requests and the results of one ``Client.send`` call."""

import functools
from collections.abc import Callable
from typing import Any

from tornado import gen
from tornado.concurrent import Future, future_set_exception_unless_cancelled

from kiel.cluster import offset_fetch_guard
from kiel.exc import BrokerConnectionError, ClosedError, KielError, ProtocolError, UsageError
from kiel.metrics.latency_histograms import REQUEST
from kiel.runtime import awaitable_results, callback_errors, clock, futures
lazy from kiel.clients.client import Client
lazy from kiel.connection.connection import Connection
lazy from kiel.metrics.latency_histograms import LatencyHistograms
lazy from kiel.protocol.schema import Request, Response
lazy from kiel.runtime.background_tasks import BackgroundTasks

# Waiting for a coroutine handler ends with the handler or with the client; this only paces the timer.
HANDLER_CHECK_SECONDS = 60


class _HandlerNames(dict[Any, str]):
    """{api: the name of the method that handles its responses}. It saves an awaited produce() 1.4% in instructions."""

    def __missing__(self, api: str) -> str:
        self[api] = name = "handle_%s_response" % api
        return name


HANDLER_NAMES = _HandlerNames()


class _SingleResult(dict[int, Any]):
    """The results of a call with one request, under any broker id."""

    def __missing__(self, broker_id: object) -> Any:
        (result,) = self.values()
        return result


class Dispatch:
    """One call. ``ended`` is the Future of its results, and ``waits_for`` counts the outstanding ones."""

    __slots__ = ("ended", "client", "tasks", "durations", "results", "waits_for", "error", "lane")

    def __init__(
        self,
        client: Client,
        tasks: BackgroundTasks,
        durations: LatencyHistograms,
        requests: dict[int, Request],
        lane: str | None,
    ) -> None:
        try:
            self.ended: Future[dict[int, Any]] = Future()
        except RuntimeError:
            # Checking first would create a second Future for every request.
            futures.require_event_loop()
            raise
        self.client = client
        self.tasks = tasks
        self.durations = durations
        self.results: dict[int, Any] = {}
        self.waits_for = len(requests)
        self.error: BaseException | None = None
        self.lane = lane

    def end(self) -> None:
        """Complete the call once all results have arrived, and refresh the metadata if needed."""
        client = self.client
        if self.error is not None:
            future_set_exception_unless_cancelled(self.ended, self.error)
        elif client.heal_cluster:
            client.heal_cluster = False
            refresh = client.cluster.heal()
            if self.lane is None:
                refresh.add_done_callback(lambda _: futures.resolve(self.ended, self.results))
            else:
                futures.resolve(self.ended, self.results)
        else:
            futures.resolve(self.ended, self.results)


class PendingResponse:
    """Replaces a response's Future and calls the handler immediately, which saves an event-loop iteration.

    It also records the request latency.
    """

    __slots__ = ("broker_id", "request", "_dispatch", "_handler", "_is_done", "_started_at")

    def __init__(
        self, dispatch: Dispatch, broker_id: int, request: Request, handler: Callable[[Response], Any]
    ) -> None:
        self._dispatch = dispatch
        self.broker_id = broker_id
        self.request = request
        self._is_done = False
        self._started_at = clock.now()
        self._handler = handler

    def send_when_open(self, timeout_ms: float | None, opening: Future[Connection]) -> None:
        """Send the request on the connection that the completed Future `opening` holds."""
        error = opening.exception()
        if error is not None:
            self.set_exception(error)
        else:
            self.send_on(opening.result(), timeout_ms)

    def send_on(self, connection: Connection, timeout_ms: float | None) -> None:
        if self.request.api == offset_fetch_guard.API and offset_fetch_guard.applies(connection, self.request):
            sending = offset_fetch_guard.send(self._dispatch.client.cluster, connection, self.request, timeout_ms)
            sending.add_done_callback(self._set_outcome)
        else:
            connection.send(self.request, timeout_ms, self)

    def _set_outcome(self, sending: Future[Response]) -> None:
        error = sending.exception()
        if error is not None:
            self.set_exception(error)
        else:
            self.set_result(sending.result())

    def ignore_broker_id(self) -> None:
        """Let any broker id select the result. The caller's ``coordinator_id`` may change while it waits."""
        if len(self._dispatch.results) == 1:
            self._dispatch.results = _SingleResult(self._dispatch.results)

    def fail_call(self, error: KielError) -> None:
        """Make ``send()`` raise `error` instead of returning it as a result."""
        self._dispatch.error = error
        self._end(error)

    def done(self) -> bool:
        return self._is_done

    def set_result(self, response: Response | None) -> None:
        self._record_latency(None)
        cluster = self._dispatch.client.cluster
        if cluster.disconnects.streaks:
            cluster.disconnects.succeeded(str(self.request.api), self.broker_id)
        result = None
        if response is not None:
            response.broker_id = self.broker_id
            try:
                result = callback_errors.call(HANDLER_NAMES[response.api], self._handler, response)
            except Exception as error:  # application handlers may raise anything
                self._dispatch.error = error
        if result is not None and awaitable_results.is_awaitable(result):
            self._is_done = True
            self._dispatch.tasks.spawn(self._await_handler(awaitable_results.as_future(result)))
        else:
            self._end(result)

    @gen.coroutine
    def _await_handler(self, handling: Future[Any]) -> Any:
        """End with the result of an asynchronous handler. One that hangs does not block close()."""
        client = self._dispatch.client
        name = HANDLER_NAMES[self.request.api]
        result = None
        while not (handling.done() or client.cluster.stopped):
            pause = self._dispatch.tasks.sleep_unless_closed(HANDLER_CHECK_SECONDS)
            handling.add_done_callback(functools.partial(futures.resolve, pause))
            yield pause
        if not handling.done():
            handling.cancel()
            result = ClosedError("this %s was closed before %s finished" % (type(client).__name__, name))
        elif futures.is_cancelled(handling):
            self._dispatch.error = UsageError("%s was cancelled before it finished" % name)
        elif handling.exception() is not None:
            self._dispatch.error = handling.exception()
        else:
            result = handling.result()
        self._end(result)

    def set_exception(self, error: BaseException) -> None:
        self._record_latency(error)
        self._dispatch.client.cluster.disconnects.failed(str(self.request.api), self.broker_id, error, self._started_at)
        if isinstance(error, (BrokerConnectionError, ProtocolError)):
            self._dispatch.client.heal_cluster = True
        elif not isinstance(error, KielError):
            self._dispatch.error = error
        self._end(error)

    def _record_latency(self, error: BaseException | None) -> None:
        if self._dispatch.client.closing and getattr(error, "stage", None) == "closed":
            # The client abandoned the request, so this is not a broker failure.
            return
        which = self.broker_id, self.request.api
        self._dispatch.durations.add(REQUEST, which, clock.now() - self._started_at, error)

    def _end(self, result: Any) -> None:
        self._is_done = True
        self._dispatch.results[self.broker_id] = result
        self._dispatch.waits_for -= 1
        if not self._dispatch.waits_for:
            self._dispatch.end()
