"""A member that leaves during its first join releases its member id, for which the group would wait a whole session."""

import asyncio

import pytest

from tests.clients.consumers.test_consumer_py3 import run
from tests.support.clients import member_of
from tests.support.embedded import embedded_cluster
from tests.support.intercepting_proxy import InterceptingProxy

pytestmark = pytest.mark.embedded


async def unsubscribe(consumer):
    await consumer.unsubscribe()


async def close(consumer):
    await consumer.close()


async def cancel_close(consumer):
    consumer.close().cancel()


async def cancel_unsubscribe(consumer):
    consumer.unsubscribe().cancel()


async def resubscribe(consumer):
    await asyncio.gather(consumer.unsubscribe(), consumer.subscribe(["t"]))
    await consumer.wait_until_ready()


def check_member_ids_are_released(depart, number, **settings):
    """Call `depart` while the response to the JoinGroup with this number is in flight, and then close the consumer."""

    async def main(cluster):
        issued = set()
        is_joining = asyncio.Event()

        async def delay(request, forward):
            response = await forward()
            issued.add(response.member_id)
            if len(proxy.seen["join_group"]) == number:
                is_joining.set()
                await asyncio.sleep(0.3)
            return response

        async with InterceptingProxy(cluster.brokers[0], ["join_group", "leave_group"]) as proxy:
            proxy.hooks["join_group"] = delay
            async with await member_of(cluster, address_map=proxy.address_map, **settings) as consumer:
                await is_joining.wait()
                await depart(consumer)
            assert {request.members[0].member_id for request in proxy.seen["leave_group"]} == issued

    with embedded_cluster() as cluster:
        cluster.create_topic("t")
        run(main(cluster), 30)


@pytest.mark.parametrize("number", [1, 2], ids=["without member id", "with member id"])
@pytest.mark.parametrize("depart", [unsubscribe, close, cancel_close, cancel_unsubscribe, resubscribe])
def test_departure_releases_the_member_id(depart, number):
    check_member_ids_are_released(depart, number)


def test_static_member_that_unsubscribes_releases_its_member_id():
    check_member_ids_are_released(unsubscribe, 1, group_instance_id="one")
