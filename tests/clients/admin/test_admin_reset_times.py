"""reset_offsets() refuses a mistaken time, instead of moving the group to the end."""

import datetime

import pytest

import kiel
from tests.support.asyncio_loop import async_test


@pytest.mark.parametrize(
    "to, message",
    [
        (datetime.datetime(2100, 1, 1), "no time zone"),
        (datetime.timedelta(hours=-1), "negative"),
        (1714564800000, "looks like a timestamp"),
        (1714564800, "looks like a timestamp"),
    ],
)
@async_test
async def test_mistaken_time_leaves_the_offsets_unchanged(cluster, set_zone, to, message):
    set_zone("CST-8")
    cluster.produce_many("events", range(10))
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.reset_offsets("g", "events", to=3)
        with pytest.raises(kiel.KielError, match=message):
            await admin.reset_offsets("g", "events", to=to, workers_stopped=True)
        assert await admin.committed("g") == {"events": {0: 3}}
        assert await admin.reset_offsets("g", "events", to=99, workers_stopped=True) == {"events": {0: 10}}
