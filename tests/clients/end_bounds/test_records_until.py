"""end_offsets() and records(until=)."""

import asyncio
import datetime

import pytest

import kiel
from tests.clients.consumers.test_consumer_py3 import run
from tests.clients.consumers.test_leader_epochs import lose, put
from tests.support.batches import batch, empty
from tests.support.ranges import hours, produce_ages
from tests.support.scripted import ScriptedCluster
from tests.support.transaction_helpers import scripted_cluster
from tests.support.waiting import until

BEGINNING = kiel.SingleConsumer.BEGINNING
END = kiel.SingleConsumer.END

# A loop that ends only when a call times out would exceed the limit of run().
LONG_WAIT = {"max_wait_time": 200000}


async def read(consumer, topic="events", until=END):
    return [each.value async for each in consumer.records(topic, BEGINNING, until)]


def test_iteration_over_empty_partitions_ends_immediately(cluster):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers, **LONG_WAIT) as consumer:
            cluster.produce_many("parts", [1, 2], partition=1)
            assert await consumer.end_offsets("parts") == {0: 0, 1: 2}
            assert await read(consumer) == []
            assert await read(consumer, "parts") == [1, 2]

    run(main())


def test_until_with_unknown_partition_raises_usage_error(cluster):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers) as consumer:
            with pytest.raises(kiel.UsageError, match=r"partitions \[7\]"):
                await read(consumer, until={7: 5})

    run(main())


def test_until_finds_a_partition_that_is_newer_than_the_metadata(cluster):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers) as consumer, kiel.Admin(cluster.brokers) as admin:
            assert await read(consumer, "parts") == []
            await admin.create_partitions({"parts": 3})
            cluster.produce_many("parts", [1, 2], partition=2)
            assert await read(consumer, "parts", {2: 2}) == [1, 2]

    run(main())


@pytest.mark.parametrize("end", [END, {2: 2}])
def test_new_partition_is_found_after_a_failed_metadata_refresh(cluster, end):
    async def main():
        consumer = kiel.SingleConsumer(cluster.brokers, max_wait_time=20, retry_backoff_ms=5)
        async with consumer, kiel.Admin(cluster.brokers) as admin:
            assert await read(consumer, "parts") == []
            await admin.create_partitions({"parts": 3})
            cluster.produce_many("parts", [1, 2], partition=2)
            cluster.topic_error("parts", "LEADER_NOT_AVAILABLE")
            cluster.track_requests()
            reading = asyncio.ensure_future(read(consumer, "parts", end))
            retrying = until(lambda: len(cluster.requests("metadata")) >= 3)
            await asyncio.wait([reading, retrying], return_when=asyncio.FIRST_COMPLETED)
            cluster.topic_error("parts", 0)
            assert await reading == [1, 2]

    run(main())


def test_end_offsets_raises_if_metadata_cannot_be_refreshed(cluster):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers) as consumer:
            await consumer.end_offsets("parts")
            cluster.topic_error("parts", "LEADER_NOT_AVAILABLE")
            consumer.api_timeout_ms = 50
            with pytest.raises(kiel.DeadlineError, match="metadata refresh for topic parts.*LEADER_NOT_AVAILABLE"):
                await consumer.end_offsets("parts")

    run(main())


def test_loop_at_its_end_does_not_spin_while_access_is_denied(cluster):
    async def main():
        cluster.produce_many("events", [1, 2])
        async with kiel.SingleConsumer(cluster.brokers, max_wait_time=20) as consumer:
            assert await read(consumer) == [1, 2]
            cluster.topic_error("events", "TOPIC_AUTHORIZATION_FAILED")
            with pytest.raises(kiel.AuthorizationError):
                await consumer.end_offsets("events")
            assert await read(consumer, until={0: 2}) == []
            with pytest.raises(kiel.AuthorizationError):
                await read(consumer, until={0: 2, 1: 1})

    run(main(), 10)


def test_loop_reads_a_topic_whose_metadata_arrives_as_a_call_times_out(cluster, monkeypatch):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers, max_wait_time=20) as consumer:
            with pytest.raises(kiel.UnknownTopicError) as unknown:
                await read(consumer, "later", {0: 2})
            cluster.create_topic("later")
            cluster.produce_many("later", [1, 2], partition=0)

            async def time_out_as_it_arrives(topic, timeout_ms):
                monkeypatch.undo()
                await consumer.cluster.topic(topic, 10000)
                raise unknown.value

            monkeypatch.setattr(consumer.cluster, "topic", time_out_as_it_arrives)
            assert await read(consumer, "later", {0: 2}) == [1, 2]

    run(main())


def test_loop_does_not_end_while_its_topic_has_no_metadata(cluster):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers, max_wait_time=20) as consumer:
            with pytest.raises(kiel.UnknownTopicError):
                await read(consumer, "later", {0: 2})
            reading = asyncio.ensure_future(read(consumer, "later", {0: 2}))
            # Several calls time out meanwhile.
            await asyncio.wait([reading], timeout=0.2)
            cluster.create_topic("later")
            cluster.produce_many("later", [1, 2], partition=0)
            assert await reading == [1, 2]

    run(main())


