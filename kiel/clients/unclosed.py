"""Clients that are never closed: a program that ends is told what that costs."""
import atexit
import sys
import warnings
import weakref

from kiel import futures, process

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, MutableSet  # noqa: F401

# How long the end of asyncio.run() waits for a close() that is in progress
CLOSE_SECONDS = 3.0

_connected = weakref.WeakSet()  # type: MutableSet[Any]


class _Goodbye(object):
    """What asyncio takes for an asynchronous generator: before ``asyncio.run`` closes its loop it awaits ``aclose()``.

    It is the only moment at which a client that nobody closes can still send something. (Tornado's loops have none.)
    """

    def __init__(self, client):
        # type: (Any) -> None
        self._client = client

    def aclose(self):
        # type: () -> Any
        if self._client.closing:
            # A close() whose caller was cancelled may still be flushing, committing or leaving its group.
            return futures.ended([futures.keep_quiet(futures.within(CLOSE_SECONDS, self._client._close_ended))])
        return self._client._before_loop_closes()


def watch(client):
    # type: (Any) -> Any
    """The client is connected: unless it is closed, its ``_end_unclosed`` is called before the process ends.

    Before its loop is closed ``_before_loop_closes`` is called, if the client keeps what this gives.
    """
    _connected.add(client)
    hooks = sys.get_asyncgen_hooks() if hasattr(sys, "get_asyncgen_hooks") else None
    if hooks is None or hooks.firstiter is None:
        return None
    goodbye = _Goodbye(client)
    hooks.firstiter(goodbye)  # type: ignore[arg-type]
    return goodbye


def forget(client):
    # type: (Any) -> None
    _connected.discard(client)


def warn(client):
    # type: (Any) -> None
    """The client isn't used any more, and was never closed. (Python shows this with ``-X dev`` alone.)"""
    name = type(client).__name__
    warnings.warn("a %s was garbage-collected without close()" % name, ResourceWarning, source=client)  # noqa: F821


@atexit.register
def _tell():
    # type: () -> None
    for client in list(_connected):
        # (A forked child has copies of its parent's.)
        if client._process == process.current_id():
            client._end_unclosed()
