"""``yield from`` for Tornado coroutines that must also run on Python 2.7.

Every nested ``gen.coroutine`` costs a Future and an event-loop iteration when it ends. A transaction's requests are
several calls deep, so that would cost more than the requests do.
"""

import functools
import types

from tornado import gen
from tornado.concurrent import Future

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Generator, Optional  # noqa: F401


def delegating(function):
    # type: (Callable[..., Generator[Any, Any, Any]]) -> Callable[..., Future[Any]]
    """Like ``gen.coroutine``, but a yielded generator runs as part of this coroutine, as with ``yield from``."""

    @gen.coroutine
    @functools.wraps(function)
    def run(*arguments, **options):
        # type: (*Any, **Any) -> Any
        stack = [function(*arguments, **options)]
        result = None  # type: Any
        failure = None  # type: Optional[Exception]
        while stack:
            try:
                yielded = stack[-1].send(result) if failure is None else stack[-1].throw(failure)
            except (StopIteration, gen.Return) as end:
                stack.pop()
                result = getattr(end, "value", None)
                failure = None
                continue
            except Exception as error:
                stack.pop()
                if not stack:
                    raise
                failure = error
                continue
            result = None
            failure = None
            if type(yielded) is types.GeneratorType:
                stack.append(yielded)
                continue
            try:
                result = yielded.result() if type(yielded) is Future and yielded.done() else (yield yielded)
            except Exception as error:
                failure = error
        raise gen.Return(result)

    return run
