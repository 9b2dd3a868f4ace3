"""Detects the events that start a graceful shutdown."""

import asyncio
import os
import signal
from typing import Any

from tornado import ioloop, process
from tornado.concurrent import Future

from kiel.runtime import clock, signals
from kiel.runtime.loop_affinity import original_parent_id
from kiel.shutdown.child_signals import ChildSignals
from kiel.shutdown.sigterm_repeats import SigtermRepeats

# Poll interval for the parent process, which forwards no signal if it is killed.
PARENT_POLL_SECONDS = 1.0


class StopTrigger:
    """A context manager that returns a Future of the reason to stop: a signal, a finished task or the parent's exit.

    From then until the block ends, a signal ends the process immediately, unless it only repeats a SIGTERM.
    Afterwards, Python's default handlers apply.
    """

    def __init__(self, tasks: list[Future[Any]], reset_child_signals: bool = False) -> None:
        self._signal_loop = asyncio.get_running_loop()
        self._tasks = tasks
        self._child_signals = ChildSignals(reset_child_signals)
        self._sigterm_repeats = SigtermRepeats()
        self._parent_id = original_parent_id()
        self._parent_poll = clock.Alarm(ioloop.IOLoop.current(), self._check_parent)
        self._reason: Future[str] = Future()

    def __enter__(self) -> Future[str]:
        try:
            for number in signals.STOP_SIGNALS:
                signals.add_handler(self._signal_loop, number, self._on_signal)
        except (RuntimeError, ValueError) as error:  # The type depends on the event loop.
            text = "run_until_stopped() cannot install its signal handlers (%s); in a thread, use kiel.shut_down()"
            raise type(error)(text % error) from error
        self._child_signals.start()
        for task in self._tasks:
            task.add_done_callback(lambda _: self._trigger("an application task finished"))
        # Only forked workers watch their parent; other processes may outlive theirs.
        if process.task_id() is not None:
            self._parent_poll.set_in(PARENT_POLL_SECONDS)
        return self._reason

    def __exit__(self, *exc_info: object) -> None:
        self._parent_poll.stop()
        self._sigterm_repeats.stop()
        handler = self._sigterm_repeats.application_handler()
        for number in signals.STOP_SIGNALS:
            signals.remove_handler(self._signal_loop, number)
        if handler is not None:
            # The event loop has also reset this handler, which outlasts every other kind of shutdown.
            signal.signal(signal.SIGTERM, handler)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        self._child_signals.stop()

    def _on_signal(self, number: int) -> None:
        self._trigger("received %s" % signals.STOP_SIGNALS[number], is_sigterm=number == signal.SIGTERM)

    def _check_parent(self) -> None:
        if os.getppid() == self._parent_id:
            self._parent_poll.set_in(PARENT_POLL_SECONDS)
        else:
            self._trigger("the parent process exited")

    def _trigger(self, reason: str, is_sigterm: bool = False) -> None:
        if self._reason.done():
            return
        self._parent_poll.stop()
        for number in signals.STOP_SIGNALS:
            if is_sigterm and number == signal.SIGTERM:
                self._sigterm_repeats.start()
            else:
                signals.remove_handler(self._signal_loop, number)
        # Python's own KeyboardInterrupt would have asyncio.run wait for clients that are being closed.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        self._child_signals.note_installed()
        self._reason.set_result(reason)
