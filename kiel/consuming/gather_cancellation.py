"""Recognizes the calls that ``asyncio.gather`` makes on its Futures, for which asyncio has no hook.

This depends on asyncio's internals. If they are not as expected, every caller counts as ``gather``. That can redeliver
a batch that the application has received, but cannot lose one.
"""

import sys

if sys.version_info >= (3,):
    import asyncio

if False:  # Python 2.7 has no typing module.
    from types import FrameType  # noqa: F401
    from typing import Any  # noqa: F401

GATHER_CLASS = "_GatheringFuture"
GATHER_CALLBACK = "_done_callback"


def has_known_internals(tasks):
    # type: (Any) -> bool
    """Whether the module `tasks` implements ``gather`` in Python, with the class and callback named above."""
    outer_future = getattr(tasks, GATHER_CLASS, object)
    code = getattr(tasks.gather, "__code__", None)
    if code is not None and "_gather" in code.co_names:  # Python 3.9 wraps the implementation.
        code = getattr(vars(tasks).get("_gather"), "__code__", None)
    constants = getattr(code, "co_consts", ())
    has_callback = any(getattr(each, "co_name", None) == GATHER_CALLBACK for each in constants)
    return has_callback and hasattr(vars(outer_future).get("cancel"), "__code__")


CAN_RECOGNIZE = sys.version_info >= (3,) and has_known_internals(asyncio.tasks)


def is_cancelling(caller):
    # type: (FrameType) -> bool
    """Whether the caller of a Future's ``cancel()`` may be a cancelled ``gather``."""
    if not CAN_RECOGNIZE:
        return True
    return _runs(caller, "cancel") and type(caller.f_locals.get("self")).__name__ == GATHER_CLASS


def is_completing(caller):
    # type: (FrameType) -> bool
    """Whether the caller of a Future's ``result()`` may be a ``gather`` that collects its results."""
    return not CAN_RECOGNIZE or _runs(caller, GATHER_CALLBACK)


def has_pending_cancellation(task):
    # type: (Any) -> bool
    """Whether `task` will get a CancelledError when it resumes."""
    must_cancel = getattr(task, "_must_cancel", None)
    # The public counter, since Python 3.11, also includes cancellations that the task has caught.
    return task.cancelling() > 0 if must_cancel is None else must_cancel


def _runs(frame, function):
    # type: (FrameType, str) -> bool
    return frame.f_code.co_name == function and frame.f_globals.get("__name__") == "asyncio.tasks"
