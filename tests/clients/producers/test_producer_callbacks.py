"""Producer callbacks are synchronous: an awaitable result fails its record."""

import asyncio
import concurrent.futures

import pytest

from kiel import exc
from tests.support.asyncio_loop import on_asyncio
from tests.support.transaction_helpers import producer_of, scripted_cluster


@pytest.mark.parametrize(
    "awaitable",
    [lambda: asyncio.sleep(0), asyncio.Future, concurrent.futures.Future],
    ids=["coroutine", "asyncio", "executor"],
)
@pytest.mark.parametrize("name", ["serializer", "key_maker", "partitioner", "key"])
@on_asyncio
async def test_awaitable_callback_result_fails_record(name, awaitable, logbook):
    callback = {name: lambda *_: awaitable()}
    with scripted_cluster() as cluster:
        async with producer_of(cluster, transactional_id=None, **({} if name == "key" else callback)) as producer:
            if name == "key":
                calls = [producer.produce_many("t", [b"x"], **callback)]
            else:
                calls = [producer.produce("t", b"x"), producer.produce_many("t", [b"x"])]
            for error in await asyncio.gather(*calls, return_exceptions=True):
                assert isinstance(error, exc.ProduceError) and isinstance(error.cause, exc.ConfigurationError)
        logbook.expect("%s returned an awaitable" % name)
        assert not cluster.seen("produce")
