"""Awaits the work that an application callback returns, so that it never counts as finished too early."""

from __future__ import annotations

import asyncio
import inspect
from typing import Any, Awaitable, Callable, Iterable

from tornado import gen

from kiel import awaitable_results
from kiel.exc import ConfigurationError


class RefusedResultError(ConfigurationError):
    """A callback returned something that kiel cannot use. The record is not at fault, so it is not retried."""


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
