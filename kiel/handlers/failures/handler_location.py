"""Says which record a running handler has, and where it waits."""

import asyncio
import inspect
from collections.abc import Iterator
from types import FrameType
from typing import Any

from tornado import gen

from kiel.handlers.failures import events

# The log says where a handler waits once it has run for this long.
SLOW_SECONDS = 30.0


def task_name(group: str | None, topic: str, partition: int, offset: int) -> str:
    """Return the name of the task that handles this record, or a batch that begins with it."""
    return f"handler {topic}[{partition}]@{offset}" if group is None else f"{group} {topic}[{partition}]@{offset}"


def waiting_at(*work: object) -> str:
    """Return a phrase such as ", waiting at shop.py:12, in charge", or "" if that is unknown.

    `work` are Tasks and ``gen.coroutine`` Futures, the outermost first.
    """
    frames = [frame for each in work for frame in _frames(each)]
    own = [each for each in frames if not each.f_globals.get("__name__", "").startswith(("asyncio.", "tornado."))]
    return events.location([(each, each.f_lineno) for each in own], ", waiting at %s")


def _frames(work: object) -> Iterator[FrameType]:
    """Yield the suspended frames of a Future's coroutine, then those of the Future that it waits for."""
    seen = set()  # Deadlocked coroutines wait for each other.
    while isinstance(work, asyncio.Future) and work not in seen:
        seen.add(work)
        if isinstance(work, asyncio.Task):
            yield from _delegated_frames(work.get_coro())
            work = getattr(work, "_fut_waiter", None)
            continue
        runner = _runner_of(work)
        if runner is None:
            return
        yield from _delegated_frames(runner.gen)
        work = runner.future


def _delegated_frames(coroutine: Any) -> Iterator[FrameType]:
    while frame := getattr(coroutine, "cr_frame", None) or getattr(coroutine, "gi_frame", None):
        yield frame
        coroutine = getattr(coroutine, "cr_await", None) or getattr(coroutine, "gi_yieldfrom", None)


def _runner_of(future: asyncio.Future[Any]) -> gen.Runner | None:
    """Tornado keeps a coroutine's Runner alive through a done-callback of its Future, and has no other link to it."""
    for callback, _ in getattr(future, "_callbacks", None) or ():
        if inspect.isfunction(callback) and callback.__qualname__.startswith("coroutine.<locals>."):
            runner = inspect.getclosurevars(callback).nonlocals.get("runner")
            if isinstance(runner, gen.Runner):
                return runner
    return None
