"""Decides whether an explicit offset commit or an offset fetch is retried, and after which backoff."""

from collections.abc import Sequence

from kiel.cluster.deadline_errors import timed_out
from kiel.coordination.offsets.commits import is_passing
from kiel.runtime import clock
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.exc import KielError


def backoff_or_raise(
    group: GroupContext, operation: str, failed: Sequence[KielError], attempt: int, began: float, seconds: float
) -> float:
    """Return the backoff in seconds after an attempt that ended with the errors in `failed`.

    Raise the first non-retriable error, or DeadlineError if the client has stopped or the retry would be too late.
    """
    for error in failed:
        if not is_passing(error):
            raise error
    backoff = group.tasks.backoff(attempt)
    if group.client.cluster.stopped or clock.now() + backoff > began + seconds:
        raise timed_out(operation, began, failed[0])
    return backoff
