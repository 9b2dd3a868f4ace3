"""Validates the arguments of ``process()``."""

import concurrent.futures
import inspect
import random
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any

from tornado import gen

from kiel import settings
from kiel.consuming.fetching import failure_actions
from kiel.exc import ConfigurationError
from kiel.handlers.failures.error_classifier import ErrorClassifier
from kiel.handlers.failures.failure_topic_names import FailureTopicNames, check_template
from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.circuit_breaker import CircuitBreaker
from kiel.runtime import backoff, clock

ORDERINGS = ("key", "partition", "unordered")


class Options:
    """The validated arguments of process(). Raises ConfigurationError if one is invalid.

    `arguments` has every parameter of ``GroupConsumer.process``, whose signature holds the defaults.
    Times are in seconds, except ``retry_later``, which is in ms.
    """

    def __init__(self, group_name: str, arguments: Mapping[str, Any]) -> None:
        def required[T](name: str, check: Callable[..., T], *limits: Any) -> T:
            return check(name, arguments[name], *limits)

        def optional[T](name: str, check: Callable[..., T], *limits: Any) -> T | None:
            return None if arguments[name] is None else required(name, check, *limits)

        self._backoff_ms = required("backoff_ms", settings.number, 1)
        self._backoff_max_ms = required("backoff_max_ms", settings.number, 1)
        self.classify = ErrorClassifier(arguments["dont_retry"], arguments["outage_errors"]).classify
        self.concurrency = required("concurrency", settings.whole, 1)
        self.ordering = required("ordering", settings.one_of, ORDERINGS)
        self.timeout = required("handler_timeout_ms", settings.number, 1) / 1000.0
        self.max_attempts = required("max_attempts", settings.whole, 1)
        self.on_failure = required("on_failure", failure_actions.check)
        self.retry_later = _delays(arguments["retry_later_ms"], self.ordering)
        self.batch_size: int | None = optional("batch_size", settings.whole, 1)
        self.batch_wait = required("batch_wait_ms", settings.number, 0) / 1000.0
        self.on_event = optional("on_event", settings.function)
        self.executor = _executor(arguments["executor"])
        self.rate: float | None = optional("max_records_per_second", settings.number, 0.0001)
        self.names = FailureTopicNames(
            group_name,
            check_template("retry_topic", arguments["retry_topic"], has_delay=True),
            check_template("dead_letter_topic", arguments["dead_letter_topic"], has_delay=False),
        )
        self._threshold = optional("circuit_breaker_threshold", settings.whole, 1)
        self._max_open_ms = optional("circuit_breaker_max_open_ms", settings.number, 1)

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


def check_handler(handler: object, executor: concurrent.futures.Executor | None) -> Callable[..., Any]:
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


def _delays(given: Any, ordering: str) -> list[int]:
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


def _executor(executor: object) -> concurrent.futures.Executor | None:
    if executor is None:
        return None
    if not isinstance(executor, concurrent.futures.Executor):
        raise ConfigurationError("executor must be a ThreadPoolExecutor, not %s" % settings.describe(executor))
    if isinstance(executor, concurrent.futures.ProcessPoolExecutor):
        raise ConfigurationError("executor must use threads; for processes, return pool.submit(...) from the handler")
    return executor
