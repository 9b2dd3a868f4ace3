"""Signal handlers that run on an asyncio event loop, also where the loop has no ``add_signal_handler``."""

from __future__ import absolute_import

import signal

if False:  # Python 2.7 has no typing module.
    import asyncio  # noqa: F401
    from typing import Callable  # noqa: F401

# Windows delivers no SIGTERM from another process. Its service managers send Ctrl-C or Ctrl-Break (SIGBREAK).
STOP_SIGNALS = tuple(getattr(signal, name) for name in ("SIGINT", "SIGTERM", "SIGBREAK") if hasattr(signal, name))


def add_handler(loop, number, callback):
    # type: (asyncio.AbstractEventLoop, signal.Signals, Callable[[signal.Signals], None]) -> None
    """Call ``callback(number)`` on the event loop when the signal arrives."""
    try:
        loop.add_signal_handler(number, callback, number)
    except NotImplementedError:
        signal.signal(number, lambda *_: loop.call_soon_threadsafe(callback, number))


def remove_handler(loop, number):
    # type: (asyncio.AbstractEventLoop, signal.Signals) -> None
    """Restore Python's default reaction to the signal."""
    try:
        loop.remove_signal_handler(number)
    except NotImplementedError:
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
