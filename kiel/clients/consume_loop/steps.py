"""Runs a generator that waits for Futures and reads their outcomes itself.

A ``gen.coroutine`` never ends after a BaseException, which includes the CancelledError of a task that it waits for.
"""

import sys
from collections.abc import Iterator
from typing import Any

from tornado.concurrent import Future, future_set_exc_info
from tornado.ioloop import IOLoop


def run(steps: Iterator[Future[Any]]) -> Future[None]:
    """Resume `steps` after each Future that it yields has ended. Return a Future of its own end."""
    done: Future[None] = Future()
    _advance(steps, done)
    return done


def _advance(steps: Iterator[Future[Any]], done: Future[None]) -> None:
    try:
        for step in steps:
            if not step.done():
                IOLoop.current().add_future(step, lambda _: _advance(steps, done))
                return
    except BaseException as error:
        future_set_exc_info(done, sys.exc_info())
        if isinstance(error, (KeyboardInterrupt, SystemExit)):
            done.exception()  # The caller reports it, so the Future need not log it.
            raise
    else:
        done.set_result(None)
