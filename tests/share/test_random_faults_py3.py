"""Under random faults, every job is finished, and no worker leaks a lock or a task or logs an unexpected error."""

import asyncio
import random

import pytest

from tests.share.job_queue_py3 import scenario
from tests.support.waiting import until

JOBS = 60
SESSION_ERRORS = "SHARE_SESSION_NOT_FOUND", "INVALID_SHARE_SESSION_EPOCH", "NOT_LEADER_OR_FOLLOWER", "REQUEST_TIMED_OUT"


@pytest.mark.parametrize("seed", [0] + [pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 12)])
@scenario(brokers=3, partitions=3, record_lock_duration_ms=600, delivery_count_limit=100)
async def test_every_record_is_processed_despite_random_faults(queue, seed, logbook):
    rng = random.Random(seed)
    cluster = queue.cluster
    done = set()

    async def handle(record):
        await asyncio.sleep(rng.random())
        if rng.random() < 0.2:
            raise ValueError("flaky job")
        done.add(record.value)

    async def consume(consumer):
        while True:
            for record in await consumer.consume_records(max_records=2):
                try:
                    await handle(record)
                except ValueError:
                    consumer.release(record)

    for partition in range(3):
        await queue.put(range(partition, JOBS, 3), partition)
    workers = [await queue.consumer() for _ in range(2)]
    running = workers[0].process(handle, 8, max_attempts=100, backoff_ms=50), asyncio.ensure_future(consume(workers[1]))
    for _ in range(15):
        await asyncio.sleep(rng.random() / 2)
        error = rng.choice([cluster.DISCONNECT, *SESSION_ERRORS])
        cluster.push_errors(rng.choice(["share_fetch", "share_acknowledge"]), [error])
        if rng.random() < 0.3:
            cluster.set_leader(queue.topic, rng.randrange(3), rng.randint(1, 3))
        if rng.random() < 0.2:
            cluster.push_errors("share_group_heartbeat", ["UNKNOWN_MEMBER_ID"])
    await cluster.caught_up(queue.group, [queue.topic], 120000)
    assert done == set(range(JOBS))
    await until(lambda: not any(worker.health()["locks"] for worker in workers))
    await until(lambda: not any(workers[0].health()["processing"][key] for key in ("running", "waiting", "retrying")))
    assert all([task.cancel() for task in running])
    await asyncio.wait(running)
    for text in "flaky job", "could not acknowledge", "lost membership", "could not renew":
        logbook.allow(text)
