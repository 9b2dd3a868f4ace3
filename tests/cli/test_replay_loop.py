"""``kiel replay`` refuses the dead letters of a loop, which a second loop handles instead."""

import asyncio

import pytest

import kiel
from kiel.testing import EmbeddedCluster
from tests.support import commands
from tests.support.clients import member_of

pytestmark = [pytest.mark.slow, pytest.mark.embedded, pytest.mark.real_time]


def test_dead_letters_of_a_loop_reach_no_retry_topic(tmpdir, logbook):
    def reject(value):
        raise kiel.Reject("invalid")

    async def handle(group, topic, handler):
        consumer = await member_of(cluster, group, [topic])
        loop = kiel.consume_until_closed(consumer, topic, handler)
        await cluster.caught_up(group, topic)
        await consumer.close()
        await loop

    with EmbeddedCluster() as cluster:
        cluster.create_topic("t", 1)
        cluster.produce("t", "order")
        asyncio.run(handle("g", "t", reject))
        status, _, err = commands.run(tmpdir, commands.command_line(cluster, "replay", "dlq.g.t"))
        assert status != 0 and "consume_until_closed(consumer, 'dlq.g.t', handler)" in err
        handled = []
        asyncio.run(handle("g-replay", "dlq.g.t", handled.append))
        assert handled == ["order"]
    logbook.expect("sent to the dead-letter topic")
