"""No handler starts while its partition is paused or the session is in doubt, whichever source its record has."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import kiel
from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.partition_state import MAX_STARTS
from kiel.handlers.tracker.record_tracker import RecordTracker
from kiel.web import health
from tests.support.clients import grouped_consumer_of
from tests.support.processing_helpers import SHORT_BACKOFF, member, produce_orders, total_committed
from tests.support.scripted import Never, ScriptedCluster
from tests.support.waiting import until

TP = ("orders", 0)
COUNT = 60

SOURCES = {
    "buffer": {},
    "one partition": {"ordering": "partition"},
    "retries": {"max_attempts": 2},
    "retry topics": {"max_attempts": 1, "retry_later_ms": 10},
    "batches": {"batch_size": 4, "batch_wait_ms": 500},
    "batches of a partition": {"batch_size": 4, "ordering": "partition"},
    "rate limit": {"max_records_per_second": 50, "batch_size": 2},
    "transactions": {"transactional_id": "billing"},
    "slow deserializer": {},
}


def status(consumer):
    return consumer.health()["processing"]


async def slowly(value):
    await asyncio.sleep(0.05)
    return int(value)


@pytest.mark.embedded
@pytest.mark.parametrize("source", SOURCES)
def test_pause_stops_buffered_records_and_keeps_their_order_and_attempts(orders, logbook, source):
    starts = []
    handled = []

    async def scenario():
        await produce_orders(orders, COUNT, keys=5)
        consumer = member(orders, **{"deserializer": slowly} if source == "slow deserializer" else {})

        async def handle(argument):
            records = argument if isinstance(argument, list) else [argument]
            starts.append(bool(consumer.paused("orders")))
            if len(starts) == 7:
                consumer.pause("orders")
            await asyncio.sleep(0.01)
            fails_first = source.startswith("retr") and records[0].value < 5
            attempt = kiel.current_attempt().number
            if fails_first and attempt == 1:
                raise ValueError("first attempt")
            assert attempt == 1 + fails_first
            handled.extend(record.value for record in records)

        processing = consumer.process(handle, circuit_breaker_threshold=None, **SHORT_BACKOFF, **SOURCES[source])
        await until(lambda: len(starts) >= 7)
        assert health.problems(consumer, stuck_ms=100) == []
        await asyncio.sleep(3)
        assert len(starts) == 7 and status(consumer)["running"] == 0
        assert health.problems(consumer, stuck_ms=100) == []
        assert "withheld" in [each["oldest"]["state"] for each in oldest_records(consumer)]
        consumer.resume("orders")
        await until(lambda: len(handled) == COUNT)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    assert not any(starts)
    for key in range(5):
        assert [value for value in handled if value % 5 == key] == list(range(key, COUNT, 5))
    logbook.allow("first attempt")


def oldest_records(consumer):
    return [each for held in status(consumer)["partitions"].values() for each in held.values() if "oldest" in each]


@pytest.mark.embedded
def test_pause_of_one_partition_leaves_the_other_running_in_mixed_batches(orders):
    handled = []

    async def scenario():
        async with kiel.Producer(orders) as producer:
            await asyncio.gather(*[producer.produce("orders", value, partition=value % 2) for value in range(COUNT)])
        consumer = member(orders)

        async def handle(records):
            consumer.pause("orders", [0])
            handled.append([record.value for record in records])
            await asyncio.sleep(0.01)

        processing = consumer.process(handle, concurrency=1, batch_size=7)
        await until(lambda: sum(value % 2 for batch in handled for value in batch) == COUNT // 2)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    assert all(value % 2 for batch in handled[1:] for value in batch)


@pytest.mark.embedded
def test_pause_stops_calls_that_wait_for_a_thread(orders):
    is_paused = threading.Event()
    handled = []

    def handle(record):
        handled.append(record.value)
        assert is_paused.wait(60)

    async def scenario(pool):
        await produce_orders(orders, COUNT, keys=None)
        consumer = member(orders)
        processing = consumer.process(handle, executor=pool)
        await until(lambda: handled and status(consumer)["running"] > 10)
        consumer.pause("orders")
        is_paused.set()
        await until(lambda: status(consumer)["running"] == 0)
        assert len(handled) == 1
        consumer.resume("orders")
        await until(lambda: status(consumer)["events"]["done"] == COUNT)
        await consumer.close()
        await processing
        assert await total_committed(orders) == COUNT

    with ThreadPoolExecutor(1) as pool:
        asyncio.run(scenario(pool))
    assert sorted(handled) == list(range(COUNT))


async def check_busy_key_stops(consumer, cut, mend):
    """The member has a backlog of one key when it is cut off, and continues it in order afterwards."""
    handled = []
    is_mended = False

    async def handle(record):
        handled.append(record.value)
        await asyncio.sleep(0 if is_mended else 0.1)

    processing = consumer.process(handle, ordering="partition", on_failure="skip")
    await until(lambda: handled)
    cut()
    await until(lambda: [each["oldest"]["state"] for each in oldest_records(consumer)] == ["withheld"])
    count = len(handled)
    await asyncio.sleep(0.5)
    assert len(handled) == count < 400
    is_mended = True
    mend()
    await until(lambda: handled[-1] == 399)
    await consumer.close()
    await processing
    return handled


@pytest.fixture
def backlog():
    def start():
        cluster = ScriptedCluster()
        cluster.topics["orders"] = {0: 1}
        cluster.put_messages("orders", 0, [b"%d" % each for each in range(400)])
        return cluster

    return start


@pytest.mark.parametrize("protocol, api", [("classic", "heartbeat"), ("consumer", "consumer_group_heartbeat")])
def test_member_starts_no_handler_while_its_session_is_in_doubt(backlog, logbook, protocol, api):
    async def scenario():
        with backlog() as cluster:
            broker = cluster.brokers[0]
            consumer = member(cluster.addresses, group_protocol=protocol)
            return await check_busy_key_stops(consumer, lambda: broker.on(api, Never()), lambda: broker.on(api, None))

    assert asyncio.run(scenario()) == list(range(400))
    logbook.expect("delivery is paused")


@pytest.mark.slow
def test_zookeeper_member_starts_no_handler_while_its_session_is_in_doubt(backlog, logbook, zookeeper):
    async def scenario():
        with backlog() as cluster:
            consumer = grouped_consumer_of(cluster, zookeeper, "gate", ["orders"], zk_session_timeout_ms=6000)
            return await check_busy_key_stops(consumer, zookeeper.pause, zookeeper.resume)

    # The session may have expired, which redelivers the records since the last commit.
    assert list(dict.fromkeys(asyncio.run(scenario()))) == list(range(400))
    for text in "ZooKeeper", "commit", "cancelling":
        logbook.allow(text)


@pytest.mark.real_time
def test_no_handler_starts_after_a_blocked_event_loop_has_outlasted_the_session(backlog, logbook):
    """The member's own timer has not run yet when the next record is due."""
    states = []

    async def scenario():
        with backlog() as cluster:
            consumer = member(cluster.addresses, session_timeout_ms=1000)

            def handle(record):
                states.append(consumer.health()["heartbeat_age_ms"] or 0)
                if len(states) == 1:
                    time.sleep(1.1)

            processing = consumer.process(handle, ordering="partition", on_failure="skip")
            await until(lambda: len(states) > 1)
            await consumer.close()
            await processing

    asyncio.run(scenario())
    assert states[1] < 1000
    for text in "delivery is paused", "blocked", "late":
        logbook.allow(text)


