"""Moves the log records of a producer's thread to another thread.

A logging handler that produces holds its lock while it waits for the producer's thread. That thread would wait for the
same lock as soon as it logged the outage.
"""

import contextvars
import functools
import logging

from kiel.blocking.threads import Worker
from kiel.runtime import escaping

log = escaping.logger(__package__)

# Further log records are dropped and counted while this many wait for a handler.
MAX_QUEUED = 10000

_current: contextvars.ContextVar[LogQueue | None] = contextvars.ContextVar("kiel.log_queue", default=None)


def _divert(record: logging.LogRecord) -> bool:
    """A logger's filter, which does nothing in the application's threads."""
    queue = _current.get()
    if queue is not None:
        queue.put(record)
    return queue is None


class LogQueue:
    """Passes log records to their loggers in the thread of ``worker``."""

    def __init__(self) -> None:
        self.worker = Worker("kiel-producer-logging")
        self._dropped = 0
        self._reported = 0

    def capture(self) -> None:
        """Queue what the current context logs from now on."""
        # Token providers log through other libraries, such as botocore, and filters are not inherited.
        for logger in [logging.root, *list(logging.root.manager.loggerDict.values())]:
            if isinstance(logger, logging.Logger) and _divert not in logger.filters:
                # As the first filter, it makes the others run only once. Another thread may be reading the list.
                logger.filters = [_divert, *logger.filters]
        _current.set(self)

    def put(self, record: logging.LogRecord) -> None:
        if len(self.worker.calls) < MAX_QUEUED:
            self.worker.submit(functools.partial(self._handle, record))
        else:
            self._dropped += 1

    def _handle(self, record: logging.LogRecord) -> None:
        try:
            (logging.root if record.name == "root" else logging.getLogger(record.name)).handle(record)
            dropped = self._dropped - self._reported
            if dropped and len(self.worker.calls) < MAX_QUEUED / 2:
                self._reported += dropped
                log.warning("%d log records were dropped because a logging handler was blocked", dropped)
        except Exception:  # the application's handler may raise anything
            logging.Handler().handleError(record)
