"""The ways in which an application's callback can end in CancelledError."""

import asyncio

import pytest
from tornado import gen


def raise_cancelled(*_):
    raise asyncio.CancelledError


async def raise_cancelled_later(*_):
    await asyncio.sleep(0)
    raise asyncio.CancelledError


def cancelled_task(*_):
    task = asyncio.ensure_future(asyncio.Event().wait())
    task.cancel()
    return task


# These two Futures are not cancelled(). They have a CancelledError as their exception.
def multi(*_):
    return gen.multi([cancelled_task()])


def gather(*_):
    return asyncio.gather(cancelled_task())


_ASYNCHRONOUS = [raise_cancelled_later, cancelled_task, multi, gather]

each_cancelled_future = pytest.mark.parametrize("callback", _ASYNCHRONOUS)
each_cancelled_callback = pytest.mark.parametrize("callback", [raise_cancelled, *_ASYNCHRONOUS])
