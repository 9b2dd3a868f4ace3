"""Serves a topic to one browser, as server-sent events or over a WebSocket."""

from __future__ import annotations

import asyncio
import inspect
import json
from typing import Any, List, Optional, Tuple

from tornado import iostream, web, websocket

from kiel import awaitable_results, escaping, futures
from kiel.exc import UsageError
from kiel.log_once import LogOnce
from kiel.processing.callback_results import is_work, resolve
from kiel.web.stream.buffer import Entry, RoutingKeys
from kiel.web.stream.subscriber import RecordFilter, Subscriber
from kiel.web.stream.topic_stream import TopicStream

log = escaping.logger(__name__)
_log_once = LogOnce(log)


class TopicStreamHandler(websocket.WebSocketHandler):
    """Serves a :class:`TopicStream` to browsers: ``(r"/flights", TopicStreamHandler, {"stream": stream})``.

    ``new EventSource("/flights")`` receives one event per record, with the rendered text as ``data``. A "missed" event
    reports how many records a slow browser skipped, and a "position" event carries the current id while there are no
    records. A reconnecting browser resumes after its last event.

    ``new WebSocket(...)`` receives JSON messages, ``{"records": [text, ...], "missed": number, "last": id}``, some of
    them without records. To resume, reconnect with ``?last=`` and the last id.

    Record text is not escaped: insert it with ``textContent``, never as HTML. Cross-origin requests are refused unless
    ``check_origin``, which must be synchronous, allows them. Allowed origins receive CORS headers.
    """

    #: Return this from ``routing_keys`` to receive every record of a routed stream.
    ALL_RECORDS = object()

    def initialize(self, stream: TopicStream) -> None:
        self._stream = stream
        self._stream_subscriber: Optional[Subscriber] = None
        self._ended = asyncio.Event()  # set when the browser disconnects or the stream ends
        self._stream_event_id: Optional[str] = ""  # the event id to resume after; None if the browser must reconnect
        self._last = ""  # the last event id sent over the WebSocket
        self._stream_keys: Optional[RoutingKeys] = None
        self._is_upgraded = False
        self._is_disconnected = False
        self._close_frame: Tuple[Optional[int], Optional[str]] = (None, None)

    # -- to be overridden

    def may_subscribe(self) -> Any:
        """Return whether this request may read the stream. Override this to restrict access; it may be a coroutine.

        Only a true value admits the request. None and other false values respond with 403, and an error with 500.
        For another response, raise ``tornado.web.HTTPError`` or finish the request, for example with ``redirect()``.
        """
        # This default must not hide the check of a base class that is listed after TopicStreamHandler.
        inherited = getattr(super(), "may_subscribe", None)
        return True if inherited is None else inherited()

    def authorize(self) -> Any:
        """Like ``may_subscribe``, except that None admits the request and logs a warning. Use ``may_subscribe``.

        If a handler has both, this runs first, and both must admit the request.
        """
        return True

    def accepts(self, record: Any) -> bool:
        """Return whether this browser may see a Record. Override this to filter; it must be synchronous.

        If it raises, or returns an awaitable or a generator, the record is hidden and the first such error is logged.
        """
        return True

    def routing_keys(self) -> Any:
        """Return this browser's routing keys as a list or set. Override this if the stream has a `route` function.

        It is called once, after ``may_subscribe``, and may be a coroutine. ``accepts`` applies to matching records.
        """
        return None

    def check_origin(self, origin: str) -> bool:
        """Return whether pages of this origin may read the stream. The default allows the application's own."""
        # Tornado's default stopped doing that in 6.6, and its replacement is not applied to server-sent events.
        site = self.request.headers.get("Sec-Fetch-Site")
        host = self.request.headers.get("Host", "")
        is_own = origin.lower().split("://")[1:] == [host.lower()] if site is None else site == "same-origin"
        return is_own or super().check_origin(origin)

    # -- connection lifecycle

    async def get(self, *args: Any, **kwargs: Any) -> None:
        await self._check_access()
        if self._finished:
            # An access check has responded, for example with a redirect to a login page.
            return
        if inspect.iscoroutinefunction(self.accepts):
            raise UsageError("%s.accepts must not be a coroutine; do lookups in may_subscribe()" % type(self).__name__)
        origin = self._allowed_origin()
        self._stream_keys = await self._resolve_routing_keys()
        last = self.request.headers.get("Last-Event-ID") or self.get_query_argument("last", "")
        self._stream_event_id = await self._stream.catch_up(last)
        if self._finished or self._is_disconnected:
            # Tornado reports a disconnection only once, and would still open a WebSocket.
            return
        if self.request.headers.get("Upgrade", "").lower() == "websocket":
            serving: Any = super().get(*args, **kwargs)
            if serving is None:
                # Tornado 5's handshake is synchronous, and replaces finish() after detach().
                self.__dict__.pop("finish", None)
            else:
                await serving
            return
        try:
            await self._stream_events(origin)
        finally:
            # Tornado reports only a disconnection by the browser. Call on_close() in every case, as for a WebSocket.
            self.on_connection_close()

    async def _stream_events(self, origin: Optional[str]) -> None:
        self._set_cors_headers(origin)
        self.set_header("Content-Type", "text/event-stream")
        self.set_header("Cache-Control", "no-store")
        # Disable nginx's response buffering.
        self.set_header("X-Accel-Buffering", "no")
        self.write("retry: 1000\n\n")
        try:
            await self.flush()
        except iostream.StreamClosedError:
            return
        self._begin()
        await self._ended.wait()

    def options(self, *args: Any, **kwargs: Any) -> Any:
        """Answer a CORS preflight. It has no credentials, so only ``check_origin`` applies."""
        inherited = super().options
        if "Origin" not in self.request.headers or getattr(inherited, "__func__", None) is not _NO_OPTIONS:
            # One of the application's base classes may handle CORS.
            return inherited(*args, **kwargs)
        self._set_cors_headers(self._allowed_origin())
        self.set_header("Access-Control-Allow-Methods", "GET")
        self.set_header("Access-Control-Allow-Headers", "Last-Event-ID, Authorization, Cache-Control")
        self.set_status(204)
        return None

    def _allowed_origin(self) -> Optional[str]:
        """Return the request's origin, if it has one, or respond with 403."""
        # Tornado checks a WebSocket's origin too, but would take an awaitable result for True.
        origin = self.request.headers.get("Origin", self.request.headers.get("Sec-Websocket-Origin"))
        if origin is not None and not _verdict("check_origin", self.check_origin(origin)):
            raise web.HTTPError(403)
        return origin

    def _set_cors_headers(self, origin: Optional[str]) -> None:
        if origin is not None and "Access-Control-Allow-Origin" not in getattr(self, "_headers", ()):
            self.set_header("Access-Control-Allow-Origin", origin)
            # A WebSocket from that origin carries cookies too.
            self.set_header("Access-Control-Allow-Credentials", "true")
            self.add_header("Vary", "Origin")

    async def _resolve_routing_keys(self) -> Optional[RoutingKeys]:
        """Return the keys, or None for all records. A mistake must not expose other users' records."""
        keys = await resolve("routing_keys", self.routing_keys())
        names = (type(self).__name__, self._stream.topic)
        if keys is self.ALL_RECORDS or (keys is None and not self._stream.is_routed):
            return None
        if not self._stream.is_routed:
            raise UsageError("%s.routing_keys() requires a `route` function on the TopicStream for topic %s" % names)
        if not isinstance(keys, (list, set, frozenset)):
            raise UsageError("%s.routing_keys() must return a list or set of keys for the routed topic %s" % names)
        return frozenset(keys)

    async def _check_access(self) -> None:
        """Respond with 403 unless both hooks admit the request, or one has finished it."""
        authorized = await _final_result("authorize", self.authorize())
        if self._finished:
            return
        if authorized is not None and not authorized:
            raise web.HTTPError(403)
        allowed = await _final_result("may_subscribe", self.may_subscribe())
        if self._finished:
            return
        if not allowed:
            raise web.HTTPError(403)
        if authorized is None:
            text = (
                "%s.authorize() returned None, which admits the request to topic %s; "
                "override may_subscribe() instead, which admits only on a true value"
            )
            _log_once.warning(text, type(self).__name__, self._stream.topic, key=type(self))

    def _has_record_filter(self) -> bool:
        """Whether accepts is overridden. An application can also set it on the instance, at any time."""
        return getattr(self.accepts, "__func__", None) is not _ACCEPT_ALL

    def _passes_record_filter(self, record: Any) -> bool:
        return _verdict("accepts", self.accepts(record))

    def open(self, *args: Any, **kwargs: Any) -> None:
        self._begin()

    def on_message(self, message: Any) -> None:
        """Ignore incoming messages; some client libraries send "ping" periodically."""

    def _begin(self) -> None:
        if self._ended.is_set():
            # close() came first, for example during may_subscribe(). Browsers reconnect only if the stream has opened.
            super().close(*self._close_frame)
        else:
            record_filter = RecordFilter(self._has_record_filter, self._passes_record_filter)
            self._stream_subscriber = self._stream.add(self, record_filter, self._stream_keys, self._stream_event_id)

    def detach(self) -> iostream.IOStream:
        # The WebSocket handshake has replaced finish() with a function that raises.
        self.__dict__.pop("finish", None)
        self._is_upgraded = True
        return super().detach()

    # -- ending; every method works for both transports, and more than once

    def _leave_stream(self) -> None:
        self._ended.set()
        if self._stream_subscriber is not None:
            self._stream.remove(self._stream_subscriber)
            self._stream_subscriber = None

    def on_connection_close(self) -> None:
        self._is_disconnected = True
        self._leave_stream()
        # This calls on_close(), which the application may override.
        super().on_connection_close()

    def close(self, code: Optional[int] = None, reason: Optional[str] = None) -> None:
        """End this browser's stream, for example at logout. Only a WebSocket receives `code` and `reason`."""
        self._close_frame = code, reason
        self._leave_stream()
        super().close(code, reason)

    def finish(self, chunk: Any = None) -> Any:
        if self._is_upgraded:
            self.close(1000)
        elif self.get_status() != 101:  # the WebSocket handshake calls finish() too
            self._leave_stream()
        # The default lets Tornado send an error response if it no longer has this attribute.
        return futures.resolved(None) if getattr(self, "_finished", False) else super().finish(chunk)

    def send_error(self, status_code: int = 500, **kwargs: Any) -> None:
        if self._is_upgraded or self._stream_subscriber is not None:
            # The status was sent long ago. The WebSocket codes mean "policy violation" and "internal error".
            self.close(1008 if status_code < 500 else 1011)
        else:
            super().send_error(status_code, **kwargs)

    def end(self) -> None:
        """Close the connection gracefully. The browser may reconnect."""
        self.close(1001, "the stream has ended")

    def cut_off(self) -> None:
        """Disconnect a stalled browser without waiting for pending writes."""
        connection: Any = self.request.connection
        # A write's Future completes some iterations after the socket has taken its bytes.
        if not self._finished and connection.stream.writing():
            connection.close()
        self.end()

    # -- sending

    def send(self, entries: List[Entry], missed: Optional[int], event_id: str) -> Any:
        """Send entries, or a heartbeat if there is nothing to report. Return a Future of the write.

        `missed` is None if the number is unknown. `event_id` is the event id before the entries; it is used if records
        were missed or there are no entries.
        """
        # Pages test or add up the count, so 0 would hide a gap from them.
        count = 1 if missed is None else missed
        if self._is_upgraded:
            last = entries[-1].event_id if entries else event_id
            if last == self._last and not entries and not count:
                self.ping()
                return futures.resolved(None)
            self._last = last
            message = {"records": [entry.text for entry in entries], "missed": count, "last": last}
            return self.write_message(json.dumps(dict(message, gap=True) if missed is None else message))
        events = [_named_event("missed", event_id, str(count))] if count else []
        if missed is None:
            events.append(_named_event("gap", event_id))
        events.append(self._stream.window.encode_events(entries))
        self.write(b"".join(events) or _named_event("position", event_id))
        return self.flush()


_ACCEPT_ALL = TopicStreamHandler.accepts
_NO_OPTIONS = web.RequestHandler.options


def _named_event(name: str, event_id: str, data: str = "{}") -> bytes:
    """Encode a server-sent event that bypasses ``onmessage``. Without data, no listener would receive it."""
    return ("id: %s\nevent: %s\ndata: %s\n\n" % (event_id, name, data)).encode("ascii")


async def _final_result(name: str, result: Any) -> Any:
    """Await an access check, and any awaitable that it returns: a query that nobody awaited would be true."""
    while awaitable_results.is_awaitable(result) or is_work(result):
        pending = result
        result = await resolve(name, pending)
        if result is pending:
            # An ORM model, such as a user, returns itself when it is awaited.
            break
    return awaitable_results.refuse_generator(name, result)


def _verdict(name: str, result: Any) -> bool:
    """The result of a synchronous access check. Awaitables and generators are refused, since they are always true."""
    if isinstance(result, bool):
        return result
    return bool(awaitable_results.refuse_generator(name, awaitable_results.refuse_awaitable(name, result)))
