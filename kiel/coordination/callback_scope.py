"""Distinguishes a rebalance callback's code from the consume loops that run while it awaits."""

import contextlib
import sys

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Iterator  # noqa: F401

if sys.version_info >= (3, 7):
    import contextvars

    _current = contextvars.ContextVar("kiel.callback_scope", default=None)  # type: contextvars.ContextVar[object]

    class CallbackScope(object):
        """Covers one call of a callback, and the coroutines that it starts."""

        @property
        def is_caller(self):
            # type: () -> bool
            return _current.get() is self

        def run(self, function, *arguments):
            # type: (Callable[..., Any], *Any) -> Any
            token = _current.set(self)
            try:
                return function(*arguments)
            finally:
                _current.reset(token)

        def close(self):
            # type: () -> None
            """A context variable needs no cleanup."""

else:
    from tornado import stack_context

    class CallbackScope(object):
        """Tornado 5 enters a stack context again whenever a coroutine that started in it resumes."""

        is_caller = False

        def run(self, function, *arguments):
            # type: (Callable[..., Any], *Any) -> Any
            with stack_context.StackContext(self._entered) as deactivate:
                self._deactivate = deactivate
                return function(*arguments)

        def close(self):
            # type: () -> None
            self._deactivate()

        @contextlib.contextmanager
        def _entered(self):
            # type: () -> Iterator[None]
            was_caller = self.is_caller
            self.is_caller = True
            try:
                yield
            finally:
                self.is_caller = was_caller
