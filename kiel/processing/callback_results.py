"""Interprets the outcome of an application callback: work that it returns, and a BaseException that it raises."""

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any

from tornado import gen

from kiel import awaitable_results, callback_errors
from kiel.exc import ConfigurationError, KielError


class RefusedResultError(ConfigurationError):
    """A callback returned something that kiel cannot use. The record is not at fault, so it is not retried."""


class StopRequestError(KielError):
    """A callback raised a BaseException, which ends process() without failing the record.

    process() raises this wrapper, because a ``gen.coroutine`` that waits for it would never resume after the original.
    """


def is_stop_request(error: BaseException) -> bool:
    """Whether the error is meant to pass every ``except Exception``, as when Streamlit stops a script.

    PyO3 also reports a Rust extension's panic that way. A record can cause that, and must not end the service.
    """
    if isinstance(error, (Exception, asyncio.CancelledError)):
        return False
    return type(error).__module__ != "pyo3_runtime"


def stop_request_error(name: str, raised: BaseException) -> StopRequestError:
    error = StopRequestError(
        "%s raised %r, which ends process(); unfinished records will be redelivered" % (name, raised)
    )
    error.__cause__ = raised
    return error


@contextlib.contextmanager
def convert_base_exceptions(name: str) -> Iterator[None]:
    """Raise an Exception instead of a stop request or a panic from the callback `name`."""
    try:
        yield
    except Exception, asyncio.CancelledError, GeneratorExit, KeyboardInterrupt, SystemExit:
        raise
    except BaseException as raised:  # the callback may raise anything
        if is_stop_request(raised):
            raise stop_request_error(name, raised) from raised
        raise callback_errors.as_failure(name, raised) from raised


async def resolve(
    name: str, result: Any, wait: Callable[[asyncio.Future[Any]], Awaitable[Any]] = lambda future: future
) -> Any:
    """Return the final value of the `result` of callback `name`, or raise RefusedResultError for a generator.

    `wait` wraps Futures whose work continues when they are cancelled: those of a gen.coroutine or an executor.
    """
    try:
        awaitable_results.refuse_generator(name, result)
    except ConfigurationError as error:
        raise RefusedResultError(str(error)) from None
    if not (awaitable_results.is_awaitable(result) or is_work(result)):
        return result
    while True:
        if isinstance(result, (list, tuple)):
            result = await _resolve_all(name, result, wait)
        elif gen.is_future(result) and not isinstance(result, asyncio.Task):
            result = await wait(awaitable_results.as_future(result))
        else:
            result = await result
        if not is_work(result):
            return result


def is_work(result: Any) -> bool:
    """Whether it is a coroutine, a Future, or a list that contains one.

    Other awaitables are excluded: connection pools and ORM models return themselves when they are awaited.
    """
    items = result if isinstance(result, (list, tuple)) else (result,)
    return any(inspect.iscoroutine(each) or gen.is_future(each) for each in items)


async def _resolve_all(name: str, results: Iterable[Any], wait: Callable[[asyncio.Future[Any]], Awaitable[Any]]) -> Any:
    """Raise the first error only after all have finished, so that a retry does not overlap the rest."""
    tasks = [asyncio.ensure_future(resolve(name, each, wait)) for each in results]
    await asyncio.gather(*tasks, return_exceptions=True)
    return [task.result() for task in tasks]
