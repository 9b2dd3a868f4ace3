import asyncio
import functools

import pytest

import kiel


def asynchronous(test):
    @functools.wraps(test)
    def run(*args, **kwargs):
        asyncio.run(asyncio.wait_for(test(*args, **kwargs), 100))

    return run


async def eventually(request, condition=lambda result: True):
    """Repeat a request until its result satisfies `condition`. Kafka applies metadata changes asynchronously."""
    while True:
        try:
            result = await request()
            if condition(result):
                return result
        except kiel.UnknownTopicError:
            pass
        await asyncio.sleep(0.02)


async def error_name(request):
    with pytest.raises(kiel.BrokerError) as caught:
        await request
    return caught.value.name
