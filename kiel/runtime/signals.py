"""Signal handlers that run on an event loop."""

import asyncio
import signal
from collections.abc import Callable

# {number: name}. Windows delivers no SIGTERM from another process; its service managers send Ctrl-C or Ctrl-Break.
STOP_SIGNALS = {getattr(signal, name): name for name in ("SIGINT", "SIGTERM", "SIGBREAK") if hasattr(signal, name)}


def install_restarting(number: int, handler: Callable[..., None]) -> None:
    """Install a handler that does not make a blocking call, such as a database query, fail with EINTR."""
    signal.signal(number, handler)
    if hasattr(signal, "siginterrupt"):  # not on Windows
        signal.siginterrupt(number, False)


def add_handler(
    loop: asyncio.AbstractEventLoop, number: signal.Signals, callback: Callable[[signal.Signals], None]
) -> None:
    """Call ``callback(number)`` on the event loop when the signal arrives."""
    try:
        loop.add_signal_handler(number, callback, number)
    except NotImplementedError:
        signal.signal(number, lambda *_: loop.call_soon_threadsafe(callback, number))


def remove_handler(loop: asyncio.AbstractEventLoop, number: signal.Signals) -> None:
    """Restore Python's default reaction to the signal."""
    default = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
    try:
        loop.remove_signal_handler(number)
    except NotImplementedError:
        signal.signal(number, default)
