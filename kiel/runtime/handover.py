"""Futures that tell their source whether their result has reached the application.

A Future that has completed can no longer be cancelled, but asyncio may still discard its result:

- The awaiting task is cancelled before it resumes.
- ``asyncio.gather`` is cancelled while it waits for another Future.
- ``asyncio.gather`` has completed, and the task that awaits it is cancelled before it resumes.

asyncio has no hook for the last two. An application may also call ``cancel()`` on a completed Future and then use its
result, which must not cause a redelivery. Calls from ``gather`` are therefore recognized by the calling frame.

That depends on asyncio's internals. If they are not as expected, every caller counts as ``gather``. That can redeliver
a batch that the application has received, but cannot lose one.

No batch depends on that, because its list reports its own use (``offer.py``). An iterator's record, an error that
carries a record, and the entry into an ``async with`` block cannot do so.

Two of Tornado's callbacks call ``result()`` and discard the value, which would count as receiving an iterator's record.
They are recognized by the calling frame too. One of them also matters for a list: if all of its Futures have already
completed, a failing ``gen.multi`` reads them in its caller's context.
"""

import asyncio
import sys
import weakref
from typing import TYPE_CHECKING, Any

from tornado.concurrent import Future, is_future

lazy from kiel.consuming.offer import Offer
lazy from kiel.runtime.task_watch import TaskWatch

if TYPE_CHECKING:
    from types import FrameType  # noqa: F401
    from typing import Callable, Optional  # noqa: F401

GATHER_CLASS = "_GatheringFuture"
GATHER_CALLBACK = "_done_callback"

# {the Future of a gen.multi: whether it fails}, so that a list of n calls is examined once instead of n times
_failing_multis = weakref.WeakKeyDictionary()  # type: weakref.WeakKeyDictionary[Future[Any], bool]


def has_known_internals(tasks):
    # type: (Any) -> bool
    """Whether the module `tasks` implements ``gather`` in Python, with the class and callback named above."""
    outer_future = getattr(tasks, GATHER_CLASS, object)
    code = getattr(tasks.gather, "__code__", None)
    constants = getattr(code, "co_consts", ())
    has_callback = any(getattr(each, "co_name", None) == GATHER_CALLBACK for each in constants)
    return has_callback and hasattr(vars(outer_future).get("cancel"), "__code__")


CAN_RECOGNIZE = has_known_internals(asyncio.tasks)


def is_gather_cancelling(caller):
    # type: (FrameType) -> bool
    """Whether the caller of a Future's ``cancel()`` may be a cancelled ``gather``."""
    if not CAN_RECOGNIZE:
        return True
    return _runs(caller, "cancel") and type(caller.f_locals.get("self")).__name__ == GATHER_CLASS


def is_gather_completing(caller):
    # type: (FrameType) -> bool
    """Whether the caller of a Future's ``result()`` may be a ``gather`` that collects its results."""
    return not CAN_RECOGNIZE or _runs(caller, GATHER_CALLBACK)


def is_tornado_discarding(caller):
    # type: (FrameType) -> bool
    """Whether the caller of ``result()`` is a ``gen.with_timeout`` that has timed out, or a failing ``gen.multi``."""
    function = caller.f_code.co_name
    if function not in ("error_callback", "callback") or caller.f_globals.get("__name__") != "tornado.gen":
        return False
    return function == "error_callback" or _is_multi_failing(caller.f_locals)


def _is_multi_failing(variables):
    # type: (Any) -> bool
    """`variables` are those of the callback that collects the results of ``gen.multi``, once all are there."""
    combined = variables["future"]
    if combined.done():
        return True
    if combined not in _failing_multis:
        children = variables["children_futs"]
        _failing_multis[combined] = any(
            is_future(each) and (each.cancelled() or each.exception() is not None) for each in children
        )
    return _failing_multis[combined]