def test_records_after_end_offset_are_left_for_next_call(cluster):
    async def main():
        cluster.produce_many("events", range(300))
        async with kiel.SingleConsumer(cluster.brokers) as consumer, kiel.Producer(cluster.brokers) as producer:
            seen = []
            async for record in consumer.records("events", BEGINNING, END):
                seen.append(record.value)
                if record.value % 100 == 0:
                    await producer.produce("events", "later")
            assert seen == list(range(300))
            assert consumer.acknowledged == consumer.offsets == {"events": {0: 300}}
            assert consumer.paused("events") == []
            assert await consumer.consume("events") == ["later"] * 3

    run(main())


@pytest.mark.parametrize("end", [0, 1, 70, 199, 200])
def test_end_offset_inside_batch_limits_read_ahead(cluster, end):
    decoded = []

    def deserializer(data):
        decoded.append(int(data))
        return int(data)

    async def main():
        cluster.produce_many("parts", range(200), partition=0)
        cluster.produce("parts", 200, partition=1)
        async with kiel.SingleConsumer(cluster.brokers, deserializer=deserializer) as consumer:
            assert await read(consumer, "parts", {0: end}) == decoded == list(range(end))
            assert consumer.acknowledged.get("parts", {}).get(0, 0) == end
            assert sorted(await read(consumer, "parts")) == list(range(end, 201))

    run(main())


def test_until_applies_to_records_that_an_earlier_loop_read_ahead(cluster):
    async def main():
        cluster.produce_many("events", range(200))
        async with kiel.SingleConsumer(cluster.brokers) as consumer:
            async for record in consumer.records("events", BEGINNING, END):
                if record.value == 100:
                    break
            assert await read(consumer, until={0: 103}) == [101, 102]
            consumer.seek("events", 0, 99)
            assert await read(consumer, until={0: 103}) == [99, 100, 101, 102]
            assert await consumer.consume("events") == list(range(103, 200))

    run(main())


@pytest.mark.parametrize("until, rest", [({0: 3}, [2]), (END, [])])
def test_iteration_ends_when_end_offset_is_in_compaction_gap(until, rest):
    async def main():
        with scripted_cluster() as cluster:
            for data in batch([b"1"]), empty(4), batch([b"2"]), empty(2):
                cluster.append("t", 0, data)
            async with kiel.SingleConsumer(cluster.addresses, **LONG_WAIT) as consumer:
                assert await read(consumer, "t", until) + rest == [1, 2]
                assert consumer.position("t", 0) >= (9 if until == END else 3)

    run(main())


def test_iteration_waits_for_the_records_behind_an_open_transaction(cluster):
    async def main():
        consumer = kiel.SingleConsumer(cluster.brokers)
        async with consumer, kiel.Producer(cluster.brokers, transactional_id="id") as producer:
            for value, outcome in ("committed", "commit"), ("aborted", "abort"), ("open", None):
                transaction = await producer.transaction().begin()
                await transaction.produce("events", value)
                if outcome:
                    await getattr(transaction, outcome)()
            cluster.produce("events", "behind")
            assert await consumer.end_offsets("events") == {0: 6}
            reading = asyncio.ensure_future(read(consumer))
            # Each call that times out checks the ends again.
            await asyncio.wait([reading], timeout=3)
            assert not reading.done()
            cluster.produce("events", "later")
            await transaction.commit()
            assert await reading == ["committed", "open", "behind"]

    run(main())


def test_until_a_time_splits_the_topic_into_adjacent_windows(cluster):
    async def main():
        produce_ages(cluster, 0, 9, 5, 1)
        produce_ages(cluster, 1, 8, 7)
        earlier = datetime.datetime.now(datetime.UTC) - hours(7.5)
        async with kiel.SingleConsumer(cluster.brokers) as consumer:
            windows = [sorted(await read(consumer, "parts", end)) for end in (earlier, hours(2), END)]
            assert windows == [[8, 9], [5, 7], [1]]

    run(main())


def test_iteration_ends_when_retention_deletes_past_end_offset(cluster, logbook):
    async def main():
        cluster.produce_many("events", range(5))
        async with kiel.SingleConsumer(cluster.brokers) as consumer:
            records = consumer.records("events", BEGINNING, END)
            assert (await records.__anext__()).value == 0
            cluster.produce_many("events", range(5, 10))
            cluster.delete_records("events", 0, 8)
            consumer.seek("events", 0, 1)  # This discards the prefetched records.
            assert [each async for each in records] == []
            assert await consumer.consume("events") == [8, 9]

    run(main())
    logbook.expect("out of range")


