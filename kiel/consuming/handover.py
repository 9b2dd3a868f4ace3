"""Futures that return their result to its source when a cancellation discards it.

A Future that has completed can no longer be cancelled, but asyncio may still discard its result:

- The awaiting task is cancelled before it resumes.
- ``asyncio.gather`` is cancelled while it waits for another Future.
- ``asyncio.gather`` has completed, and the task that awaits it is cancelled before it resumes.

asyncio has no hook for the last two. An application may also call ``cancel()`` on a completed Future and then use its
result, which must not cause a redelivery. Calls from ``gather`` are therefore recognized by the calling frame.
"""
import sys

from tornado.concurrent import Future

from kiel.consuming import gather_cancellation

if sys.version_info >= (3,):
    import asyncio

if False:  # Python 2.7 has no typing module.
    from typing import Callable, Optional  # noqa: F401


class Returnable(Future):
    """A Future that calls ``give_back()``, at most once, if a cancelled ``asyncio.gather`` discards its result.

    ``on_cancel()`` is called synchronously when the Future itself is cancelled.
    """

    give_back = None  # type: Optional[Callable[[], None]]
    on_cancel = None  # type: Optional[Callable[[], None]]
    _waiting_task = None
    is_returned = is_awaited = False

    def withdraw(self):
        """Cancel the Future, or return its result if it has completed."""
        if not self.cancel():
            self.return_result()

    def return_result(self):
        """Report that the result, if there is one, will not reach the application."""
        if self.done() and not (self.cancelled() or self.is_returned) and self.give_back is not None:
            self.is_returned = True
            self.give_back()

    def _cancelled_late(self):
        """Handle a ``cancel()`` after completion that did not come from ``gather``."""

    if sys.version_info >= (3,):  # Tornado's Futures on Python 2.7 cannot be cancelled.

        def cancel(self, *args, **kwargs):
            if super(Returnable, self).cancel(*args, **kwargs):
                if self.on_cancel is not None:
                    self.on_cancel()
                return True
            if gather_cancellation.is_cancelling(sys._getframe(1)):
                self.return_result()
                # True makes gather raise CancelledError even if all of its Futures have completed.
                return self.is_returned
            self._cancelled_late()
            return False

        def get_loop(self):
            # gather calls this on each of its arguments, from the task that is about to await it.
            loop = Future.get_loop(self)
            if not self.is_awaited:
                self._waiting_task = asyncio.current_task(loop)
            return loop

        def result(self):
            task, self._waiting_task = self._waiting_task, None
            if task is not None and gather_cancellation.is_completing(sys._getframe(1)):
                loop = task.get_loop()
                if asyncio.current_task(loop) is not task:
                    # gather is completing, so this runs immediately before the task resumes.
                    loop.call_soon(self._return_if_cancelled, task)
            return Future.result(self)

        def _return_if_cancelled(self, task):
            if gather_cancellation.has_pending_cancellation(task):
                self.return_result()


class Handover(Returnable):
    """A Returnable that also returns its result if the awaiting task is cancelled before it resumes."""

    def _cancelled_late(self):
        # The caller may acknowledge or close before the cancelled task resumes, so this cannot wait until then.
        if self.is_awaited:
            self.return_result()

    def __await__(self):
        return _Awaiting(self, Future.__await__(self))


class _Awaiting(object):
    """Wraps the Future's iterator to track whether a task is suspended on it."""

    def __init__(self, future, steps):
        self._future, self._steps = future, steps

    def __iter__(self):
        return self

    def __next__(self):
        future = self._future
        future.is_awaited = not future.done()
        if future.is_returned:
            raise asyncio.CancelledError()
        return next(self._steps)

    def send(self, value):
        return next(self)

    def throw(self, *error):
        future = self._future
        future.is_awaited = False
        # The Future's own exception is thrown in as well.
        if future.done() and not future.cancelled() and future.exception() not in error:
            future.return_result()
        return self._steps.throw(*error)

    def close(self):
        self._future.is_awaited = False
        self._steps.close()
