"""Reports a record that stops its share partition, by being unfinished at the start of a full delivery window."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from kiel.exc import KielError
from kiel.handlers.failures import events
from kiel.handlers.process.context import ProcessingContext
from kiel.handlers.tracker.partition_state import DONE, Task
from kiel.runtime import clock, escaping
from kiel.runtime.log_once import LogOnce
from kiel.share.delivery_limit import WINDOW_CONFIG
from kiel.share.fetcher import ShareFetcher
from kiel.type_aliases import TP

log = escaping.logger(__name__)

CHECK_SECONDS = 5.0
WARNING_SECONDS = 60.0


class _Progress(NamedTuple):
    oldest: Task
    received: int


class ShareWindowMonitor:
    """No share group response reports a full window, so it compares the end offset of an idle partition with it.

    :param demand: returns how many more records the worker would acquire
    """

    def __init__(self, context: ProcessingContext, fetcher: ShareFetcher, demand: Callable[[], int]) -> None:
        self._context = context
        self._fetcher = fetcher
        self._demand = demand
        self._blocking: dict[TP, Task] = {}
        self._warnings = LogOnce(log, WARNING_SECONDS)

    def is_full(self, tp: TP) -> bool:
        return tp in self._blocking and self._blocking[tp].state != DONE

    async def run(self) -> None:
        progress: dict[TP, _Progress] = {}
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            before = progress
            progress = {
                each.tp: _Progress(each.tasks[min(each.tasks)], self._fetcher.consumed[each.tp]["records"])
                for each in self._context.tracker.partitions()
                if each.tasks
            }
            idle = [each.oldest for tp, each in progress.items() if each == before.get(tp) and self._demand() > 0]
            self._blocking = {task.tp: task for task in idle if await self._check(task)}

    async def _check(self, task: Task) -> bool:
        group = self._context.group_name
        window = self._fetcher.limit.window
        try:
            waiting = await self._context.topics.end_offset(task.tp) - task.offset - window
        except KielError as error:
            log.info("share group %s: cannot check whether %s[%d] has a full window: %s", group, *task.tp, error)
            return False
        if waiting <= 0 or task.state == DONE:
            return False
        text = "share group %s: %s has been unfinished for %d s and blocks its partition: the broker delivers only %d "
        text += "offsets from there (%s), and %d more are waiting. Raise that config, or finish the record: %s"
        reason = "its handler is running"
        if task.error is not None:
            reason = "if the record itself is the cause, raise kiel.Reject for " + task.error
        age = clock.now() - task.since
        self._warnings.warning(
            text, group, events.origin(task), age, window, WINDOW_CONFIG, waiting, reason, key=task.tp
        )
        return True
