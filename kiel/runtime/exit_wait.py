"""How long an unclosed producer delays the end of ``asyncio.run()`` or of the process.

It waits as long as ``close()`` does by default. Nobody has asked for this wait, so after a second it logs what it waits
for. From then on, a stop signal ends the wait even if the application's handler, which still runs, only sets a flag.
"""

import contextlib
import math
import signal
from collections.abc import Callable, Sequence
from types import FrameType
from typing import Any, Self

from tornado import gen
lazy from tornado.concurrent import Future

from kiel import settings
from kiel.runtime import clock, escaping, futures
from kiel.runtime.signals import STOP_SIGNALS

log = escaping.logger(__name__)

# The default timeout of close()
TIMEOUT_MS = 30000
NOTICE_SECONDS = 1.0
POLL_SECONDS = 0.05

# Returns whether no record can reach these bootstrap servers any more. The code that runs them may set it.
are_servers_gone: Callable[[Sequence[tuple[str, int]]], bool] | None = None


class ExitWait:
    """A context manager for one producer's wait, which begins when it is created.

    :param brokers: the producer's bootstrap servers, as (host, port)
    """

    def __init__(self, brokers: Sequence[tuple[str, int]]) -> None:
        self._brokers = brokers
        self._notice_at = clock.now() + NOTICE_SECONDS
        self.deadline = clock.now() + TIMEOUT_MS / 1000
        self.is_interrupted = False
        self.has_ended = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.has_ended = True
        for number in STOP_SIGNALS:
            _restore_handler(number)

    @property
    def remaining_seconds(self) -> float:
        if self.is_interrupted or (are_servers_gone is not None and are_servers_gone(self._brokers)):
            return 0.0
        return max(0.0, self.deadline - clock.now())

    def announce_if_due(self, describe: Callable[[], str]) -> None:
        """Log once that the producer waits for ``describe()``."""
        if clock.now() < self._notice_at:
            return
        self._notice_at = math.inf
        for number in STOP_SIGNALS:
            _wrap_handler(number, self)
        log.warning(
            "an unclosed producer of %s is waiting up to %d s for %s; Ctrl-C or SIGTERM ends the wait",
            ",".join(settings.address_text(*each) for each in self._brokers),
            math.ceil(self.deadline - clock.now()),
            describe(),
        )

    @gen.coroutine
    def until(self, work: Future[Any], describe: Callable[[], str]) -> Any:
        """Wait until `work` has ended or no time remains. The outcome of `work` is discarded."""
        ended = futures.Bell()
        futures.keep_quiet(work).add_done_callback(lambda _: ended.ring())
        while not work.done() and self.remaining_seconds:
            self.announce_if_due(describe)
            yield ended.wait(min(POLL_SECONDS, self.remaining_seconds))


class _SignalHandler:
    """Interrupts a wait, and calls the handler that it has replaced."""

    def __init__(self, wait: ExitWait, previous: Callable[[int, FrameType | None], Any]) -> None:
        self.wait = wait
        self.previous = previous

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self.wait.is_interrupted = True
        self.previous(number, frame)


def _wrap_handler(number: int, wait: ExitWait) -> None:
    """The default reactions end the wait already, and an ignored signal stays ignored."""
    handler = signal.getsignal(number)
    if callable(handler) and handler is not signal.default_int_handler:
        _set_handler(number, _SignalHandler(wait, handler))


def _restore_handler(number: int) -> None:
    """Several producers can wait at once, and end in any order."""
    current = handler = signal.getsignal(number)
    while isinstance(handler, _SignalHandler) and handler.wait.has_ended:
        handler = handler.previous
    if handler is not current:
        _set_handler(number, handler)


def _set_handler(number: int, handler: Any) -> None:
    with contextlib.suppress(ValueError):  # Only the main thread of the main interpreter receives signals.
        signal.signal(number, handler)