def test_recreated_topic_lowers_end_offset(cluster, logbook):
    async def main():
        cluster.produce_many("events", range(5))
        async with kiel.SingleConsumer(cluster.brokers) as consumer:
            records = consumer.records("events", BEGINNING, END)
            await records.__anext__()
            cluster.delete_topic("events")
            cluster.create_topic("events")
            cluster.produce("events", "new")
            await consumer.end_offsets("events")
            assert [each.value async for each in records] == ["new"]

    run(main())


@pytest.mark.parametrize(
    "count, policy, until, expected",
    [
        (3, "earliest", END, [0, 1, 2]),
        (3, "earliest", {0: 2}, [0, 1]),
        (3, "latest", END, []),
        (0, "earliest", END, []),
    ],
)
def test_position_beyond_log_end_is_reset(cluster, logbook, count, policy, until, expected):
    async def main():
        cluster.produce_many("events", range(count))
        async with kiel.SingleConsumer(cluster.brokers, auto_offset_reset=policy, **LONG_WAIT) as consumer:
            consumer.seek("events", 0, 500)
            assert await read(consumer, until=until) == expected
            assert consumer.position("events", 0) == (count if until == END else 2)

    run(main())
    logbook.expect("offset 500 is out of range")


def test_position_beyond_log_end_raises_without_reset_policy(cluster):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers, auto_offset_reset="none", **LONG_WAIT) as consumer:
            consumer.seek("parts", 0, 500)
            assert await read(consumer, "parts", {1: 0}) == []
            with pytest.raises(kiel.NoOffsetsError, match="500"):
                await read(consumer, "parts")

    run(main())


def test_denied_validation_of_position_raises(cluster):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers, **LONG_WAIT) as consumer:
            assert await read(consumer) == []
            consumer.seek("events", 0, 500)
            cluster.push_errors("fetch", ["TOPIC_AUTHORIZATION_FAILED"] * 2)
            with pytest.raises(kiel.AuthorizationError):
                await read(consumer)

    run(main())


@pytest.mark.parametrize("position", [4, 5])
def test_valid_position_beyond_until_is_kept(cluster, position):
    async def main():
        cluster.produce_many("events", range(5))
        async with kiel.SingleConsumer(cluster.brokers, **LONG_WAIT) as consumer:
            for end in 2, 3:
                consumer.seek("events", 0, position)
                assert await read(consumer, until={0: end}) == []
                assert consumer.position("events", 0) == position
            assert await read(consumer) == list(range(position, 5))

    run(main())


def test_valid_position_that_fetch_session_omits_ends_iteration(cluster):
    async def main():
        cluster.produce_many("events", range(5))
        async with kiel.SingleConsumer(cluster.brokers, max_wait_time=50) as consumer:
            assert await consumer.consume("events", BEGINNING) == list(range(5))
            assert await consumer.consume("events") == []
            assert await read(consumer, until={0: 2}) == []

    run(main())


@pytest.mark.parametrize("end, replacements", [(3, [13, 14]), (3, [13]), (5, [])])
def test_position_at_end_offset_is_validated_by_new_leader(logbook, end, replacements):
    async def main():
        with ScriptedCluster(brokers=2) as cluster:
            cluster.topics = {"t": {0: 1}}
            put(cluster, *range(5))
            async with kiel.SingleConsumer(cluster.addresses, max_wait_time=200) as consumer:
                assert await read(consumer, "t") == list(range(5))
                lose(cluster, end, *replacements)
                assert await read(consumer, "t") == replacements
                assert len(cluster.seen("offset_for_leader_epoch")) == 1

    run(main())
    if replacements:
        logbook.expect("log truncation")


def test_close_before_end_offset_raises_closed_error(cluster):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers) as consumer:
            reading = asyncio.ensure_future(read(consumer, until={0: 1}))
            await asyncio.sleep(0)
        with pytest.raises(kiel.ClosedError):
            await reading

    run(main())


def test_invalid_until_or_unknown_topic_raises(cluster):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers) as consumer:
            for bound in BEGINNING, 5, "end", {0: -1}, {"0": 1}:
                with pytest.raises(kiel.ConfigurationError, match="until"):
                    consumer.records("events", until=bound)
            with pytest.raises(kiel.ConfigurationError, match="until requires a topic"):
                consumer.records(until=consumer.END)
            for call in consumer.end_offsets("missing"), read(consumer, "missing"):
                with pytest.raises(kiel.UnknownTopicError):
                    await call

    run(main())


def test_loop_waits_for_the_backoff_after_a_refused_start(cluster):
    async def main():
        cluster.produce_many("events", [1, 2])
        async with kiel.SingleConsumer(cluster.brokers, max_wait_time=20) as consumer:
            cluster.topic_error("events", "TOPIC_AUTHORIZATION_FAILED")
            with pytest.raises(kiel.AuthorizationError):
                await read(consumer, until={0: 2})
            cluster.topic_error("events", 0)
            await consumer.end_offsets("events")
            assert await read(consumer, until={0: 2}) == [1, 2]

    run(main(), 10)
