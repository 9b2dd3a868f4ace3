"""Share groups while workers and brokers are killed, restarted or lose their leadership."""

import asyncio

import pytest

from tests.share.job_queue import KAFKA, check_failed_acknowledgement, next_batch, scenario
from tests.share.worker_pool import LOCK_SECONDS, WorkerPool
from tests.support.waiting import until


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.parametrize("rounds", [1, pytest.param(3, marks=pytest.mark.soak)])
@scenario(KAFKA, brokers=3, partitions=2, record_lock_duration_ms=LOCK_SECONDS * 1000, delivery_count_limit=10)
async def test_no_job_is_lost_when_workers_and_a_broker_are_killed(queue, rounds, tmp_path, logbook, record_property):
    pool = WorkerPool(queue, tmp_path)
    await pool.until_all_workers_active()
    for number in range(rounds):
        await pool.enqueue(500)
        for remaining in 450, 400:
            await until(lambda: len(pool.finished()) >= pool.jobs - remaining)
            pool.replace_oldest()
        leader = (await queue.admin.describe_topics(queue.topic))[queue.topic].partitions[number % 2].leader
        queue.cluster.kill(leader)
        await until(lambda: len({job for job, _, _ in pool.finished()}) == pool.jobs, 120)
        await asyncio.get_running_loop().run_in_executor(None, queue.cluster.heal)
    jobs = [job for job, _, _ in await pool.finish()]
    assert set(jobs) == set(range(pool.jobs))
    record_property("figures", "share group: %d jobs, %d repeated" % (pool.jobs, len(jobs) - pool.jobs))
    logbook.allow("broker")


@scenario(KAFKA, brokers=3, record_lock_duration_ms=LOCK_SECONDS * 1000)
async def test_leader_change_drops_locks_and_closes_old_share_session(queue, logbook):
    await queue.put([0])
    consumer = await queue.consumer()
    await next_batch(consumer)
    old = consumer.cluster.leader(queue.topic, 0)
    await queue.admin.reassign_partitions({queue.topic: {0: sorted({1, 2, 3} - {old})}})
    # The old leader refuses the next renewal.
    await until(lambda: not consumer.health()["locks"])
    await check_failed_acknowledgement(queue, consumer, logbook)
    await until(lambda: not consumer._fetcher.links[old].session.is_open)


@pytest.mark.soak
@scenario(KAFKA)
async def test_restarted_leader_fails_acknowledgements(queue, logbook):
    await queue.put([0])
    consumer = await queue.consumer()
    await next_batch(consumer)
    queue.cluster.shut_down(1)
    queue.cluster.start_broker(1)
    await check_failed_acknowledgement(queue, consumer, logbook)
    logbook.allow("broker")
    logbook.allow("coordinator")
