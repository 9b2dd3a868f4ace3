"""process() still commits if the coordinator refuses a commit's size, or has deleted the group."""

import asyncio

from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.group_scripts import code, committed, scripted_group
from tests.support.scripted import Error
from tests.support.waiting import until


async def process_all(cluster):
    async def handle(record):
        pass

    consumer = await member_of(cluster)
    running = asyncio.ensure_future(consumer.process(handle, on_failure="skip"))
    await until(lambda: committed(cluster) == {0: 3, 1: 2})
    await consumer.close()
    await running


@async_test
async def test_large_commit_is_split():
    def one_partition_at_most(call):
        return Error(code("UNKNOWN_SERVER_ERROR")) if len(call.body.topics[0].partitions) > 1 else None

    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on("offset_commit", one_partition_at_most)
        await process_all(cluster)
        assert len(cluster.seen("offset_commit")) > len(cluster.group(GROUP).commits)


@async_test
async def test_deleted_group_is_rejoined(logbook):
    def delete_group(call):
        cluster.group(GROUP).remove(call.body.member_id)
        return Error(code("GROUP_ID_NOT_FOUND"))

    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on("offset_commit", [delete_group])
        await process_all(cluster)
    logbook.expect("GROUP_ID_NOT_FOUND")
