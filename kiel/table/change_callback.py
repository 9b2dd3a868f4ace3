"""Calls a Table's ``on_change``, and compares the contents before and after a reload."""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from kiel.runtime import awaitable_results, callback_errors, clock, escaping
from kiel.runtime.background_tasks import BackgroundTasks
from kiel.runtime.log_once import INTERVAL_SECONDS, LogOnce
from kiel.serde.record_deserializer import RunningCallback
from kiel.table.contents import Change

log = escaping.logger(__name__)


class ChangeCallback:
    """``running_since`` is when the current call began, or None between calls."""

    def __init__(self, topic: str, tasks: BackgroundTasks) -> None:
        self.running_since: float | None = None
        self._topic = topic
        self._tasks = tasks
        self._warnings = LogOnce(log, INTERVAL_SECONDS)

    async def call(
        self,
        on_change: Callable[..., object] | None,
        change: Change[Any, Any] | None,
        on_started: Callable[[], None] | None = None,
    ) -> None:
        """Wait for the callback, and log its error. Do nothing without a callback or a change.

        :param on_started: called once a coroutine has run up to its first suspension
        """
        if on_change is None or change is None:
            return
        self.running_since = clock.now()
        try:
            result = callback_errors.call("on_change", on_change, *change)
            awaitable_results.refuse_generator("on_change", result)
            if awaitable_results.is_awaitable(result):
                running = RunningCallback(result, self._tasks)
                try:
                    if on_started is not None:
                        await asyncio.sleep(0)
                        on_started()
                    # Awaiting it directly would end the table's task if only the callback was cancelled.
                    await asyncio.wait([running.future])
                finally:
                    running.abandon()
                _, failure = running.outcome()
                if failure is not None:
                    raise failure
        except Exception as error:  # the application's code may raise anything
            self._warnings.warning("on_change for topic %s failed: %r", self._topic, error, key=self._topic)
        finally:
            self.running_since = None


def differences[K, V](old: Mapping[K, V], new: Mapping[K, V]) -> Iterator[Change[K, V] | None]:
    """Yield each change, and None for each other key, so that the caller can work in slices."""
    for key, value in new.items():
        before = old.get(key)
        yield None if before is not None and _are_equal(before, value) else (key, before, value)
    for key, value in old.items():
        yield None if key in new else (key, value, None)


def _are_equal(one: object, other: object) -> bool:
    try:
        return bool(one == other)
    except Exception:  # NumPy arrays, for example, have no truth value, so they count as changed
        return False
