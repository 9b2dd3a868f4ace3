"""Interprets the outcome of an application callback: work that it returns, and a BaseException that it raises."""

import asyncio
import concurrent.futures
import contextlib
import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any

from tornado import gen

from kiel.exc import ConfigurationError, KielError
from kiel.runtime import awaitable_results, callback_errors


class RefusedResultError(ConfigurationError):
    """A callback returned something that kiel cannot use. The record is not at fault, so it is not retried."""


class StopRequestError(KielError):
    """A callback raised a BaseException, which ends process() without failing the record.

    process() raises this wrapper, because a ``gen.coroutine`` that waits for it would never resume after the original.
    """


class ChildInterruptedError(KielError):
    """Ctrl-C has interrupted a callback's job in a process pool. The record is not at fault."""


def child_interruption(raised: BaseException) -> ChildInterruptedError | None:
    """Return the error for a KeyboardInterrupt that a ProcessPoolExecutor's worker raised, or None for any other.

    The original would stop this process's event loop. The executor attaches the worker's traceback as its cause.
    """
    if not isinstance(raised, KeyboardInterrupt) or type(raised.__cause__).__module__ != "concurrent.futures.process":
        return None
    error = ChildInterruptedError("Ctrl-C interrupted a job in a process pool")
    error.__cause__ = raised
    return error


class convert_child_interrupts:
    """Raises ChildInterruptedError instead of a worker's KeyboardInterrupt. It must not reach the top of a task.

    Every batch of a loop enters it, and ``contextlib.contextmanager`` would run five functions instead of two.
    """

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, raised: BaseException | None, traceback: object) -> None:
        error = None if raised is None else child_interruption(raised)
        if error is not None:
            raise error from raised


def error_of(ended: asyncio.Future[Any]) -> BaseException | None:
    """Return the error that ``result()`` would raise, or None."""
    return asyncio.CancelledError() if ended.cancelled() else ended.exception()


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
    """Raise an Exception instead of a stop request, a panic or a worker's interrupt from the callback `name`."""
    try:
        with convert_child_interrupts():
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
        elif isinstance(result, concurrent.futures.Future):
            result = await wait(asyncio.wrap_future(result))
        elif gen.is_future(result) and not isinstance(result, asyncio.Task):
            result = await wait(result)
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

    async def resolve_one(result: Any) -> Any:
        with convert_child_interrupts():
            return await resolve(name, result, wait)

    tasks = [asyncio.create_task(resolve_one(each)) for each in results]
    await asyncio.gather(*tasks, return_exceptions=True)
    return [task.result() for task in tasks]
