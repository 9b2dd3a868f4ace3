"""The exit and fork hooks that ``import kiel`` registers. The modules that need them load later, at their first use.

Every program pays for this module, so it must not import asyncio or Tornado.
"""

import atexit
import os
import sys
from collections.abc import Callable

# An import in a `try` block is never lazy.
try:
    # shut_down() needs this module, and an exit function cannot import it. It imports logging, whose exit function
    # closes the handlers, and must therefore be registered before kiel's.
    import concurrent.futures.thread  # noqa: F401
except RuntimeError:
    # Python is already exiting. The clients themselves work without it.
    pass

# The process that has registered the exit function
IMPORTING_PROCESS_ID = os.getpid()

# This process and its parent
process_ids = [os.getpid(), os.getppid()]
# `exit_hooks.watch_process` sets this before a client starts any work.
end_clients: Callable[[], None] | None = None


def _note_fork() -> None:
    process_ids[:] = os.getpid(), process_ids[0]


def _at_exit() -> None:
    if end_clients is not None:
        end_clients()


class _AfterExitFunctions:
    """Calls `_at_exit` when atexit releases its arguments, which it does after the last exit function."""

    def __del__(self) -> None:
        _at_exit()


if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(after_in_child=_note_fork)

if sys.get_lazy_imports() == "all" or "kiel" in sys.lazy_modules:
    # The application may have registered exit functions between its import statement and now, and they must run first.
    atexit.register(id, _AfterExitFunctions())
else:
    atexit.register(_at_exit)
