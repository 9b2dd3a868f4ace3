"""A cooperative rebalance never pauses the partitions that a member keeps."""

import asyncio
import contextlib
import itertools

import pytest

import kiel
from tests.support.clients import member_of
from tests.support.group_scripts import append, scripted_group
from tests.support.waiting import until


class Checkpoints:
    """Suspends each step of a rebalance until the test has checked that records still arrive."""

    def __init__(self):
        self._waiting = asyncio.Queue()

    def suspend(self, *args):
        resumed = asyncio.Future()
        self._waiting.put_nowait(resumed)
        return resumed

    async def during_next(self, check):
        resumed = await self._waiting.get()
        await check()
        resumed.set_result(None)


async def consume(consumer, handle):
    with contextlib.suppress(kiel.ClosedError):
        while True:
            for record in await consumer.consume_records("t"):
                handle(record)


def process(consumer, handle):
    return consumer.process(handle, on_failure="raise")


@pytest.mark.parametrize("read", [consume, process])
@pytest.mark.parametrize(
    "options",
    [dict(group_protocol="consumer"), dict(membership_protocol=kiel.CooperativeStickyProtocol)],
    ids=["consumer", "classic"],
)
def test_retained_partition_is_delivered_throughout_a_rebalance(options, read, monkeypatch):
    # No fetch times out, and a delay between two fetches would outlast the test.
    monkeypatch.setattr("kiel.consuming.fetching.broker_loop.HELD_BACK_SECONDS", 3600)
    values = []
    numbers = itertools.count(6)
    readers = []

    async def join(cluster):
        consumer = await member_of(cluster, max_wait_time=600000, **options)
        readers.append(asyncio.ensure_future(read(consumer, lambda record: values.append(record.value))))
        return consumer

    async def deliver(cluster, partition):
        value = next(numbers)
        append(cluster, partition, value)
        await until(lambda: value in values, 10)

    async def rebalance(cluster):
        member = await join(cluster)
        steps = Checkpoints()
        retained = {0, 1}

        def on_revoked(consumer, revoked):
            retained.difference_update(partition for _, partition in revoked)
            return steps.suspend()

        def check():
            return deliver(cluster, *retained)

        await until(lambda: len(values) == 5)
        member.pre_rebalance_callback = on_revoked
        other = await join(cluster)
        await steps.during_next(check)
        await until(lambda: other.allocation.get("t"))
        # This record also completes the old owner's fetch, which still includes the revoked partition.
        await deliver(cluster, *other.allocation["t"])
        await check()

        member.pre_rebalance_callback = None
        member.post_rebalance_callback = steps.suspend
        cluster.brokers[0].on("offset_fetch", [steps.suspend])
        await other.close(acknowledge=True)
        await steps.during_next(check)
        await steps.during_next(check)
        await member.close(acknowledge=True)
        await asyncio.gather(*readers)

    async def run():
        with scripted_group(1) as cluster:
            await asyncio.wait_for(rebalance(cluster), 60)

    asyncio.run(run())
    assert sorted(values) == list(range(1, next(numbers)))
