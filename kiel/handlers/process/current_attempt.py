"""Tells a running handler which attempt it is making."""

import contextvars
from typing import NamedTuple

from kiel.exc import UsageError
from kiel.handlers.tracker.partition_state import Task
lazy from kiel.protocol.records.record_interface import Record

# The records of the current handler call
CURRENT_TASKS: contextvars.ContextVar[list[Task]] = contextvars.ContextVar("kiel.handlers.process.tasks")


class Attempt(NamedTuple):
    """An attempt to handle a record in ``process()``.

    ``number`` starts at 1, and continues across retry topics and rebalances. It does not grow while the circuit breaker
    is open. ``last_error`` is the previous failure as "TypeName: message". It is None if there was none, or if the
    partition was reassigned during the record's backoff.
    """

    number: int
    last_error: str | None


def current_attempt(record: Record | None = None) -> Attempt:
    """Return the :class:`Attempt` of the running ``process()`` handler. Raises UsageError outside a handler.

    A batch handler passes one of its records; the default is the record with the most attempts.
    """
    tasks = [task for task in CURRENT_TASKS.get(()) if task.record is not None]
    if not tasks:
        raise UsageError("call current_attempt() from a running process() handler; for threads, use executor=")
    if record is not None:
        origin = tuple(getattr(record, name, None) for name in ("topic", "partition", "offset"))
        tasks = [task for task in tasks if (task.record.topic, task.record.partition, task.record.offset) == origin]
        if not tasks:
            raise UsageError("pass current_attempt() one of the records that the running handler received")
    task = max(tasks, key=lambda each: each.all_attempts)
    return Attempt(task.all_attempts + (not task.is_counted), task.error)