def test_closed_gate_refunds_the_attempt_that_isolation_counted_in_advance():
    text = ""
    for _ in range(MAX_STARTS + 1):
        tracker = RecordTracker(10, 3, BackoffScheduler(float))
        tracker.begin(TP, 0, text, 10)
        commit = tracker.commits()[TP]
        tracker.confirm(TP, commit)
        text = commit.text
    tracker.add(TP, 0, None, b"")
    (task,) = tracker.partition(TP).tasks.values()
    assert tracker.take(0) == [] and task.attempts == 1
    tracker.confirm(TP, tracker.commits()[TP])
    tracker.is_open = lambda source: False
    assert tracker.take(0) == [] and task.attempts == 0


@pytest.mark.embedded
def test_new_owner_waits_for_an_undecided_transaction_in_its_retry_topic(orders):
    """The previous owner has moved the key's first record there, and its commit marker has not arrived yet."""
    handled = []

    async def scenario():
        async with kiel.Producer(orders, transactional_id="previous") as previous, kiel.Producer(orders) as producer:
            await producer.produce("orders", "newer", key="k", partition=0)
            async with previous.transaction() as transaction:
                headers = {"kiel.record.attempts": "1", "kiel.record.offset": "7"}
                await transaction.produce("retry.billing.orders.10ms", "older", key="k", partition=0, headers=headers)
                await producer.produce("orders", "other partition", partition=1)
                consumer = member(orders)
                processing = consumer.process(lambda record: handled.append(record.value), retry_later_ms=10)
                await until(lambda: handled)
                await asyncio.sleep(2)
        await until(lambda: len(handled) == 3)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    assert handled == ["other partition", "older", "newer"]
