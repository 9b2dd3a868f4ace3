"""ManagedConsumer under asyncio: callbacks that are native coroutines, or cancelled."""
import asyncio
import time

import pytest
from tornado import gen

from kiel.exc import UsageError
from tests.support import group_scripts
from tests.support.clients import member_of
from tests.support.loop import on_loop

pytestmark = pytest.mark.embedded


def test_a_callback_that_is_cancelled_is_told_of_and_holds_up_nothing(cluster, writer, logbook):
    calls = []

    async def after(consumer, old, new):
        calls.append(new)
        cancelled = asyncio.get_running_loop().create_future()
        cancelled.cancel()
        if len(calls) == 1:
            await cancelled

    async def main():
        options = dict(post_rebalance_callback=after, session_timeout_ms=2000)
        consumer = await member_of(cluster, "group", ["events"], **options)
        with pytest.raises(UsageError, match="after was cancelled"):
            while True:
                assert await consumer.consume("events") == []
        found = []
        while not found:
            found += await consumer.consume("events")
        await consumer.close()
        return found

    writer.write("events", [1, 2, 3])
    assert asyncio.run(asyncio.wait_for(main(), 15)) == [1, 2, 3]
    assert len(calls) == 2
    logbook.expect("after failed")


@pytest.mark.parametrize("hours", [-1, 1])
@on_loop()
def test_a_machines_clock_that_is_set_anew_changes_nothing(monkeypatch, hours):
    now = time.time
    with group_scripts.scripted_group(brokers=1) as cluster:
        app = group_scripts.Bearing((yield member_of(cluster)))
        while len(app.values) < 5:
            yield gen.sleep(0.01)
        monkeypatch.setattr(time, "time", lambda: now() + hours * 3600)
        group_scripts.append(cluster, 0, 6)
        yield gen.sleep(0.5)
        beats = len(cluster.seen("heartbeat"))
        yield gen.sleep(0.5)
        assert len(cluster.seen("heartbeat")) > beats
        assert app.values[5:] == [6] and group_scripts.committed(cluster) == {0: 4, 1: 2}
        yield app.stop()
