"""Cleanup and warnings for clients that the application never closes."""

import atexit
import sys
import warnings
import weakref

from kiel import futures, process

if False:  # Python 2.7 has no typing module.
    from typing import Any, List, MutableSet  # noqa: F401

# How long the end of asyncio.run() waits for a close() that is in progress
CLOSE_SECONDS = 3.0

_connected = weakref.WeakSet()  # type: MutableSet[Any]
_members = []  # type: List[MutableSet[Any]]  # one set, once the reload hook is installed


class _ShutdownHook(object):
    """Poses as an asynchronous generator, so that ``asyncio.run`` awaits ``aclose()`` before it closes the loop.

    This is an unclosed client's only chance to send anything. Tornado's loops have no such hook.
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
    """Register a connected client. Unless it is closed, its ``_end_unclosed`` is called at process exit.

    If the client keeps the returned object, its ``_before_loop_closes`` is called before the event loop closes.
    """
    _connected.add(client)
    hooks = sys.get_asyncgen_hooks() if hasattr(sys, "get_asyncgen_hooks") else None
    if hooks is None or hooks.firstiter is None:
        return None
    hook = _ShutdownHook(client)
    hooks.firstiter(hook)  # type: ignore[arg-type]
    return hook


def leave_before_reload(member):
    # type: (Any) -> None
    """Have Tornado's autoreload call the group member's ``_before_reload``. It runs neither close() nor atexit."""
    if not _members:
        from tornado import autoreload

        _members.append(weakref.WeakSet())
        autoreload.add_reload_hook(_before_reload)
    _members[0].add(member)


def _before_reload():
    # type: () -> None
    for member in list(_members[0]):
        if not member.closing and member._process == process.current_id() and member._is_on_loop():
            member._before_reload()


def forget(client):
    # type: (Any) -> None
    _connected.discard(client)


def warn(client):
    # type: (Any) -> None
    """Emit a ResourceWarning for a discarded, unclosed client. Python hides it by default; ``-X dev`` shows it."""
    name = type(client).__name__
    warnings.warn("a %s was garbage-collected without close()" % name, ResourceWarning, source=client)  # noqa: F821


@atexit.register
def _report_unclosed():
    # type: () -> None
    for client in list(_connected):
        # A forked child holds copies of its parent's clients.
        if client._process == process.current_id():
            client._end_unclosed()
