"""What a consumer with default settings delivers and reports while another producer's transaction is open."""

import asyncio
import contextlib
import datetime

import pytest

import kiel
from kiel.consuming.fetching.open_transactions import REPORT_AFTER_SECONDS
from kiel.consuming.offsets.new_partition_offsets import look_up
from kiel.web import check_health
from tests.support import ranges
from tests.support.asyncio_loop import async_test
from tests.support.consuming import gathered
from tests.support.ranges import every_consumer, hours, produce_ages, single
from tests.support.waiting import until

connect = ranges.connect


@contextlib.asynccontextmanager
async def open_transaction(cluster, **options):
    """Its record is in partition 0 of "parts"."""
    async with kiel.Producer(cluster.brokers, transactional_id="id", transaction_timeout_ms=900000) as producer:
        transaction = await producer.transaction().begin()
        await transaction.produce("parts", "inside", partition=0, **options)
        yield transaction


async def poll(consumer, values, condition, seconds=10):
    async def step():
        values.extend(await consumer.consume("parts"))
        return condition()

    await until(step, seconds)


@pytest.mark.parametrize("connect", ["single", "classic"], indirect=True)
@async_test
async def test_blocked_partition_does_not_look_caught_up(cluster, connect, logbook):
    cluster.produce("parts", "before", partition=0)
    values = []
    async with open_transaction(cluster) as transaction, await connect(auto_offset_reset="earliest") as consumer:
        cluster.produce("parts", "behind", partition=0)
        await poll(consumer, values, lambda: values and consumer.lag("parts") == {0: 2, 1: 0})
        assert consumer.metrics()["consumed"]["parts"][0]["lag"] == 2
        assert check_health([consumer], stuck_ms=1000)["problems"] == []
        assert "blocked" not in consumer.health()

        await poll(consumer, values, lambda: "blocked" in consumer.health(), 2 * REPORT_AFTER_SECONDS)
        ((partition, report),) = consumer.health()["blocked"]["parts"].items()
        assert (partition, report["offset"], values) == (0, 1, ["before"])
        assert report["blocked_ms"] >= 1000 * REPORT_AFTER_SECONDS
        await poll(consumer, values, lambda: consumer.health()["blocked"]["parts"][0]["blocked_ms"] > 75000, 30)
        assert len(logbook.expect("An open transaction has blocked parts[0] at offset 1")) == 1
        # A restart would not help.
        assert check_health([consumer], stuck_ms=1000)["problems"] == []

        await transaction.abort()
        await poll(consumer, values, lambda: consumer.lag("parts") == {0: 0, 1: 0})
        assert values == ["before", "behind"]
        assert "blocked" not in consumer.health()


@single
@async_test
async def test_overlapping_short_transactions_are_not_reported(cluster, connect):
    """The partition is always blocked, but its last stable offset advances."""
    producers = [kiel.Producer(cluster.brokers, transactional_id=each) for each in "ab"]
    async with producers[0], producers[1], await connect(auto_offset_reset="earliest") as consumer:
        earlier = None
        for producer in producers * 2:
            transaction = await producer.transaction().begin()
            await transaction.produce("parts", 1, partition=0)
            if earlier is not None:
                await earlier.abort()
            earlier = transaction
            assert await consumer.consume("parts", timeout_ms=20000) == []
            assert consumer.lag("parts")[0] > 0 and "blocked" not in consumer.health()


@single
@async_test
async def test_lag_of_a_paused_partition_includes_an_open_transaction(cluster, connect):
    async with open_transaction(cluster), await connect(auto_offset_reset="earliest") as consumer:
        await poll(consumer, [], lambda: consumer.lag("parts")[0] == 1)
        consumer.pause("parts")
        cluster.produce("parts", "behind", partition=0)
        await until(lambda: consumer.lag("parts")[0] == 2)


@async_test
async def test_committed_lag_of_process_includes_an_open_transaction(cluster, connect):
    def committed_lag():
        return consumer.metrics().get("processing", {}).get("partitions", {}).get("parts", {}).get(0, {})

    cluster.produce("parts", "before", partition=0)
    async with open_transaction(cluster), await connect() as consumer:
        cluster.produce("parts", "behind", partition=0)
        processing = asyncio.ensure_future(consumer.process(lambda record: None))
        await until(lambda: committed_lag().get("committed_lag") == 2, 20)
    await processing


@every_consumer
@async_test
async def test_seek_to_end_keeps_an_open_transaction(cluster, connect):
    cluster.produce("parts", "before", partition=0)
    values = []
    async with open_transaction(cluster) as transaction, await connect() as consumer:
        await consumer.seek_to_end("parts")
        await transaction.commit()
        await poll(consumer, values, lambda: values)
        assert values == ["inside"]


@single
@async_test
async def test_time_lookups_see_past_an_open_transaction(cluster, connect):
    now = datetime.datetime.now(datetime.UTC)
    async with open_transaction(cluster, timestamp=now - hours(5)), await connect() as consumer:
        produce_ages(cluster, 0, 4, 1)
        assert (await consumer.offsets_for_times({"parts": {0: now - hours(2)}}))["parts"][0].offset == 2
        await consumer.seek_to_time("parts", hours(2))
        assert consumer.position("parts", 0) == 2


@single
@pytest.mark.parametrize("is_found_later", [False, True])
@pytest.mark.parametrize("recent", [[1], []], ids=["match", "no match"])
@async_test
async def test_start_time_excludes_older_records_behind_an_open_transaction(cluster, connect, recent, is_found_later):
    def write(age):
        cluster.produce("later", age, timestamp=int((now - hours(age)).timestamp() * 1000))

    async def has_position():
        assert await consumer.consume("later", start=now - hours(2), timeout_ms=100) == []
        return consumer.allocation.get("later") and consumer.position("later", 0) is not None

    now = datetime.datetime.now(datetime.UTC)
    async with kiel.Producer(cluster.brokers, transactional_id="id") as producer, await connect() as consumer:
        if is_found_later:
            with pytest.raises(kiel.UnknownTopicError):
                await consumer.consume("later", start=now - hours(2))
        cluster.create_topic("later", partitions=1)
        async with producer.transaction() as transaction:
            await transaction.produce("later", 5, timestamp=now - hours(5))
            for age in [4, *recent]:
                write(age)
            await until(has_position)
        write(0)
        assert await gathered(consumer, "later", len(recent) + 1, start=None) == [*recent, 0]


@pytest.mark.parametrize("is_latest, expected", [(True, 0), (False, 2)], ids=["latest", "a time"])
@single
@async_test
async def test_only_latest_starts_a_new_partition_before_an_open_transaction(cluster, connect, is_latest, expected):
    now = datetime.datetime.now(datetime.UTC)
    async with open_transaction(cluster, timestamp=now - hours(5)), await connect() as consumer:
        produce_ages(cluster, 0, 4, 1)
        await consumer.end_offsets("parts")
        time = int((now - hours(2)).timestamp() * 1000)
        found = await look_up(consumer, [("parts", 0)], time, is_latest=is_latest)
        assert found == {("parts", 0): expected}
