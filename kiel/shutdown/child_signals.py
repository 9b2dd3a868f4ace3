"""Decides how a child process that starts under ``run_until_stopped`` reacts to the stop signals.

The "spawn" start method has no fork hook. Unless Python uses ``vfork()``, as it does on Linux, a signal right after
``start()`` can reach the parent's event loop.
"""

import multiprocessing
import os
import signal
import threading
from collections.abc import Callable
from typing import Any

from kiel.runtime.signals import STOP_SIGNALS, install_restarting

_active: list[ChildSignals] = []
_forking = threading.local()  # ``blocked`` has the signals that kiel has blocked for this thread's fork

_SETTING = "kiel_ignores_sigint"


class ChildSignals:
    """Applies to the children that start between `start` and `stop`. Create it before kiel installs its handlers.

    Ctrl-C and systemd signal every process, and the parent may wait for the child's work. By default, a forked child
    therefore keeps kiel's handlers, which do nothing there. A "forkserver" or "spawn" child ignores only SIGINT, so
    that ``terminate()`` still ends it. With `resets`, a child gets the handlers that it would have without kiel.
    """

    def __init__(self, resets: bool) -> None:
        self._resets = resets
        self._replaced = _handlers()
        self._installed: dict[int, Any] = {}

    def start(self) -> None:
        self.note_installed()
        _active.append(self)
        if not self._resets:
            _inherited_settings()[_SETTING] = _IgnoreSigint()

    def stop(self) -> None:
        if self in _active:
            _active.remove(self)
        _inherited_settings().pop(_SETTING, None)

    def note_installed(self) -> None:
        """Remember the current handlers as kiel's. A child keeps one that the application installs later."""
        self._installed = _handlers()

    def apply_in_child(self) -> None:
        for number, handler in _handlers().items():
            if self._resets and handler == self._installed[number]:
                signal.signal(number, self._replaced[number])


class _IgnoreSigint:
    """Takes effect when a new child unpickles its Process object.

    The parent cannot always catch a worker's KeyboardInterrupt: Tornado raises it out of the event loop if a
    ``gen.coroutine`` is waiting for the job. An idle worker would exit, which fails the pool's other jobs.
    """

    def __reduce__(self) -> tuple[Callable[[], None], tuple[()]]:
        return _ignore_sigint, ()


def _ignore_sigint() -> None:
    # The child has imported the main module, which may have installed a handler.
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        # Unlike SIG_IGN, a function is not inherited by the programs that the child runs.
        install_restarting(signal.SIGINT, lambda *_: None)


def _inherited_settings() -> dict[str, Any]:
    """Return the dict that multiprocessing copies into each new Process. It has no public hook for all children."""
    settings: dict[str, Any] = vars(multiprocessing.current_process()).get("_config", {})
    return settings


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
    while _active:
        _active.pop().apply_in_child()
    _unblock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_after_fork_in_child)
