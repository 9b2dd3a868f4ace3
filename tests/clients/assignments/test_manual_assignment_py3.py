"""process(), probes and added partitions with ``ManagedConsumer(partitions=...)``."""

import asyncio

import pytest

import kiel
from kiel.web import health
from tests.support.asyncio_loop import async_test
from tests.support.clients import member_of
from tests.support.manual_workers import HAS_MEMBERS, cluster, read, until_committed, worker_of  # noqa: F401
from tests.support.waiting import until

# ruff: noqa: F811
pytestmark = pytest.mark.embedded


def copy(record):
    return kiel.Message("output", record.value)


@async_test
async def test_missing_partition_is_named_once_and_read_once_it_exists(cluster, logbook):
    async with await worker_of(cluster, [0, 3], auto_offset_reset="latest") as worker:
        await worker.wait_until_ready()
        cluster.produce("t", 7, partition=0)
        assert await read(worker, 1) == [7]
        await asyncio.sleep(3)
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.create_partitions({"t": 5})
        for partition in 3, 4:
            cluster.produce("t", partition, partition=partition)
        assert await read(worker, 1) == [3]
        assert worker.allocation == {"t": [0, 3]}
    assert len(logbook.expect("t[3]; correct partitions=")) == 1


@async_test
async def test_probes_pass_until_the_application_stalls(cluster):
    async with await worker_of(cluster) as worker:
        await read(worker, 2)
        assert health.problems(worker) == []
        assert worker.health()["state"] == "manual"
        cluster.produce("t", 7, partition=0)
        (problem,) = await until(lambda: health.problems(worker, stuck_ms=1000))
        assert problem.is_fatal and "t[0] is stalled" in str(problem)


@async_test
async def test_each_worker_handles_its_own_retries_after_a_restart(cluster, logbook):
    options = dict(max_attempts=1, retry_later_ms=[5000])
    shards = (0, 2), (1,)
    workers = [await worker_of(cluster, shard) for shard in shards]
    running = [each.process(lambda record: 1 / 0, **options) for each in workers]
    await until_committed(workers[0], {0: 1, 1: 1, 2: 1})
    await asyncio.gather(*running, *(each.close() for each in workers))
    logbook.allow("ZeroDivisionError")

    handled = [], []
    workers = [kiel.ManagedConsumer(cluster.brokers, "g", partitions={"t": shard}) for shard in shards]
    running = [each.process(records.append, **options) for each, records in zip(workers, handled)]
    await until(lambda: sum(map(len, handled)) >= 3)
    await asyncio.gather(*running, *(each.close() for each in workers))
    assert [sorted(record.value for record in records) for records in handled] == [[0, 2], [1]]


@async_test
async def test_transactional_process_skips_what_its_predecessor_committed_after_it_connected(cluster):
    cluster.create_topic("output")
    async with await worker_of(cluster) as successor:
        await successor.wait_until_ready()
        async with await worker_of(cluster) as predecessor:
            running = predecessor.process(copy, transactional_id="shard")
            await until_committed(predecessor, {0: 1, 2: 1})
        await running
        running = successor.process(copy, transactional_id="shard")
        cluster.produce("t", 7, partition=0)
        await until_committed(successor, {0: 2, 2: 1})
    await running
    assert sorted(cluster.values("output")) == [0, 2, 7]


@pytest.mark.parametrize("way", ["seek", "callback"])
@async_test
async def test_transactional_process_keeps_the_start_that_the_application_chose(cluster, way):
    cluster.create_topic("output")
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.set_offsets("g", {"t": {0: 1, 2: 1}})
    starts = {("t", 2): 0} if way == "callback" else {}
    async with await worker_of(cluster, post_rebalance_callback=lambda *_: starts) as worker:
        if way == "seek":
            await worker.seek_to_beginning("t", [2])
        running = worker.process(copy, transactional_id="shard")
        assert await until(lambda: cluster.values("output")) == [2]
    await running


@async_test
async def test_process_reports_the_members_of_its_group_and_commits_once_they_have_left(cluster, logbook):
    async with await worker_of(cluster) as worker:
        async with await member_of(cluster) as member:
            await member.wait_until_ready()
            running = worker.process(lambda record: None)
            (error,) = await until(lambda: worker.health()["processing"]["errors"])
            assert HAS_MEMBERS in error["error"]
        await until_committed(worker, {0: 1, 2: 1})
    await running
    logbook.expect(HAS_MEMBERS)


@async_test
async def test_process_raises_if_the_group_denies_its_commits(cluster, logbook):
    cluster.push_errors("offset_commit", ["GROUP_AUTHORIZATION_FAILED"] * 1000)
    async with kiel.ManagedConsumer(cluster.brokers, "g", partitions={"t": range(2)}) as worker:
        with pytest.raises(kiel.AuthorizationError):
            await worker.process(lambda record: None)
        cluster.clear_errors("offset_commit")
    logbook.allow("GROUP_AUTHORIZATION_FAILED")
