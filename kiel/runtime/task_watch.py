"""Remembers how an asyncio task ended, without keeping it alive or retrieving its exception.

Either would suppress asyncio's "Task exception was never retrieved" message.
"""

import asyncio
import weakref
from typing import Any

RUNNING, RETURNED, CANCELLED, FAILED = "running", "returned", "cancelled", "failed"


class TaskWatch:
    """``waiters`` is None until ``note_waiters`` is called."""

    __slots__ = "_task", "_outcome", "waiters"

    def __init__(self, task: asyncio.Task[Any]) -> None:
        self._task = weakref.ref(task)
        self._outcome = CANCELLED  # of a task that is destroyed while it is pending
        self.waiters: list[TaskWatch] | None = None
        task.add_done_callback(self._note_end)

    def note_waiters(self) -> None:
        """Remember the tasks that await this one now, and so get its result."""
        task = self._task()
        graph = None if task is None else asyncio.capture_call_graph(task, limit=0)
        futures = [] if graph is None else [each.future for each in graph.awaited_by]
        self.waiters = [_watch(each) for each in futures if isinstance(each, asyncio.Task)]

    @property
    def state(self) -> str:
        task = self._task()
        if task is None:
            return self._outcome
        if not task.done():
            return RUNNING
        # The task's waiter may run before the done-callback.
        self._note_end(task)
        return self._outcome

    def _note_end(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled():
            # A finished task has a stack only if it has a traceback.
            self._outcome = FAILED if task.get_stack(limit=1) else RETURNED


_watches: weakref.WeakKeyDictionary[asyncio.Task[Any], TaskWatch] = weakref.WeakKeyDictionary()


def current() -> TaskWatch | None:
    """Return the one TaskWatch of the calling task, or None in a callback, a ``gen.coroutine`` or another thread."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return None
    return None if task is None else _watch(task)


def _watch(task: asyncio.Task[Any]) -> TaskWatch:
    watch = _watches.get(task)
    if watch is None:
        watch = _watches[task] = TaskWatch(task)
    return watch