def has_pending_cancellation(task):
    # type: (Any) -> bool
    """Whether `task` will get a CancelledError when it resumes."""
    must_cancel = getattr(task, "_must_cancel", None)
    # The public counter also includes cancellations that the task has caught.
    return task.cancelling() > 0 if must_cancel is None else must_cancel


def _runs(frame, function):
    # type: (FrameType, str) -> bool
    return frame.f_code.co_name == function and frame.f_globals.get("__name__") == "asyncio.tasks"


class Returnable(Future[Any]):
    """A Future that calls ``give_back()``, at most once, if a cancelled ``asyncio.gather`` discards its result.

    ``on_cancel()`` is called synchronously when the Future itself is cancelled.
    """

    give_back = None  # type: Optional[Callable[[], None]]
    on_cancel = None  # type: Optional[Callable[[], object]]
    _waiting_task = None
    is_returned = is_awaited = False

    def return_result(self):
        """Report that the result, if there is one, will not reach the application."""
        if self.done() and not (self.cancelled() or self.is_returned) and self.give_back is not None:
            self.is_returned = True
            self.give_back()

    def _cancelled_late(self):
        """Handle a ``cancel()`` after completion that did not come from ``gather``."""

    def cancel(self, *args, **kwargs):
        if super(Returnable, self).cancel(*args, **kwargs):
            if self.on_cancel is not None:
                self.on_cancel()
            return True
        if is_gather_cancelling(sys._getframe(1)):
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
        if self._waiting_task is not None:
            self._watch_task(sys._getframe(1))
        return Future.result(self)

    def exception(self):
        # A DeserializationError carries a record that the call has moved past. gather reads no result then.
        error = Future.exception(self)
        if error is not None and self._waiting_task is not None:
            self._watch_task(sys._getframe(1))
        return error

    def _watch_task(self, caller):
        task, self._waiting_task = self._waiting_task, None
        if is_gather_completing(caller):
            loop = task.get_loop()
            if asyncio.current_task(loop) is not task:
                # gather is completing, so this runs immediately before the task resumes.
                loop.call_soon(self._return_if_cancelled, task)

    def _return_if_cancelled(self, task):
        if has_pending_cancellation(task):
            self.return_result()


class Handover(Returnable):
    """A Returnable that also returns its result if the awaiting task is cancelled before it resumes.

    If the result is a batch, ``offer`` is its Offer.
    """

    offer: Offer | None = None
    caller: TaskWatch | None = None  # the task that requested it, once a callback repeats its call

    def result(self):
        # type: () -> Any
        # A suspended task calls this before it resumes, even if it is about to be cancelled.
        if self.offer is not None and not self.is_awaited and not is_tornado_discarding(sys._getframe(1)):
            self.note_read(self.offer)
        if self._waiting_task is not None:
            self._watch_task(sys._getframe(1))
        return Future.result(self)

    def note_read(self, offer: Offer, resumes_task: bool = False) -> None:
        """The calling code reads the result."""
        offer.note_read()

    def return_result(self):
        # type: () -> None
        # Another Future's reader may be handling the batch. A done-callback that has looked at this list is not.
        offer = self.offer
        if offer is None or offer.unread is not None or offer.is_kept_in(Future.result(self)):
            self.offer = None
            Returnable.return_result(self)

    def _cancelled_late(self):
        # The caller may acknowledge or close before the cancelled task resumes, so this cannot wait until then.
        if self.is_awaited:
            self.return_result()

    def __await__(self):
        return _Awaiting(self, Future.__await__(self))

    __iter__ = __await__


class _Awaiting(object):
    """Wraps the Future's iterator to track whether a task is suspended on it."""

    def __init__(self, future, steps):
        self._future, self._steps = future, steps

    def __iter__(self):
        return self

    def __next__(self):
        future = self._future
        was_awaited = future.is_awaited
        future.is_awaited = not future.done()
        if future.is_returned:
            raise asyncio.CancelledError()
        if future.offer is not None:  # asyncio's compiled iterator does not call result()
            future.note_read(future.offer, was_awaited)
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
