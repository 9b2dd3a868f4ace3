"""Calls the application's deserializer and classifies its results and errors."""

import asyncio
import concurrent.futures
import errno
import itertools
import socket
import sys
from collections.abc import Callable, Iterable
from typing import Any

from tornado import gen
from tornado.concurrent import Future
from tornado.iostream import StreamClosedError

from kiel.exc import DeserializationError, Retry
from kiel.protocol.records import convert, with_content
from kiel.runtime import awaitable_results, callback_errors, futures
from kiel.serde.interface import Serde
lazy from kiel.protocol.records import Record
lazy from kiel.runtime.background_tasks import BackgroundTasks

type Deserializer = Callable[[Any], Any]
type Decoder = Callable[..., Any]  # (data, headers=None)

_TRANSIENT = (
    ConnectionError,
    TimeoutError,
    socket.gaierror,
    concurrent.futures.CancelledError,
    StreamClosedError,
    Retry,
)

# ConnectionError has no subclass for these. Some platforms lack some of the names.
_UNREACHABLE_ERRNOS = tuple(
    getattr(errno, name)
    for name in ("ENETDOWN", "ENETUNREACH", "ENETRESET", "ENONET", "EHOSTDOWN", "EHOSTUNREACH", "EADDRNOTAVAIL")
    if hasattr(errno, name)
)

# Tornado's status code for a request that got no HTTP response.
_NO_HTTP_RESPONSE = 599

# While one record waits for its schema, those of this many following records are requested.
PREFETCH_RECORDS = 256

# These are never awaitable. With a key deserializer, testing for them first saves consume_records() 19% of its
# instructions, and repeating that test inline in RecordDeserializer saves 2%.
_PLAIN_TYPES = frozenset((dict, list, tuple, bytes, str, int, float, bool, type(None)))


def is_transient(error: BaseException) -> bool:
    """Whether a deserializer's error reports an outage rather than an invalid record."""
    if isinstance(error, _TRANSIENT):
        return True
    if isinstance(error, OSError):
        return error.errno in _UNREACHABLE_ERRNOS
    # Importing the module would slow down startup, and only a program that has imported it can raise its errors.
    http_error: Any = getattr(sys.modules.get("tornado.httpclient"), "HTTPClientError", ())
    return isinstance(error, http_error) and error.code == _NO_HTTP_RESPONSE


def deserialize(
    deserializer: Callable[[Any], Any], raw_values: Any, clock: Callable[[], float], slice_end: float
) -> tuple[list[Any], Any]:
    """Deserialize values in order until `slice_end`, an error or an awaitable result.

    Returns (values, obstacle). The obstacle is the next record's exception or awaitable, or None.
    """
    if deserializer is bytes:
        return raw_values, None
    values, obstacle = convert(deserializer, raw_values, is_awaitable_result, clock, slice_end)
    if isinstance(obstacle, BaseException):
        obstacle = deserializer_error(obstacle)
    return values, obstacle


def deserializer_error(raised: BaseException) -> Exception:
    """Return the error to classify for what a deserializer call raised. Re-raise KeyboardInterrupt and the like."""
    if isinstance(raised, callback_errors.CANCELLED):
        # A plain call cannot be cancelled itself, so it has read the result of a cancelled lookup.
        return cancelled_outcome()[1]
    if not isinstance(raised, Exception):
        raise raised
    return raised


def is_awaitable_result(value: object) -> bool:
    return type(value) not in _PLAIN_TYPES and awaitable_results.is_awaitable(value)


