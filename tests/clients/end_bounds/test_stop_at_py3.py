"""stop_at() with records(), process() and transactions. The tests that sleep run on the virtual clock."""

import asyncio

import pytest

import kiel
from kiel.web import health
from tests.clients.test_consumer_py3 import run
from tests.support import ranges
from tests.support.ranges import FOREVER_MS, drain, every_consumer, every_group, single, transact
from tests.support.waiting import until

connect = ranges.connect


async def process_range(consumer, handler, end=None, **options):
    processing = consumer.process(handler, **options)
    done = consumer.stop_at("parts", end)
    await kiel.run_until_stopped(consumer, processing, done)
    await done


@every_consumer
def test_records_loop_ends_without_later_records_and_partitions(cluster, connect):
    async def main():
        cluster.produce_many("parts", range(200))
        seen = []
        async with await connect() as consumer, kiel.Admin(cluster.brokers) as admin:
            await consumer.seek_to_beginning("parts")
            done = consumer.stop_at("parts")
            async for record in consumer.records("parts"):
                if not seen:
                    await admin.create_partitions({"parts": 3})
                    for partition in range(3):
                        cluster.produce("parts", "later", partition=partition)
                    await consumer.end_offsets("parts")
                seen.append(record.value)
            assert done.done() and seen == list(range(200))
            await until(lambda: 2 in consumer.allocation["parts"])
            assert await consumer.consume("parts") == []

    run(main())


def test_records_loop_without_a_topic_ends_with_the_last_bound(cluster):
    async def main():
        async with kiel.ManagedConsumer(cluster.brokers, "g", ["events", "parts"]) as consumer:
            consumer.stop_at("events", {0: 1})
            consumer.stop_at("parts").add_done_callback(
                lambda _: consumer.loop.call_later(3, cluster.produce_many, "events", [1, 2])
            )
            assert [each.value async for each in consumer.records()] == [1]

    run(main())


@single
def test_until_does_not_lift_a_bound(connect):
    async def main():
        async with await connect() as consumer:
            consumer.stop_at("parts")
            with pytest.raises(kiel.UsageError, match="stop_at"):
                await consumer.records("parts", until=consumer.END).__anext__()

    run(main())


def test_partition_at_its_bound_passes_the_liveness_probe(cluster, connect):
    async def main():
        cluster.produce_many("parts", range(3))
        async with await connect() as consumer:
            await drain(consumer, consumer.stop_at("parts", {0: 1}))
            await until(lambda: consumer.lag("parts")[0] == 2)
            assert [health.problems(consumer, stuck_ms=-1) for _ in range(2)] == [[], []]

    run(main())


def test_transactions_commit_the_range(cluster, connect):
    async def main():
        cluster.produce_many("parts", range(5))
        producer = kiel.Producer(cluster.brokers, transactional_id="copy")
        async with producer, await connect(autocommit=False, isolation_level="read_committed") as consumer:
            done = consumer.stop_at("parts", {0: 3})
            while not done.done():
                async with producer.transaction(consumer) as transaction:
                    await transaction.produce_many("events", await consumer.consume("parts", max_records=2))
            assert (await consumer.committed("parts"))[0] == 3
        assert cluster.values("events") == [0, 1, 2]

    run(main())


@every_group
def test_process_replays_a_committed_range(cluster, connect):
    handled = []

    async def handle(record):
        await asyncio.sleep(0.05)
        handled.append(record.value)

    async def main():
        cluster.produce_many("parts", range(5))
        async with await connect() as consumer:
            await drain(consumer)
        consumer = await connect(autocommit=False)
        await consumer.subscribe(["parts"])
        await consumer.seek_to_beginning("parts")
        await process_range(consumer, handle, {0: 4}, concurrency=1)

    run(main())
    assert handled == [0, 1, 2, 3]


@pytest.mark.parametrize("ordering", ["key", "partition", "unordered"])
def test_process_connects_and_starts_its_last_partial_batch_at_once(cluster, ordering):
    batches = []

    async def main():
        cluster.produce_many("parts", range(9))
        options = dict(auto_offset_reset="earliest", auto_commit_interval_ms=FOREVER_MS)
        consumer = kiel.ManagedConsumer(cluster.brokers, "g", ["parts"], **options)
        await process_range(consumer, batches.append, {0: 7}, batch_size=5, batch_wait_ms=FOREVER_MS, ordering=ordering)

    run(main())
    assert [[each.value for each in batch] for batch in batches] == [[0, 1, 2, 3, 4], [5, 6]]


@pytest.mark.parametrize("transactional_id", [None, "job"])
def test_process_commits_trailing_markers_and_a_seek_to_the_end(cluster, connect, transactional_id):
    handled = []

    async def main():
        await (await transact(cluster, 0, "commit", "abort")).close()
        cluster.produce("parts", "skipped", partition=1)
        consumer = await connect(isolation_level="read_committed", autocommit=False)
        consumer.seek_to_end("parts", [1])
        await process_range(consumer, handled.append, transactional_id=transactional_id)
        async with kiel.Admin(cluster.brokers) as admin:
            assert await admin.committed("g") == {"parts": {0: 4, 1: 1}}

    run(main())
    assert [each.value for each in handled] == ["commit"]


def test_record_in_a_retry_topic_counts_as_finished(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", [0, 1])
        await process_range(await connect(), lambda record: 1 / record.value, max_attempts=1, retry_later_ms=[600000])

    run(main())
    assert cluster.values("retry.g.parts.600s") == [0]
    logbook.allow("ZeroDivisionError")


def test_open_circuit_breaker_keeps_the_range_unfinished(cluster, connect, logbook):
    handled = []

    def handle(record):
        if not any("stop_at()" in line for line in logbook.lines()):
            raise ValueError("the database is down")
        handled.append(record.value)

    async def main():
        cluster.produce_many("parts", range(3))
        await process_range(await connect(), handle, circuit_breaker_threshold=2, backoff_max_ms=2000)

    run(main(), 120)
    assert sorted(handled) == [0, 1, 2]
    logbook.expect("parts[0]: process() has not finished")
    logbook.expect("circuit breaker")
    logbook.allow("the database is down")


def test_process_handles_the_rest_of_a_range_that_a_reset_has_cut(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", range(4), partition=0)
        cluster.produce("parts", "other", partition=1)
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.set_offsets("g", {"parts": {0: 0, 1: 0}})
        cluster.delete_records("parts", 0, 2)
        seen = []
        with pytest.raises(kiel.NoOffsetsError):
            await process_range(await connect(auto_offset_reset="latest"), lambda record: seen.append(record.value))
        assert seen == ["other"]

    run(main())
    logbook.expect("out of range")
    logbook.allow("did not read the whole range")
