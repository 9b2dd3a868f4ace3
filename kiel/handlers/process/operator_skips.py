"""Lets ``kiel groups skip`` finish a record that ``process()`` keeps retrying."""

from collections.abc import Callable

from kiel.coordination.skips import skip_requests
from kiel.handlers.failures import events
from kiel.handlers.process.context import ProcessingContext
from kiel.handlers.tracker.partition_state import Task


def advice(context: ProcessingContext, task: Task, error: BaseException) -> str:
    """Return what to append to the log line of a failing record."""
    return "" if skip_requests.is_outage(error) else context.holds.skip_advice(task.tp, task.offset)


def offer(
    context: ProcessingContext,
    task: Task,
    end_wait: Callable[[], bool] | None = None,
    is_outage: bool = False,
    error: BaseException | None = None,
) -> None:
    """Call this when a failed record's retry is scheduled.

    `end_wait` cancels that retry, and returns False if it cannot. By default, the retry is one of the tracker's.
    A range can skip the record only for the `error` of its handler or deserializer.
    """
    requests = context.holds.skip_requests
    if requests is None:
        return
    partition = task.partition

    def is_failing() -> bool:
        return not (partition.is_over or context.is_halted) and partition.tasks.get(task.offset) is task

    def skip() -> bool:
        if not (end_wait() if end_wait else context.tracker.cancel_retry(task)):
            return False
        if partition.hold is not None and partition.hold.task is task:
            partition.hold.status.ended()
        context.reporter.emit(events.SKIPPED, task)
        context.tracker.done(task)
        context.start_soon()
        return True

    if is_failing():
        requests.failed(task.tp, task.offset, is_failing, skip, partition.source, is_outage, error)
