import asyncio

from tests.support.waiting import until


def test_awaits_native_coroutine():
    results = iter([None, "ready"])

    async def probe():
        return next(results)

    async def scenario():
        assert await until(probe) == "ready"

    asyncio.run(scenario())


def test_wait_starts_no_task_and_stops_when_cancelled():
    async def scenario():
        probes = []
        waiting = until(lambda: probes.append("cancelled"))
        assert asyncio.all_tasks() == {asyncio.current_task()}
        waiting.cancel()
        await until(lambda: probes.append("other"), accept=lambda _: probes.count("other") == 4)
        assert probes.count("cancelled") == 1

    asyncio.run(scenario())
