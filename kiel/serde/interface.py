"""The interface between the clients and the formats in ``kiel.schemas``.

Encoding and decoding are synchronous. A format that lacks a schema says so, and the client decides how to wait.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from tornado import gen
from tornado.concurrent import Future

from kiel.exc import DeadlineError, Retry
from kiel.runtime import clock, futures


class NotReady(Retry):
    """A schema is not available yet. Call again when ``future`` resolves, or after ``after_ms``.

    The Future is shared and never fails. ``attempts`` counts the failed requests so far. ``requests`` are the asyncio
    Tasks that this call started. The caller cancels them when it closes, and any other waiter then starts its own.
    """

    def __init__(
        self, message: str, future: Future[Any], after_ms: float, attempts: int, requests: Sequence[Future[Any]]
    ) -> None:
        super().__init__(message, after_ms)
        self.future = future
        self.attempts = attempts
        self.requests = requests

    def cancel(self) -> Future[None]:
        """Cancel the requests, and return a Future that resolves when they have ended."""
        return futures.ended([each for each in self.requests if each.cancel()])


class UnresolvedRecord(Exception):
    """The ``__cause__`` of a SchemaMismatchError whose record is valid, but which the reader schema cannot resolve.

    ``with_versions()`` returns the message with both schema versions, or raises NotReady.
    """

    def __init__(self, message: str, with_versions: Callable[[], str]) -> None:
        super().__init__(message)
        self.with_versions = with_versions


class Deferred:
    """A key or value of about ``size`` bytes that awaits its schema id. ``encode()`` returns it or raises NotReady."""

    __slots__ = ("size", "encode")

    def __init__(self, size: int, encode: Callable[[], bytes]) -> None:
        self.size = size
        self.encode = encode


class Serde:
    """A serializer and deserializer that depends on a record's topic and headers. It never receives None."""

    def __call__(self, data: bytes) -> Any:
        """Decode a value without its record, like a deserializer function."""
        return self.decoder(None, False)(data)

    def encode(self, value: Any, topic: str, is_key: bool) -> bytes | Deferred:
        """Return bytes or a Deferred. Later changes to `value` affect neither."""
        raise NotImplementedError

    def decoder(self, topic: str | None, is_key: bool) -> Callable[..., Any]:
        """Return ``decode(data, headers=None)``. It raises NotReady, SchemaError, or another error for a bad record."""
        raise NotImplementedError

    def for_topic(self, topic: str | None) -> Any:
        """Return the Serde, function or None that has converted the topic's records."""
        return self

    def id_header(self, is_key: bool) -> str | None:
        """Return the name of the header that would override the schema id that `encode` writes, or None."""
        return None

    def prefetch(
        self, upcoming: Iterable[tuple[bytes | None, Any]], is_key: bool, topic: str | None = None
    ) -> Sequence[Future[Any]]:
        """Request the schemas of the upcoming (data, headers), so that their waits overlap. Return the new Tasks."""
        return ()

    def to_json(self, value: Any) -> bytes:
        """Render a decoded value as JSON, for display."""
        raise NotImplementedError


def without_id_header(headers: Any, serializer: object, is_key: bool, topic: str | None = None) -> Any:
    """Return a record's headers (a dict, pairs or None) without a forwarded schema id that `serializer` replaces."""
    if isinstance(serializer, Serde):
        serializer = serializer.for_topic(topic)
    name = serializer.id_header(is_key) if headers and isinstance(serializer, Serde) else None
    if name is None:
        return headers
    stale = name, name.encode("ascii")
    return [each for each in (headers.items() if hasattr(headers, "items") else headers) if each[0] not in stale]


def encoded(data: Any) -> Any:
    """Return the bytes of a Deferred, or anything else unchanged."""
    return data.encode() if type(data) is Deferred else data


def placeholder(data: Any) -> Any:
    """Return bytes of a Deferred's size, or anything else unchanged."""
    return b"\0" * data.size if type(data) is Deferred else data


@gen.coroutine
def when_ready(function: Callable[[], Any], timeout_ms: float) -> Any:
    """Return the result of `function` once it stops raising NotReady, or raise DeadlineError."""
    deadline = clock.now() + timeout_ms / 1000.0
    while True:
        try:
            return function()
        except NotReady as error:
            waiting = error
        try:
            yield futures.within(deadline - clock.now(), waiting.future)
        except gen.TimeoutError:
            yield waiting.cancel()
            raise DeadlineError("timed out after %d ms while %s" % (timeout_ms, waiting))
