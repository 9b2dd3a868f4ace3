"""The parts of the consume loop that need Python 3's syntax."""

from __future__ import annotations

import asyncio
from typing import Any, Awaitable, Iterator

from kiel import futures


async def await_each(steps: Iterator[Awaitable[Any]]) -> None:
    """A batch's native coroutines share this task, so one that never waits costs no event-loop iteration."""
    for step in steps:
        await step


def cancel_with_all_tasks(future: asyncio.Future[None]) -> None:
    """Have the end of ``asyncio.run()`` cancel `future`, or else a cancelled handler would be retried."""
    futures.keep_quiet(asyncio.ensure_future(await_each(iter([future]))))
