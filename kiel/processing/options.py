"""Validates the arguments of ``process()``."""

from __future__ import annotations

import concurrent.futures
import inspect
import random
import sys
import time
from typing import TYPE_CHECKING, Any, Callable, List, Optional, Sequence, TypeVar, Union

from tornado import gen

from kiel import backoff, clock, settings
from kiel.exc import ConfigurationError
from kiel.processing import events
from kiel.processing.backoff_scheduler import BackoffScheduler
from kiel.processing.circuit_breaker import CircuitBreaker
from kiel.processing.error_classifier import ErrorClassifier
from kiel.processing.failure_topic_names import FailureTopicNames, check_template

if TYPE_CHECKING:
    from kiel.processing.client_interfaces import GroupClient

ORDERINGS = ("key", "partition", "unordered")
DEAD_LETTER = "dead-letter"
ON_FAILURE = (DEAD_LETTER, "skip", "raise")

N = TypeVar("N", int, float)


class Options:
    """The validated arguments of process(). Raises ConfigurationError if one is invalid.

    Times are in seconds, except ``retry_later``, which is in ms.
    """

    def __init__(
        self,
        consumer: GroupClient,
        concurrency: int,
        ordering: str,
        timeout_ms: float,
        max_attempts: int,
        backoff_ms: float,
        backoff_max_ms: float,
        dont_retry: object,
        on_failure: Union[str, Callable[..., Any]],
        retry_later_ms: Union[int, Sequence[int]],
        batch_size: Optional[int],
        batch_wait_ms: float,
        on_event: Optional[Callable[[events.ProcessingEvent], Any]],
        executor: object,
        max_records_per_second: Optional[float],
        retry_topic: Optional[str],
        dead_letter_topic: Optional[str],
        circuit_breaker_threshold: Optional[int],
        circuit_breaker_max_open_ms: Optional[float],
        outage_errors: object,
    ) -> None:
        self._backoff_ms = settings.number("backoff_ms", backoff_ms, 1)
        self._backoff_max_ms = settings.number("backoff_max_ms", backoff_max_ms, 1)
        self.classify = ErrorClassifier(dont_retry, outage_errors).classify
        self.concurrency = settings.whole("concurrency", concurrency, 1)
        self.ordering = settings.one_of("ordering", ordering, ORDERINGS)
        self.timeout = settings.number("timeout_ms", timeout_ms, 1) / 1000.0
        self.max_attempts = settings.whole("max_attempts", max_attempts, 1)
        self.on_failure = on_failure if callable(on_failure) else settings.one_of("on_failure", on_failure, ON_FAILURE)
        self.retry_later = _delays(retry_later_ms, ordering)
        self.batch_size = _optional(settings.whole, "batch_size", batch_size, 1)
        self.batch_wait = settings.number("batch_wait_ms", batch_wait_ms, 0) / 1000.0
        self.on_event = settings.function("on_event", on_event)
        self.executor = _executor(executor)
        self.rate = _optional(settings.number, "max_records_per_second", max_records_per_second, 0.0001)
        self.names = FailureTopicNames(
            consumer.group_name,
            check_template("retry_topic", retry_topic, has_delay=True),
            check_template("dead_letter_topic", dead_letter_topic, has_delay=False),
        )
        self._threshold = _optional(settings.whole, "circuit_breaker_threshold", circuit_breaker_threshold, 1)
        self._max_open_ms = _optional(settings.number, "circuit_breaker_max_open_ms", circuit_breaker_max_open_ms, 1)

    def backoff(self, failures: int) -> float:
        """Return the delay after this many failures, from 1."""
        return backoff.delay(failures - 1, self._backoff_ms, self._backoff_max_ms, random.random()) / 1000.0

    @property
    def slots(self) -> int:
        """The number of records that can be in handlers at once."""
        return self.concurrency * (self.batch_size or 1)

    @property
    def threads(self) -> int:
        """The executor's size, for which there is no public attribute. Where that is unknown, it is unlimited."""
        return getattr(self.executor, "_max_workers", sys.maxsize)

    def new_schedule(self) -> BackoffScheduler:
        breaker = CircuitBreaker(self.backoff, self._threshold, self._max_open_ms and self._max_open_ms / 1000.0)
        return BackoffScheduler(self.backoff, breaker, self.rate, lambda when: time.time() + when - clock.now())


def _optional(check: Callable[[str, Any, Any], N], name: str, value: Optional[N], minimum: N) -> Optional[N]:
    return None if value is None else check(name, value, minimum)


def check_handler(handler: object, executor: Optional[concurrent.futures.Executor]) -> Callable[..., Any]:
    """Return `handler`, or raise ConfigurationError if it cannot be called."""
    if inspect.iscoroutine(handler):
        handler.close()
        name = handler.__name__
        raise ConfigurationError("pass the handler itself: process(%s), not process(%s(...))" % (name, name))
    if not callable(handler):
        raise ConfigurationError("the handler must be callable, not %s" % settings.describe(handler))
    if executor is not None and (inspect.iscoroutinefunction(handler) or gen.is_coroutine_function(handler)):
        raise ConfigurationError("an executor runs plain functions, but the handler is a coroutine; remove executor")
    return handler


def _delays(given: Any, ordering: str) -> List[int]:
    """Validate `retry_later_ms` and return it as an ascending list."""
    delays = list(given) if isinstance(given, (tuple, list)) else [given]
    for delay in delays:
        settings.whole("retry_later_ms", delay, 1)
    if delays != sorted(set(delays)):
        raise ConfigurationError("retry_later_ms must be strictly increasing, not %r" % (given,))
    if delays and ordering == "partition":
        text = "retry topics would break ordering='partition'; remove retry_later_ms or use ordering='key'"
        raise ConfigurationError(text)
    return delays


def _executor(executor: object) -> Optional[concurrent.futures.Executor]:
    if executor is None:
        return None
    if not isinstance(executor, concurrent.futures.Executor):
        raise ConfigurationError("executor must be a ThreadPoolExecutor, not %s" % settings.describe(executor))
    if isinstance(executor, concurrent.futures.ProcessPoolExecutor):
        raise ConfigurationError("executor must use threads; for processes, return pool.submit(...) from the handler")
    return executor
