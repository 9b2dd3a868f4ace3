"""PartitionAllocator at moments that only the simulated ZooKeeper can reproduce exactly."""

import asyncio
import contextlib

import pytest

import kiel
from tests.support.waiting import until
from tests.support.zookeeper_rigs import SIMULATED_ADDRESS, SimulatedRig

TPS = [("first", 0), ("second", 0)]


@pytest.fixture
def run():
    rig = SimulatedRig()
    with rig.patches, contextlib.closing(rig.loop):
        yield rig.loop.run_until_complete


async def started(name, **options):
    allocator = kiel.PartitionAllocator(SIMULATED_ADDRESS, "group", name, **options)
    await allocator.start({topic: [number] for topic, number in TPS})
    return allocator


@pytest.mark.parametrize("is_released", [False, True])
def test_on_rebalance_is_not_called_after_stop(run, is_released):
    async def main():
        calls = []
        owner = await started("owner")
        await owner.take(TPS)
        waiter = await started("waiter", on_rebalance=lambda: calls.append("on_rebalance"))
        assert await waiter.take(TPS) == (set(), set())
        if is_released:
            await owner.release(TPS)
            await until(lambda: waiter.owners._freed)
        await waiter.stop()
        calls.clear()
        await asyncio.sleep(1)
        assert calls == []
        await owner.stop()

    run(main())


@pytest.mark.parametrize("method", ["ensure_path", "get", "exists"])
def test_disconnect_during_concurrent_requests_logs_no_traceback(run, logbook, method):
    async def main():
        owner = await started("owner")
        member = await started("member")
        if method == "get":
            await owner.take(TPS)
        call = member.link.call
        failed = []

        def call_and_disconnect(name, path, *args, **options):
            future = call(name, path, *args, **options)
            if name == method and "/owners/" in path and len(failed) < len(TPS):
                failed.append(future)
                member.link._bridge._client.reset()
            return future

        member.link.call = call_and_disconnect
        await (member.release if method == "exists" else member.take)(TPS)
        assert [type(each.exception()).__name__ for each in failed] == ["ConnectionLoss"] * len(TPS)
        await member.stop()
        await owner.stop()

    run(main())
    assert logbook.lines() == []
