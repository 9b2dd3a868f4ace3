"""Share groups on real Kafka: worker processes, and confluent-kafka as a member."""

import asyncio

import pytest

from tests.share.job_queue import KAFKA, collect, next_batch, scenario
from tests.share.worker_pool import LOCK_SECONDS, WorkerPool


@scenario(KAFKA, partitions=2, record_lock_duration_ms=LOCK_SECONDS * 1000)
async def test_eight_workers_finish_each_job_exactly_once(queue, tmp_path):
    pool = WorkerPool(queue, tmp_path)
    await pool.until_all_workers_active()
    await pool.enqueue(4, LOCK_SECONDS * 1.25)
    await pool.enqueue(400)
    assert sorted(each[:2] for each in await pool.finish()) == [(job, 1) for job in range(pool.jobs)]


@scenario(KAFKA)
async def test_kiel_and_confluent_kafka_members_consume_in_one_share_group(queue):
    confluent_kafka = pytest.importorskip("confluent_kafka", "2.16")
    other = confluent_kafka.ShareConsumer({"bootstrap.servers": queue.brokers[0], "group.id": queue.group})
    queue.cleanup.callback(other.close)
    await queue.put(range(20))
    consumer = await queue.consumer()
    theirs = []
    released, *ours = await next_batch(consumer, 5)
    consumer.release(released)
    other.subscribe([queue.topic])
    while len(theirs) + len(ours) < 20:
        theirs += [(int(each.value()), each.delivery_count()) for each in other.poll(0.05)]
        await asyncio.sleep(0.01)
    other.commit_sync()
    assert sorted(theirs) == [(0, 2)] + [(value, 1) for value in range(len(ours) + 1, 20)]
    assert len((await queue.admin.describe_groups(queue.group))[queue.group].members) == 2
    other.close()
    await queue.put([20])
    assert [value for value, _ in await collect(consumer, 1)] == [20]
    await queue.until_lag()
