"""Distinguishes the code of a rebalance callback or a loop's handler from other code that runs while it awaits."""

import sys
import threading

from tornado import gen

if False:  # Python 2.7 has no typing module.
    from types import FrameType  # noqa: F401
    from typing import Any, Callable, Iterator, List, Optional  # noqa: F401

import asyncio
import contextvars

_current = contextvars.ContextVar("kiel.callback_scope", default=None)  # type: contextvars.ContextVar[object]

def current():
    # type: () -> object
    """Return the caller's innermost CallbackScope, or None."""
    return _current.get()

def is_in_task():
    # type: () -> bool
    return asyncio.current_task() is not None

def run_outside(function, *arguments):
    # type: (Callable[..., Any], *Any) -> Any
    """Call `function` as code that no handler or callback has started. It keeps the application's variables."""
    context = contextvars.Context()
    for variable, value in contextvars.copy_context().items():
        if not variable.name.startswith("kiel."):
            context.run(variable.set, value)
    return context.run(function, *arguments)

class CallbackScope(object):
    """Covers one call of a callback, and the coroutines that it starts."""

    @property
    def is_caller(self):
        # type: () -> bool
        return current() is self

    def run(self, function, *arguments):
        # type: (Callable[..., Any], *Any) -> Any
        token = _current.set(self)
        try:
            return function(*arguments)
        finally:
            _current.reset(token)

    def run_in_task(self, function, *arguments):
        # type: (Callable[..., Any], *Any) -> Any
        """Like ``run``, but also cover the rest of the calling task, which awaits the result."""
        _current.set(self)
        return function(*arguments)

    def close(self):
        # type: () -> None
        """A context variable needs no cleanup."""


def is_plain_callback():
    # type: () -> bool
    """Whether the caller runs neither in a task nor in a resumed ``gen.coroutine``, so that no handler awaits it.

    Its context proves nothing: a signal handler's callback inherits that of the code that the signal interrupted.
    """
    if is_in_task():
        return False
    frames = _frames(sys._getframe())  # noqa: SLF001  (a documented function)
    return not any(each.f_globals is vars(gen) and each.f_code.co_name == "run" for each in frames)


def _frames(frame):
    # type: (Optional[FrameType]) -> Iterator[FrameType]
    while frame is not None:
        yield frame
        frame = frame.f_back