class RecordDeserializer:
    """A consumer's value and key deserializers. Each is a function or a Serde; without the latter, keys stay bytes."""

    def __init__(self, deserializer: Deserializer, key_deserializer: Deserializer | None = None) -> None:
        self.deserializer = deserializer
        self.key_deserializer = key_deserializer
        self.is_plain = key_deserializer is None and not isinstance(deserializer, Serde)
        self._by_topic: dict[str, tuple[Decoder, Decoder]] = {}

    def _decoders(self, topic: str) -> tuple[Decoder, Decoder]:
        """Return the functions of (data, headers) for the topic's keys and values."""
        if topic not in self._by_topic:
            keys = decoder_of(self.key_deserializer or bytes, topic, True)
            self._by_topic[topic] = keys, decoder_of(self.deserializer, topic, False)
        return self._by_topic[topic]

    def record(self, raw: Record) -> Record | ChainedResult:
        """Return the deserialized Record, or an awaitable of it."""
        key = raw.key
        if key is not None and self.key_deserializer is not None:
            key = self._decoders(raw.topic)[0](key, raw.headers)
            if type(key) not in _PLAIN_TYPES and awaitable_results.is_awaitable(key):
                return ChainedResult(key, lambda key: self._with_key(raw, key))
        return self._with_key(raw, key)

    def _with_key(self, raw: Record, key: Any) -> Record | ChainedResult:
        value = None if raw.value is None else self._decoders(raw.topic)[1](raw.value, raw.headers)
        if type(value) not in _PLAIN_TYPES and awaitable_results.is_awaitable(value):
            return ChainedResult(value, lambda value: with_content(raw, key, value))
        return with_content(raw, key, value)

    def error(self, raw: Record, cause: Exception) -> DeserializationError:
        """Return the error for a record that it has failed to deserialize."""
        return DeserializationError(raw, cause)

    def for_values(
        self, topic: str, values: list[bytes | None], headers: Iterable[Any] | None
    ) -> tuple[Deserializer, Iterable[Any]]:
        """Return the (function, inputs) with which `deserialize` decodes only the values. `headers` may be None."""
        decode = self._decoders(topic)[1]
        if headers is None:
            return decode, values
        return lambda pair: None if pair[0] is None else decode(*pair), zip(values, headers)

    def prefetch(self, upcoming: Iterable[Record]) -> list[Future[Any]]:
        """Request the schemas of a partition's next raw Records, and return the new Tasks."""
        records = list(itertools.islice(upcoming, PREFETCH_RECORDS))
        requests: list[Future[Any]] = []
        topic = records[0].topic if records else None
        if isinstance(self.key_deserializer, Serde):
            requests += self.key_deserializer.prefetch([(each.key, each.headers) for each in records], True, topic)
        if isinstance(self.deserializer, Serde):
            requests += self.deserializer.prefetch([(each.value, each.headers) for each in records], False, topic)
        return requests


def decoder_of(deserializer: Deserializer, topic: str | None, is_key: bool) -> Decoder:
    """Return ``decode(data, headers=None)`` for a Serde or a function."""
    if isinstance(deserializer, Serde):
        return deserializer.decoder(topic, is_key)
    return lambda data, headers=None: deserializer(data)


class ChainedResult(Future[Any]):
    """The result of `function` applied to an awaitable's result. `function` may return another awaitable.

    Unlike with a ``gen.coroutine``, cancelling it cancels the application's coroutine, and it ends when that does.
    """

    def __init__(self, awaitable: Any, function: Callable[[Any], Any]) -> None:
        super().__init__()
        self._is_cancelling = False
        self._wait(awaitable, function)

    def _wait(self, awaitable: Any, function: Callable[[Any], Any]) -> None:
        self._step = RunningCallback(awaitable, None)
        self._step.future.add_done_callback(lambda _: self._continue(function))

    def _continue(self, function: Callable[[Any], Any]) -> None:
        result, error = self._step.outcome()
        if self._is_cancelling:
            Future.cancel(self)
            return
        try:
            if error is not None:
                raise error
            result = function(result)
        except callback_errors.CANCELLED:
            # As for an awaitable that was cancelled, the record is retried.
            Future.cancel(self)
            return
        except Exception as raised:  # the application's code may raise anything
            self.set_exception(callback_errors.as_failure("the deserializer", raised))
            return
        if awaitable_results.is_awaitable(result):
            self._wait(result, lambda final: final)
        else:
            self.set_result(result)

    def cancel(self, *args: Any, **kwargs: Any) -> bool:
        self._is_cancelling = True
        return self._step.cancel() or Future.cancel(self)


def is_shared(awaitable: object) -> bool:
    """Whether it is a Future from the application. Others may be waiting for that, so kiel never cancels it."""
    return gen.is_future(awaitable) and not isinstance(awaitable, ChainedResult)


def cancelled_outcome() -> tuple[None, Exception]:
    """Return the (result, error) of an awaitable that the application cancelled, which is never the record's fault."""
    return None, Retry("its result was cancelled")


class RunningCallback:
    """The awaitable that a deserializer or ``on_error`` returned, running as ``future``."""

    def __init__(self, awaitable: Any, tasks: BackgroundTasks | None) -> None:
        self.future = awaitable_results.as_future(awaitable)
        self._is_own_task = not is_shared(awaitable)
        self._tasks = tasks

    def outcome(self) -> tuple[Any, Exception | None]:
        """Return (result, None) or (None, error) of the completed callback."""
        if futures.is_cancelled(self.future):
            return cancelled_outcome()
        error: Any = self.future.exception()
        return (self.future.result(), None) if error is None else (None, error)

    def abandon(self) -> None:
        """Discard the outcome. A task is cancelled, unless it is the caller, and ``close()`` waits for it."""
        futures.keep_quiet(self.future)
        if self.cancel() and self._tasks is not None:
            self._tasks.when_ended(self.future, lambda _: None)

    def cancel(self) -> bool:
        """Cancel a task that kiel created, unless it is the caller. Return whether it was cancelled."""
        future = self.future
        return self._is_own_task and future is not asyncio.current_task(future.get_loop()) and future.cancel()
