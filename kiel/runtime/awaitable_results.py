"""The rule for application callbacks: an awaitable result is awaited or refused, never used as a value."""

import concurrent.futures
import inspect
import types
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.exc import ConfigurationError

# Calling a generator function runs none of its body.
_GENERATORS = (types.GeneratorType, types.AsyncGeneratorType)


def is_awaitable(result: object) -> bool:
    """Whether `result` is a coroutine, a Future (asyncio, Tornado or concurrent.futures) or another awaitable."""
    if isinstance(result, types.GeneratorType):
        return bool(result.gi_code.co_flags & inspect.CO_ITERABLE_COROUTINE)
    return hasattr(type(result), "__await__") or gen.is_future(result)


def as_future(result: Any) -> Future[Any]:
    """Return an awaitable `result` as a Future of the current event loop."""
    future = gen.convert_yielded(result)
    return _on_event_loop(future) if isinstance(future, concurrent.futures.Future) else future


@gen.coroutine
def _on_event_loop(future: concurrent.futures.Future[Any]) -> Any:
    """An executor's Future cannot be awaited, and runs its callbacks on the executor's thread."""
    return (yield future)


def refuse_awaitable(name: str, result: Any) -> Any:
    """Return the `result` of the synchronous callback `name`, or raise ConfigurationError if it is awaitable."""
    if is_awaitable(result):
        if type(result) is types.CoroutineType:
            result.close()  # avoids Python's "never awaited" warning
        raise ConfigurationError(
            "%s returned an awaitable (%s), but kiel calls it synchronously. "
            "Use a plain function that returns its result directly." % (name, type(result).__name__)
        )
    return result


def refuse_generator(name: str, result: Any) -> Any:
    """Return the `result` of the callback `name`, or raise ConfigurationError if it is a generator."""
    if isinstance(result, _GENERATORS) and not is_awaitable(result):
        raise ConfigurationError(
            "%s returned a generator, so its body did not run. "
            "Decorate it with @gen.coroutine, or use async def with await instead of yield." % name
        )
    return result
