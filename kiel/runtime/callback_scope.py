"""Distinguishes the code of a rebalance callback or a loop's handler from other code that runs while it awaits."""

import asyncio
import contextvars
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

from tornado import gen

_current: contextvars.ContextVar[object] = contextvars.ContextVar("kiel.runtime.callback_scope", default=None)


def current() -> object:
    """Return the caller's innermost CallbackScope, or None."""
    return _current.get()


def is_in_task() -> bool:
    return asyncio.current_task() is not None


def run_outside(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call `function` as code that no handler or callback has started. It keeps the application's variables."""
    context = contextvars.Context()
    for variable, value in contextvars.copy_context().items():
        if not variable.name.startswith("kiel."):
            context.run(variable.set, value)
    return context.run(function, *arguments)


class CallbackScope:
    """Covers one call of a callback, and the coroutines that it starts."""

    @property
    def is_caller(self) -> bool:
        return current() is self

    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        with _current.set(self):
            return function(*arguments)

    def run_in_task(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Like ``run``, but also cover the rest of the calling task, which awaits the result."""
        _current.set(self)
        return function(*arguments)


def is_plain_callback() -> bool:
    """Whether the caller runs neither in a task nor in a resumed ``gen.coroutine``, so that no handler awaits it.

    Its context proves nothing: a signal handler's callback inherits that of the code that the signal interrupted.
    """
    if is_in_task():
        return False
    frames = _frames(sys._getframe())  # noqa: SLF001  (a documented function)
    return not any(each.f_globals is vars(gen) and each.f_code.co_name == "run" for each in frames)


def _frames(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back
