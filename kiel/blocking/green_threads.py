"""Lets an asyncio event loop run in a green thread of gevent or eventlet.

Monkey-patching turns threads into greenlets that share one OS thread, and asyncio keeps its state per OS thread. Other
greenlets would therefore see kiel's event loop as theirs: Django would refuse their queries, and ``asyncio.run()`` too.
"""

import _thread
import asyncio
import contextlib
import os
import selectors
import sys
import threading
from collections.abc import Iterator
from typing import Any, NamedTuple


class _AsyncioState(NamedTuple):
    loop: asyncio.AbstractEventLoop | None = None
    task: asyncio.Task[Any] | None = None
    generator_hooks: tuple[Any, ...] = (None, None)


# {greenlet of an event loop: its state while it is suspended, or that of the other greenlets while it runs}
_hidden: dict[object, _AsyncioState] = {}
# The main greenlets of the OS threads whose switches are traced
_traced: set[object] = set()


def are_from_eventlet() -> bool:
    patcher = sys.modules.get("eventlet.patcher")
    return patcher is not None and patcher.is_monkey_patched("thread")


def _are_from_gevent() -> bool:
    gevent = sys.modules.get("gevent.monkey")
    return gevent is not None and gevent.is_module_patched("threading")


def are_in_use() -> bool:
    return _are_from_gevent() or are_from_eventlet()


def selector() -> selectors.BaseSelector:
    """Return a selector that suits a thread that starts now. kiel may have been imported before the patching."""
    gevent = sys.modules.get("gevent.monkey")
    if _are_from_gevent():
        from gevent.selectors import DefaultSelector
    elif are_from_eventlet():
        from eventlet.green.selectors import DefaultSelector
    elif gevent is not None:
        # gevent's selector belongs to the OS thread that creates it, and this one is for another.
        DefaultSelector = gevent.get_original("selectors", "DefaultSelector")
    else:
        from selectors import DefaultSelector
    return DefaultSelector()


def _main_greenlet() -> Any:
    """Return the main greenlet of this OS thread if the caller is a green thread, and otherwise None."""
    library = sys.modules.get("greenlet")
    found = None if library is None else library.getcurrent().parent
    while found is not None and found.parent is not None:
        found = found.parent
    return found


@contextlib.contextmanager
def own_asyncio_state() -> Iterator[None]:
    """Give the calling green thread its own running event loop, as an OS thread has.

    The state changes at every switch, because the event loop can also yield outside its selector, for example in a
    token provider.
    """
    main = _main_greenlet()
    if main is None:
        yield
        return
    library = sys.modules["greenlet"]
    if main not in _traced:
        _traced.add(main)
        previous = library.gettrace()

        def trace(event: str, origin_and_target: tuple[object, object]) -> None:
            for each in origin_and_target:
                if each in _hidden:
                    _hidden[each] = _exchange(_hidden[each])
            if previous is not None:
                previous(event, origin_and_target)

        library.settrace(trace)
    current = library.getcurrent()
    _hidden[current] = _exchange(_AsyncioState())
    try:
        yield
    finally:
        _exchange(_hidden.pop(current))


def _exchange(new: _AsyncioState) -> _AsyncioState:
    """Install `new` in this OS thread, and return the state that it replaces."""
    # ruff: noqa: SLF001  # asyncio exports these functions for other event loops, despite the underscores.
    loop = asyncio._get_running_loop()
    old = _AsyncioState(loop, None if loop is None else asyncio.current_task(loop), sys.get_asyncgen_hooks())
    if old.loop is not None and old.task is not None:
        asyncio._leave_task(old.loop, old.task)
    asyncio._set_running_loop(new.loop)
    if new.loop is not None and new.task is not None:
        asyncio._enter_task(new.loop, new.task)
    sys.set_asyncgen_hooks(*new.generator_hooks)
    return old


def forward_to_main(error: BaseException) -> bool:
    """Raise `error` in the main greenlet, and return whether the caller is a green thread.

    A signal handler runs in whichever greenlet is active, but its KeyboardInterrupt or SystemExit is the application's.
    """
    main = _main_greenlet()
    if main is not None:
        # The greenlet that throws is never resumed, so threading must not know of it.
        _thread.start_new_thread(main.throw, (error,))
    return main is not None


def suspend_if_forked(pid: int) -> None:
    """Never return in a child of process `pid`. A green thread survives a fork, and would repeat its parent's work."""
    if os.getpid() != pid:
        threading.Event().wait()
