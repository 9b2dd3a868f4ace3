"""Ctrl-C and SIGTERM: a command that reads or writes records has things to put in order first."""

from __future__ import annotations

import asyncio
import signal
from typing import Any, Coroutine, List


async def until_stopped(work: Coroutine[Any, Any, Any]) -> Any:
    """What `work` gives. A signal cancels it, and gives the exit status that shells know; a second one doesn't wait."""
    loop, task = asyncio.get_running_loop(), asyncio.ensure_future(work)
    told: List[int] = []
    # (What runs in the background of a script ignores Ctrl-C.)
    watched = [each for each in (signal.SIGINT, signal.SIGTERM) if signal.getsignal(each) is not signal.SIG_IGN]

    def stop(number: int) -> None:
        told.append(number)
        unwatch()
        task.cancel()

    def unwatch() -> None:
        for each in watched:
            loop.remove_signal_handler(each)

    for each in watched:
        loop.add_signal_handler(each, stop, each)
    try:
        return await task
    except asyncio.CancelledError:
        if not told:
            raise
        return 128 + told[0]
    finally:
        unwatch()
