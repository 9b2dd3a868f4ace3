"""Decides how a child that is forked under ``run_until_stopped`` reacts to the stop signals.

Two cases have no fork hook. With the "spawn" start method, a signal right after ``start()`` can reach the parent's
event loop, unless Python uses ``vfork()``, as it does on Linux since 3.10. On Python 2.7, a child can miss a signal
that arrives before it first runs, and a child of a plain ``os.fork()`` reacts only when it next runs Python code.
"""

import os
import signal
import threading
from typing import Any

from kiel.signals import STOP_SIGNALS, install_restarting

_active: list[ChildSignals] = []
_forking = threading.local()  # ``blocked`` has the signals that kiel has blocked for this thread's fork


class ChildSignals:
    """Applies to the forks between `start` and `stop`. Create it before kiel installs its handlers.

    By default, a child keeps kiel's handlers, which do nothing there. Ctrl-C and systemd signal every process, and the
    parent may wait for the child's work. With `resets`, the child gets the handlers that kiel replaced.
    """

    def __init__(self, resets: bool) -> None:
        self._resets = resets
        self._process_id = os.getpid()
        self._replaced = _handlers()
        self._installed: dict[int, Any] = {}

    def start(self) -> None:
        self.note_installed()
        _active.append(self)

    def stop(self) -> None:
        if self in _active:
            _active.remove(self)

    def note_installed(self) -> None:
        """Remember the current handlers as kiel's. A child keeps one that the application installs later."""
        self._installed = _handlers()

    def apply_in_child(self) -> None:
        for number, handler in _handlers().items():
            if self._resets and handler == self._installed[number]:
                signal.signal(number, self._replaced[number])

    def _reset_on_arrival(self, number: int) -> None:
        """Make a child that has run no fork hook restore the signal's handler when that signal arrives."""
        in_parent = _handlers()[number]

        def handle(*arguments: object) -> None:
            if os.getpid() == self._process_id:
                in_parent(*arguments)
            else:
                signal.signal(number, self._replaced[number])
                os.kill(os.getpid(), number)

        install_restarting(number, handle)


def _handlers() -> dict[int, Any]:
    """Python reports a handler that C code installed as None, and cannot restore it."""
    return {number: signal.getsignal(number) or signal.SIG_DFL for number in STOP_SIGNALS}


def _block() -> None:
    """Keep a signal to the new child pending until its hook has run. It would otherwise be lost, or stop the parent."""
    if _active:
        already_blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [])
        _forking.blocked = set(STOP_SIGNALS) - already_blocked
        signal.pthread_sigmask(signal.SIG_BLOCK, _forking.blocked)


def _unblock() -> None:
    blocked = vars(_forking).pop("blocked", None)
    if blocked:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, blocked)


def _after_fork_in_child() -> None:
    if _active:
        # Before Python 3.12, a child passes its signals to the parent's event loop, which would then shut down.
        signal.set_wakeup_fd(-1)
    while _active:
        _active.pop().apply_in_child()
    _unblock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_after_fork_in_child)
