"""A call that keeps failing with a stored error does not lengthen its traceback."""

import asyncio
import traceback

import pytest

import kiel
from tests.support.waiting import until


async def assert_constant_traceback(call):
    lengths = []
    for _ in range(40):
        try:
            await call()
        except kiel.KielError as error:
            lengths.append(len(list(traceback.walk_tb(error.__traceback__))))
        if len(lengths) == 6:
            break
    assert max(lengths[3:]) <= max(lengths[:3]), lengths


CALLS = {
    "consume": lambda consumer: consumer.consume("t"),
    "any topic": lambda consumer: consumer.consume_records(),
    "wait_until_ready": lambda consumer: consumer.wait_until_ready(),
}


@pytest.mark.parametrize("call", CALLS)
def test_fenced_static_member(cluster, call):
    async def main():
        async with kiel.ManagedConsumer(cluster.brokers, "g", ["t"], group_instance_id="one") as consumer:
            await consumer.wait_until_ready()
            cluster.push_errors("heartbeat", ["FENCED_INSTANCE_ID"])
            await until(lambda: consumer.health()["state"] == "fenced")
            await assert_constant_traceback(lambda: CALLS[call](consumer))

    cluster.create_topic("t")
    asyncio.run(main())


@pytest.mark.parametrize("call", CALLS)
def test_group_member_of_a_denied_topic(cluster, call, logbook):
    async def main():
        async with kiel.ManagedConsumer(cluster.brokers, "g", ["t"]) as consumer:
            await assert_constant_traceback(lambda: CALLS[call](consumer))

    cluster.topic_error("t", "TOPIC_AUTHORIZATION_FAILED")
    asyncio.run(main())
    logbook.allow("TOPIC_AUTHORIZATION_FAILED")
