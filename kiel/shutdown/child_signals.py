"""Gives a forked child the signal handlers that kiel has replaced in its parent.

With kiel's handlers, the child would ignore ``terminate()``, and could pass the signal to its parent's event loop.
"""

import contextlib
import errno
import functools
import os
import signal
import sys
import threading

from kiel.signals import STOP_SIGNALS

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, Iterator, Set, Tuple  # noqa: F401

EXECUTOR_MODULE = "concurrent.futures.process"

# {signal: (the application's handler, kiel's handler)}
_replaced = {}  # type: Dict[int, Tuple[Any, Any]]
# {id of a forking thread: its signal mask}
_masks = {}  # type: Dict[int, Set[int]]
_has_fork_hooks = False


@contextlib.contextmanager
def replacing_handlers():
    # type: () -> Iterator[None]
    """Children do not inherit the handlers that this block installs."""
    global _has_fork_hooks
    if hasattr(os, "fork") and not _has_fork_hooks:
        _has_fork_hooks = True
        _add_fork_hooks()
    before = {number: _application_handler(number) for number in STOP_SIGNALS}
    yield
    for number, handler in before.items():
        _replaced[number] = handler, signal.getsignal(number)


def forget_handlers():
    # type: () -> None
    """kiel has removed its handlers."""
    _replaced.clear()


def _application_handler(number):
    # type: (int) -> Any
    """Return the handler that kiel replaced, unless the application has installed another since."""
    current = signal.getsignal(number)
    previous, installed = _replaced.get(number, (current, current))
    handler = previous if current == installed else current
    # Python reports a handler that C code installed as None, and cannot restore it.
    return signal.SIG_DFL if handler is None else handler


def _restore_handlers():
    # type: () -> None
    # The parent's event loop reads this descriptor.
    signal.set_wakeup_fd(-1)
    restored = {}
    for number, (_, installed) in _replaced.items():
        if signal.getsignal(number) != installed:
            continue
        handler = _application_handler(number)
        # Ctrl-C reaches the whole process group. A KeyboardInterrupt would abort the work that the parent waits for.
        if (number, handler) != (signal.SIGINT, signal.default_int_handler):
            signal.signal(number, handler)
            restored[number] = handler
    forget_handlers()
    if EXECUTOR_MODULE in sys.modules:
        from multiprocessing import util

        # The child learns its role only after the fork, when multiprocessing starts it.
        # A hook stays registered as long as its first argument lives.
        util.register_after_fork(_protect_executor_worker, functools.partial(_protect_executor_worker, restored))


def _protect_executor_worker(restored, _):
    # type: (Dict[int, Any], object) -> None
    """systemd sends SIGTERM to every process, and one dead worker fails all the jobs that the parent waits for.

    Unlike a Pool, a ProcessPoolExecutor needs no signal to shut down, unless a worker has crashed.
    """
    target = getattr(sys.modules["multiprocessing"].current_process(), "_target", None)
    if getattr(target, "__module__", None) != EXECUTOR_MODULE:
        return
    with replacing_handlers():
        for number, handler in restored.items():
            if signal.getsignal(number) == handler:
                # SIG_IGN would also apply to the programs that a job executes.
                signal.signal(number, lambda *_: None)
                signal.siginterrupt(number, False)


if sys.version_info >= (3,):

    def _add_fork_hooks():
        # type: () -> None
        os.register_at_fork(before=_block_signals, after_in_parent=_unblock_signals, after_in_child=_start_child)

    def _block_signals():
        # type: () -> None
        """The parent may signal the child before that has restored its handlers."""
        if _replaced:
            _masks[threading.get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)

    def _unblock_signals():
        # type: () -> None
        mask = _masks.pop(threading.get_ident(), None)
        if mask is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _start_child():
        # type: () -> None
        if _replaced:
            _restore_handlers()
        _unblock_signals()

else:

    def _add_fork_hooks():
        # type: () -> None
        """Python 2.7 has no fork hooks. A handler cannot check the process id, as a blocked child never runs it."""
        fork = os.fork
        os.fork = lambda: _fork_and_restore(fork) if _replaced else fork()

    def _fork_and_restore(fork):
        # type: (Any) -> int
        """Python 2.7 cannot block signals, so the parent waits until the child has restored its handlers."""
        reader, writer = os.pipe()
        try:
            try:
                child_id = fork()
                if child_id == 0:
                    _restore_handlers()
                    os.write(writer, b".")
            finally:
                os.close(writer)
            if child_id != 0:
                _wait_for_byte(reader)
        finally:
            os.close(reader)
        return child_id

    def _wait_for_byte(descriptor):
        # type: (int) -> None
        while True:
            try:
                os.read(descriptor, 1)
                return
            except OSError as error:
                if error.errno != errno.EINTR:
                    raise
