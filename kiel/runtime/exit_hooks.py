"""Cleanup and warnings for clients that the application never closes, or whose close() never finishes.

If the event loop stops during a consumer's ``close()``, the ``atexit`` hook warns of uncommitted offsets.

An unclosed consumer leaves its group at exit and before Tornado's autoreload (``debug=True``), unless it is a static
member. That commits nothing, and blocks for at most 2 s in total. An ``atexit`` function can still commit if you
register it after ``import kiel``; an earlier one runs too late, and its commit fails. A process that skips ``atexit``,
as after an unhandled SIGTERM, does not leave.

These hooks also run in the workers of ``multiprocessing`` and ``ProcessPoolExecutor``, with every start method. If kiel
is imported lazily, they run after all ``atexit`` functions, including ``logging.shutdown()``.
"""

import asyncio
import contextlib
import functools
import os
import sys
import threading
import warnings
import weakref
from collections.abc import Callable, MutableSet
from typing import Any
lazy from multiprocessing.util import Finalize

from tornado import gen
lazy from tornado import autoreload
lazy from tornado.concurrent import Future

from kiel.runtime import clock, escaping, futures, import_hooks, private_loop
from kiel.runtime.log_once import LogOnce
lazy from kiel.producing.exit_flush import ExitFlush
lazy from kiel.runtime.loop_affinity import LoopAffinity

log = escaping.logger(__name__)
_log_once = LogOnce(log)

# How long an exit or a reload waits for all members to leave their groups
LEAVE_SECONDS = 2.0
POLL_SECONDS = 0.01
# How long an unclosed client may write to its open connections once it can no longer receive responses
LAST_WRITE_SECONDS = 0.25

UNFINISHED_CLOSE = (
    "the event loop stopped before the client had closed. Await (or yield) close() or kiel.shut_down() before you "
    "stop the loop, or call loop.run_sync(client.close) afterwards"
)

_registered: MutableSet[ExitHooks] = weakref.WeakSet()
_has_reload_hook = False
# The process that is known to call `_at_exit`
_watched_process_id = import_hooks.IMPORTING_PROCESS_ID
# BlockingProducer's modules load at its first use. Their own exit function would run before the application's.
close_blocking_producers: Callable[[], None] | None = None


class ExitHooks:
    """Calls a connected client back when its event loop or its process ends. The client must keep a reference.

    :param before_loop_closes: awaited at the end of ``asyncio.run``, even after ``unregister``. Tornado's loops
        have no such hook
    :param at_exit: called when the process exits, after the ``exit_flush`` of a producer that has one
    """

    def __init__(self, before_loop_closes: Callable[[], Future[Any]], at_exit: Callable[[], None]) -> None:
        # asyncio takes this object for an asynchronous generator, and awaits its aclose().
        self.aclose = before_loop_closes
        self.at_exit = at_exit
        self.exit_flush: ExitFlush | None = None
        self.leave_group: Callable[[float], None] | None = None
        self.process_id: int | None = None

    def register(self) -> None:
        self.process_id = os.getpid()
        _registered.add(self)
        watch_process()
        hooks = sys.get_asyncgen_hooks()
        if hooks.firstiter is not None:
            try:
                hooks.firstiter(self)  # type: ignore[arg-type]
            except (AttributeError, TypeError) as error:
                text = "this event loop offers no hook for its end (%s); close() every client, or records may be lost"
                _log_once.warning(text, error)

    def unregister(self) -> None:
        _registered.discard(self)

    def leave_group_at_exit(self, home: LoopAffinity, leave: Callable[[float], None]) -> None:
        """Call ``leave(deadline)`` at exit, and before Tornado's autoreload, which skips atexit.

        `leave` may block until the deadline. It must not need the event loop, which may be closed.
        """
        global _has_reload_hook
        self.leave_group = functools.partial(_leave_group, home, leave)
        if not _has_reload_hook:
            _has_reload_hook = True
            autoreload.add_reload_hook(_leave_groups)


def watch_process() -> None:
    """Make sure that this process calls the exit hooks. Call it before a client starts any work."""
    global _watched_process_id
    import_hooks.end_clients = _at_exit
    # Another thread may be importing the package, which defines this name last.
    parent_process = getattr(sys.modules.get("multiprocessing"), "parent_process", None)
    if _watched_process_id != os.getpid() and parent_process is not None and parent_process() is not None:
        # Such a child clears the exit functions that it has inherited. It runs its finalizers after its own ones.
        Finalize(None, _at_exit, exitpriority=-1)
        _watched_process_id = os.getpid()


def is_polling_stopped() -> bool:
    """Return whether Tornado stops polling sockets when ``before_loop_closes`` is called.

    On Windows' default event loop, Tornado polls in a thread. The same generator hook stops that thread,
    and no public API restarts it.
    """
    return isinstance(asyncio.get_running_loop(), getattr(asyncio, "ProactorEventLoop", ()))


@gen.coroutine
def warn_unless_done(client: object, work: Future[Any], seconds: float) -> Any:
    """Wait for the last work of a client whose sockets are no longer polled."""
    try:
        yield futures.within(seconds, work)
    except gen.TimeoutError:
        log.warning(
            "%s cannot finish its requests after asyncio.run() ends on Windows' default event loop. "
            "Await its close() before the main coroutine returns.",
            type(client).__name__,
        )


def _own_hooks() -> list[ExitHooks]:
    """Return the hooks of this process. A forked child also holds copies of its parent's.

    The cached ``loop_affinity.process_id()`` would miss a fork by uWSGI, which does not call Python's hooks.
    """
    return [each for each in list(_registered) if each.process_id == os.getpid()]


def _leave_group(home: LoopAffinity, leave: Callable[[float], None], deadline: float) -> None:
    if not home.is_running_in_another_thread():
        leave(deadline)
        return
    # That thread is still using the client's sockets.
    finished = threading.Event()
    home.loop.add_callback(leave, deadline)
    home.loop.add_callback(finished.set)
    while clock.now() < deadline and home.is_running_in_another_thread():
        if finished.wait(POLL_SECONDS):
            return
    if clock.now() < deadline and not finished.is_set():
        # An exit function of the application has stopped that event loop.
        leave(deadline)


def _leave_groups() -> None:
    deadline = clock.now() + LEAVE_SECONDS
    for each in _own_hooks():
        if each.leave_group is not None:
            each.leave_group(deadline)


def _at_exit() -> None:
    try:
        if close_blocking_producers is not None:
            close_blocking_producers()
    finally:
        _end_clients()


def _end_clients() -> None:
    hooks = _own_hooks()
    flushes = [each.exit_flush for each in hooks if each.exit_flush is not None and each.exit_flush.is_needed]
    try:
        if flushes:
            private_loop.restore_dns()
            # Ctrl-C ends the wait, and each producer then logs its unsent records.
            with contextlib.suppress(KeyboardInterrupt):
                private_loop.run(lambda: gen.multi([each.run() for each in flushes]))
    finally:
        for each in hooks:
            each.at_exit()
        _leave_groups()


# The default is bound now, because a lazy import cannot resolve while Python finalizes the client.
def warn(client: object, emit: Callable[..., None] = warnings.warn) -> None:
    """Emit a ResourceWarning for a discarded, unclosed client. Python hides it by default; ``-X dev`` shows it."""
    name = type(client).__name__
    emit("a %s was garbage-collected without close()" % name, ResourceWarning, source=client)
