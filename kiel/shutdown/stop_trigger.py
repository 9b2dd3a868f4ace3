"""Detects the events that start a graceful shutdown."""

import os
import signal

from tornado import ioloop, process
from tornado.concurrent import Future

from kiel import clock, signals
from kiel.loop_affinity import original_parent_id

if False:  # Python 2.7 has no typing module.
    from typing import Any, List, Set  # noqa: F401

# Poll interval for the parent process, which forwards no signal if it is killed.
PARENT_POLL_SECONDS = 1.0

_watching = set()  # type: Set[StopTrigger]


def _detach_child():
    # type: () -> None
    """Before Python 3.12, a forked child passes its signals to the parent's event loop, which would then shut down.

    The child keeps the handlers. Ctrl-C and systemd signal every process, and the parent may wait for the child's work.
    """
    if _watching:
        _watching.clear()
        signal.set_wakeup_fd(-1)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_detach_child)


class StopTrigger(object):
    """A context manager that returns a Future of the reason to stop: a signal, a finished task or the parent's exit.

    From then until the block ends, a signal ends the process immediately. Afterwards, Python's default handlers apply.
    """

    def __init__(self, tasks):
        # type: (List[Future[Any]]) -> None
        loop = ioloop.IOLoop.current()
        self._signal_loop = getattr(loop, "asyncio_loop", loop)  # type: Any
        self._tasks = tasks
        self._parent_id = original_parent_id()
        self._parent_poll = clock.Alarm(loop, self._check_parent)
        self._reason = Future()  # type: Future[str]

    def __enter__(self):
        # type: () -> Future[str]
        for number in signals.STOP_SIGNALS:
            signals.add_handler(self._signal_loop, number, self._on_signal)
        _watching.add(self)
        for task in self._tasks:
            task.add_done_callback(lambda _: self._trigger("an application task finished"))
        # Only forked workers watch their parent; other processes may outlive theirs.
        if process.task_id() is not None:
            self._parent_poll.set_in(PARENT_POLL_SECONDS)
        return self._reason

    def __exit__(self, *exc_info):
        # type: (*object) -> None
        self._stop_watching()
        signal.signal(signal.SIGINT, signal.default_int_handler)

    def _on_signal(self, number):
        # type: (int) -> None
        self._trigger("received %s" % signals.STOP_SIGNALS[number])

    def _check_parent(self):
        # type: () -> None
        if os.getppid() == self._parent_id:
            self._parent_poll.set_in(PARENT_POLL_SECONDS)
        else:
            self._trigger("the parent process exited")

    def _trigger(self, reason):
        # type: (str) -> None
        if self._reason.done():
            return
        self._stop_watching()
        # Python's own KeyboardInterrupt would have asyncio.run wait for clients that are being closed.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        self._reason.set_result(reason)

    def _stop_watching(self):
        # type: () -> None
        _watching.discard(self)
        self._parent_poll.stop()
        for number in signals.STOP_SIGNALS:
            signals.remove_handler(self._signal_loop, number)
