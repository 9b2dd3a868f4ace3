"""Deserializes records just before their handler runs, and holds a partition while the deserializer is unavailable.

Records stay raw until then, so every attempt gets a fresh value and dead letters keep the original bytes.
"""
from __future__ import annotations

import asyncio
import logging
from typing import Any, Callable, Dict, List

from tornado import gen

from kiel import callbacks, clock, futures
from kiel.consuming.deserializing import is_transient
from kiel.exc import DeserializationError
from kiel.processing.events import describe, summarize
from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.partition import PartitionHold, Task
from kiel.protocol.records import Record

log = logging.getLogger(__name__)

# The shortest time between two warnings about an outage
WARNING_SECONDS = 30.0


class Deserialization:
    """:param group: the consumer group's name
    :param deserialize: the application's deserializer
    :param delay: (earlier failures, error) -> seconds until the next retry
    :param changed: called when a hold begins or ends, which may let other records start
    """

    def __init__(
        self, group: str, deserialize: Callable[[bytes], Any], tracker: OffsetTracker,
        delay: Callable[[int, Exception], float], changed: Callable[[], None],
    ) -> None:  # fmt: skip
        self._group, self._deserialize, self._tracker = group, deserialize, tracker
        self._delay, self._changed = delay, changed
        self._plain_type: type = bytes  # of the last value that was not awaitable
        self._failures, self._next_warning = 0, float("-inf")

    async def records(self, tasks: List[Task], reject: Callable[[Task, DeserializationError], None]) -> List[Any]:
        """Return the Records for one handler call, in order.

        Tasks of held partitions are removed from `tasks`. So are undecodable ones, which are passed to `reject`.
        """
        records: List[Any] = []
        while len(records) < len(tasks):
            task = tasks[len(records)]
            raw, hold = task.record, task.partition.hold
            if hold is not None and hold.is_blocking and hold.task not in tasks:
                self._tracker.cancelled(self._remove_rest(tasks, len(records)))
                continue
            try:
                value = None if raw.value is None else self._deserialize(raw.value)
                if type(value) is not self._plain_type:
                    value = await self._resolve(value)
            except Exception as cause:  # the deserializer may raise anything
                self._failed(tasks, len(records), cause, reject)
                continue
            if hold is not None:
                self._release(task)
            # _replace() takes ten times as long.
            records.append(
                Record(
                    raw.topic, raw.partition, raw.offset, raw.timestamp, raw.timestamp_type, raw.key, value, raw.headers
                )
            )
        return records

    async def _resolve(self, value: Any) -> Any:
        if not callbacks.is_awaitable(value):
            self._plain_type = type(value)
            return value
        # Other records may be waiting for the same Future.
        return await (asyncio.shield(futures.keep_quiet(callbacks.as_future(value))) if gen.is_future(value) else value)

    def _failed(
        self, tasks: List[Task], index: int, cause: Exception, reject: Callable[[Task, DeserializationError], None]
    ) -> None:
        task = tasks[index]
        if is_transient(cause):
            self._hold(self._remove_rest(tasks, index), cause)
            return
        self._release(task)
        error = DeserializationError(task.record, cause)
        error.__context__ = cause
        if any(each.is_following for each in tasks):
            # To keep the partition's order, the whole batch fails and is retried record by record.
            raise error
        reject(tasks.pop(index), error)

    def _remove_rest(self, tasks: List[Task], index: int) -> List[Task]:
        """Remove and return the task at `index` and the later ones that must not overtake it."""
        partition, rest, removed = tasks[index].partition, tasks[index:], []
        del tasks[index:]
        for task in rest:
            if task.partition is partition or task.is_following:
                removed.append(task)
            else:
                tasks.append(task)
        self._changed()
        return removed

    def _hold(self, tasks: List[Task], cause: Exception) -> None:
        task, now = tasks[0], clock.now()
        before = task.partition.hold
        if before is not None and before.is_blocking and before.task not in tasks:
            # A concurrent call has failed first.
            self._tracker.cancelled(tasks)
            return
        since, failures = (now, 0) if before is None else (before.since, before.failures)
        hold = PartitionHold(task, since, failures + 1, summarize(cause))
        self._tracker.hold(hold, tasks, now + self._delay(failures, cause))
        self._failures += 1
        if now >= self._next_warning:
            self._next_warning = now + WARNING_SECONDS
            log.warning(
                "group %s: the deserializer is unavailable; holding %s[%d] at offset %d and retrying "
                "(failures so far: %d): %s", self._group, *task.tp, task.offset, self._failures, describe(cause),
            )  # fmt: skip

    def _release(self, task: Task) -> None:
        self._tracker.release(task)
        self._changed()

    def health(self) -> Dict[str, Dict[int, Dict[str, Any]]]:
        """Return {topic: {partition: details}} for the held partitions."""
        held: Dict[str, Dict[int, Dict[str, Any]]] = {}
        for partition in self._tracker.partitions():
            hold = partition.hold
            if hold is not None:
                held.setdefault(partition.tp[0], {})[partition.tp[1]] = {
                    "offset": hold.task.offset,
                    "held_ms": (clock.now() - hold.since) * 1000,
                    "attempts": hold.failures,
                    "error": hold.error,
                }
        return held
