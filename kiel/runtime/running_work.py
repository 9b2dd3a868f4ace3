"""Tracks the application's work that may outlast its partition, for ``Assignment.describe_running_work``.

A rebalance stops waiting after ``rebalance_drain_ms``, and kiel cannot cancel a thread or a ``gen.coroutine``.
``kiel groups pause`` must still wait for them.
"""

import asyncio
from typing import Any

# These phrases complete "the member is waiting for ...".
HANDLER = "a running handler"
FAILURE_CALLBACK = "a running on_failure or on_error callback"
REBALANCE_CALLBACK = "a running rebalance callback"
BATCH = "an unacknowledged batch of %s"


class RunningWork:
    """The unfinished Futures of one consumer's application."""

    def __init__(self) -> None:
        self._descriptions: dict[asyncio.Future[Any], str] = {}

    def track(self, work: asyncio.Future[Any], description: str) -> None:
        """Count `work` as running until it has ended, whether or not kiel still waits for it."""
        if not (work.done() or work in self._descriptions):
            self._descriptions[work] = description
            work.add_done_callback(self._descriptions.pop)

    def describe_oldest(self) -> str | None:
        return next(iter(self._descriptions.values()), None)
