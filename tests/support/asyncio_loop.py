"""Runs a test's native coroutine on its own event loop."""

import asyncio
import functools


def async_test(test):
    """Run a native coroutine test on a new event loop."""

    @functools.wraps(test)
    def run(*args, **kwargs):
        asyncio.run(asyncio.wait_for(test(*args, **kwargs), 120))

    return run


def on_asyncio(test):
    """Run a native coroutine test, and check that it leaks no task."""

    async def run(*args, **kwargs):
        await asyncio.wait_for(test(*args, **kwargs), 10)
        leaked = asyncio.all_tasks() - {asyncio.current_task()}
        assert not leaked

    @functools.wraps(test)
    def begin(*args, **kwargs):
        asyncio.run(run(*args, **kwargs))

    return begin
