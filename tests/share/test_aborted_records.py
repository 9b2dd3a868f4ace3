"""A worker reports a partition that Kafka has stalled behind aborted records, with a reset that loses nothing."""

import asyncio
import shlex
import sys

import pytest

import kiel
from kiel.share import aborted_records
from tests.share.job_queue import KAFKA, collect, scenario
from tests.support.waiting import until

WINDOW = 100


async def abort(queue, count):
    """Write an aborted transaction, and wait for its marker."""

    async def end_offset():
        return (await queue.admin.list_offsets(queue.topic))[queue.topic][0][1]

    start = await end_offset()
    async with kiel.Producer(queue.brokers, transactional_id=queue.topic) as producer:
        transaction = producer.transaction()
        await transaction.begin()
        await asyncio.gather(*[transaction.produce(queue.topic, "aborted") for _ in range(count)])
        await transaction.abort()
    await until(end_offset, 60, accept=lambda end: end > start + count)


# The embedded cluster passes aborted records.
@pytest.mark.parametrize("earlier", [0, 3])
@scenario(KAFKA, partition_max_record_locks=WINDOW)
async def test_stall_is_reported_with_a_reset_that_ends_it(queue, logbook, monkeypatch, earlier):
    monkeypatch.setattr(aborted_records, "CHECK_SECONDS", 0.5)
    await queue.put(range(earlier))
    await abort(queue, 5000)
    await queue.put(["job"])
    values = []
    worker = await queue.consumer()
    running = worker.process(lambda record: values.append(record.value))
    await until(lambda: worker.health()["stalled"], 90)
    assert worker.health()["stalled"] == {queue.topic: {0: {"offset": earlier, "next_offset": earlier + 5001}}}
    await asyncio.gather(worker.close(), running)
    assert sorted(values) == list(range(earlier))

    (warning,) = logbook.expect("is stalled")
    _, *arguments = shlex.split(warning.split("`")[1])
    argv = sys.executable, "-m", "kiel", "-b", queue.brokers[0], *arguments, "--yes"
    assert await (await asyncio.create_subprocess_exec(*argv)).wait() == 0
    assert await collect(await queue.consumer(), 1) == [("job", 1)]


@pytest.mark.parametrize("situation", ["no job waits", "job has run", "another worker has a long job"])
@scenario(partition_max_record_locks=WINDOW)
async def test_partition_that_aborted_records_do_not_stall_is_not_reported(queue, situation):
    if situation == "another worker has a long job":
        await queue.put(range(4 * WINDOW))
        busy = await queue.consumer()
        await busy.wait_until_ready()
        assert await busy.consume(max_records=1) == [0]
    else:
        await abort(queue, 3 * WINDOW)
    if situation == "job has run":
        await queue.put(["job"])
    worker = await queue.consumer()
    running = worker.process(lambda record: None)
    await asyncio.sleep(4 * aborted_records.CHECK_SECONDS)
    assert worker.health()["stalled"] == {}
    await asyncio.gather(worker.close(), running)
