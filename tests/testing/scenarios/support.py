import asyncio
import functools

import pytest

import kiel


def asynchronous(test):
    @functools.wraps(test)
    def run(*args, **kwargs):
        asyncio.run(asyncio.wait_for(test(*args, **kwargs), 100))

    return run


async def error_name(request):
    with pytest.raises(kiel.BrokerError) as caught:
        await request
    return caught.value.name
