"""Serves a topic to one browser, as server-sent events or over a WebSocket."""
from __future__ import annotations

import asyncio
import inspect
import json
import logging
import weakref
from typing import Any, List, MutableSet, Optional

from tornado import iostream, web, websocket

from kiel import callbacks, futures
from kiel.exc import UsageError
from kiel.processing.callback_results import resolve
from kiel.web.stream.buffer import Entry
from kiel.web.stream.subscriber import Subscriber
from kiel.web.stream.topic_stream import TopicStream

log = logging.getLogger(__name__)

# Handler classes whose authorize() has returned None
_warned: MutableSet[type] = weakref.WeakSet()


class TopicStreamHandler(websocket.WebSocketHandler):
    """Serves a :class:`TopicStream` to browsers: ``(r"/flights", TopicStreamHandler, {"stream": stream})``.

    ``new EventSource("/flights")`` receives one event per record, with the rendered text as ``data``. A "missed" event
    reports how many records a slow browser skipped. A reconnecting browser resumes after its last event.

    ``new WebSocket(...)`` receives JSON messages, ``{"records": [text, ...], "missed": number, "last": id}``, some of
    them without records. To resume, reconnect with ``?last=`` and the last id.

    Record text is not escaped: insert it with ``textContent``, never as HTML. Cross-origin requests are refused unless
    ``check_origin``, which must be synchronous, allows them.
    """

    def initialize(self, stream: TopicStream) -> None:
        self._stream = stream
        self._stream_subscriber: Optional[Subscriber] = None
        self._ended = asyncio.Event()  # set when the browser disconnects or the stream ends
        self._mark: Optional[str] = ""  # the event id to resume after; None if the browser must reconnect
        self._last = ""  # the last event id sent over the WebSocket

    # -- to be overridden

    def authorize(self) -> Any:
        """Return True to admit the request. Override this to restrict access; it may be a coroutine.

        A false result responds with 403; raise ``tornado.web.HTTPError`` for another status. None is the exception:
        it admits the request and logs one warning per class, so always return a bool.
        """
        return True

    def accepts(self, record: Any) -> bool:
        """Return whether this browser may see a Record. Override this to filter; it must be synchronous.

        If it raises, or returns an awaitable or a generator, the record is hidden and the first such error is logged.
        """
        return True

    # -- connection lifecycle

    async def get(self, *args: Any, **kwargs: Any) -> None:
        await self._check_access()
        if self._finished:
            # authorize() has responded, for example with a redirect to a login page.
            return
        if inspect.iscoroutinefunction(self.accepts):
            raise UsageError("%s.accepts must not be a coroutine; do lookups in authorize()" % type(self).__name__)
        last = self.request.headers.get("Last-Event-ID") or self.get_query_argument("last", "")
        self._mark = await self._stream.catch_up(last)
        if self._ended.is_set():
            # The browser has disconnected. Tornado reports that only once, and would still open a WebSocket.
            return
        # Tornado checks a WebSocket's origin too, but would take an awaitable result for True.
        origin = self.request.headers.get("Origin", self.request.headers.get("Sec-Websocket-Origin"))
        if origin is not None and not _verdict("check_origin", self.check_origin(origin)):
            raise web.HTTPError(403)
        if self.request.headers.get("Upgrade", "").lower() == "websocket":
            await super().get(*args, **kwargs)
            return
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

    async def _check_access(self) -> None:
        answer = await resolve("authorize", self.authorize())
        if self._finished:
            return
        if answer is not None:
            if not callbacks.refuse_generator("authorize", answer):
                raise web.HTTPError(403)
        elif type(self) not in _warned:
            _warned.add(type(self))
            text = "%s.authorize() returned None, which admits the request to topic %s; return True or False"
            log.warning(text, type(self).__name__, self._stream.topic)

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
        self._stream_subscriber = Subscriber(self._stream, self)
        self._stream.add(self._stream_subscriber, self._mark)

    def on_connection_close(self) -> None:
        self._ended.set()
        if self._stream_subscriber is not None:
            self._stream.remove(self._stream_subscriber)
        # This calls on_close(), which the application may override.
        super().on_connection_close()

    def end(self) -> None:
        """Close the connection gracefully. The browser may reconnect."""
        if self.ws_connection is not None:
            self.close(1001, "the stream has ended")
        self._ended.set()

    def cut_off(self) -> None:
        """Disconnect a stalled browser without waiting for pending writes."""
        if self.ws_connection is None:
            self.request.connection.close()
        self.end()

    # -- sending

    def send(self, entries: List[Entry], missed: int, mark: str) -> Any:
        """Send entries, or a heartbeat if there is nothing to report. Return a Future of the write.

        `mark` is the event id before the entries. It is used if records were missed or there are no entries.
        """
        if self.ws_connection is not None:
            last = entries[-1].mark if entries else mark
            if last == self._last and not (entries or missed):
                self.ping()
                return futures.resolved(None)
            self._last = last
            return self.write_message(
                json.dumps({"records": [entry.text for entry in entries], "missed": missed, "last": last})
            )
        events = [entry.event for entry in entries]
        if missed:
            events.insert(0, b"id: %s\nevent: missed\ndata: %d\n\n" % (mark.encode("ascii"), missed))
        # An event without data only updates the browser's last event id.
        self.write(b"".join(events) or b"id: %s\n\n" % mark.encode("ascii"))
        return self.flush()


_ACCEPT_ALL = TopicStreamHandler.accepts


def _verdict(name: str, result: Any) -> bool:
    """The result of a synchronous access check. Awaitables and generators are refused, since they are always true."""
    if isinstance(result, bool):
        return result
    return bool(callbacks.refuse_generator(name, callbacks.refuse_awaitable(name, result)))
