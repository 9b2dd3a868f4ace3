"""A consumer group's failed records fail no probe. A loop that cannot retry them does."""

import asyncio

import pytest

import kiel
from kiel.handlers.loop import handler_runner
from kiel.web import check_health
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, connected, consumer_of, member_of
from tests.support.waiting import until

STUCK_MS = 4000
SETTINGS = {"retry_backoff_ms": 1000, "heartbeat_interval_ms": 1000, "max_poll_records": 1}
BOTH = {"alive", "ready"}


class Converting(kiel.ManagedConsumer):
    is_broken = False

    async def consume(self, topic, start=None):
        if self.is_broken:
            raise OSError("the cache is unavailable")
        return [str(each) for each in await super().consume(topic)]


def refuse(value):
    raise OSError("the database is unavailable")


def reject(value):
    if value == 0:
        raise kiel.Reject("invalid")


async def hang(value):
    await asyncio.sleep(60)


@pytest.fixture
def cluster(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 2)
    for partition in range(2):
        kiel_cluster.produce_many("t", list(range(5)), partition=partition)
    yield kiel_cluster
    logbook.allow("the handler")


async def failed_probes(consumer):
    """Return the probes that fail in the seconds after the first failure."""
    await until(lambda: "retrying" in consumer.health(), seconds=20, interval=0.5)
    failed = set()
    for _ in range(STUCK_MS // 1000 + 3):
        failed.update(each for each in BOTH if check_health([consumer], each, STUCK_MS)["problems"])
        await asyncio.sleep(1)
    return failed


@pytest.mark.parametrize(
    "handler, options",
    [
        (refuse, {}),
        (refuse, {"batch": True}),
        (reject, {"on_failure": "hold"}),
        (hang, {"handler_timeout_ms": 1000, "batch": True}),
    ],
    ids=["error", "batch", "rejection", "timeout"],
)
@async_test
async def test_failed_records_pass_both_probes_and_show_their_age(cluster, handler, options):
    consumer = await member_of(cluster, **SETTINGS)
    kiel.consume_until_closed(consumer, "t", handler, **options)
    assert await failed_probes(consumer) == set()
    ages = consumer.metrics()["loops"]["partitions"]["t"]
    assert max(each["oldest_seconds"] for each in ages.values()) > STUCK_MS / 1000
    await consumer.close()


@async_test
async def test_retry_that_hangs_without_a_time_limit_fails_both_probes(cluster, monkeypatch):
    monkeypatch.setattr(handler_runner, "OVERDUE_SECONDS", 0.5)
    calls = []

    async def fail_then_hang(value):
        calls.append(value)
        if len(calls) == 1:
            refuse(value)
        await hang(value)

    consumer = await member_of(cluster, **SETTINGS)
    kiel.consume_until_closed(consumer, "t", fail_then_hang, handler_timeout_ms=None)
    assert await failed_probes(consumer) == BOTH
    await consumer.close()


@async_test
async def test_slow_dead_letter_passes_both_probes(cluster, logbook):
    cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * 1000)
    consumer = await connected(kiel.ManagedConsumer(cluster.brokers, GROUP, ["t"], **SETTINGS))
    kiel.consume_until_closed(consumer, "t", reject)
    assert await failed_probes(consumer) == set()
    cluster.clear_errors("produce")
    await cluster.caught_up(GROUP, "t")
    await consumer.close()
    logbook.expect("waiting for Kafka")
    logbook.allow("NOT_ENOUGH_REPLICAS")
    logbook.expect("dead-letter topic")


@async_test
async def test_retries_behind_a_recovered_override_pass_both_probes(cluster, logbook):
    consumer = await connected(Converting(cluster.brokers, GROUP, ["t"], max_poll_records=1))
    consumer.is_broken = True
    kiel.consume_until_closed(consumer, "t", refuse)
    await until(lambda: "retrying" in consumer.health())
    consumer.is_broken = False
    await consumer.wait_until_ready()
    assert await failed_probes(consumer) == set()
    await consumer.close()
    logbook.expect("the cache is unavailable")


@pytest.mark.parametrize("has_failed_record", [False, True])
@async_test
async def test_override_that_keeps_raising_fails_both_probes(cluster, logbook, has_failed_record):
    class Breaking(kiel.ManagedConsumer):
        def consume(self, topic, start=None):
            return refuse(None) if calls else super().consume(topic, max_records=1)

    def handle(value):
        calls.append(value)
        if has_failed_record:
            refuse(value)

    calls = []
    consumer = await connected(Breaking(cluster.brokers, GROUP, ["t"]))
    kiel.consume_until_closed(consumer, "t", handle)
    assert await failed_probes(consumer) == BOTH
    await consumer.close()
    logbook.expect("consuming topic t failed")


@async_test
async def test_retry_that_cannot_be_cancelled_fails_both_probes(cluster):
    def handle(value):
        calls.append(value)
        return refuse(value) if len(calls) == 1 else released

    calls = []
    released = asyncio.Future()
    consumer = await member_of(cluster, **SETTINGS)
    kiel.consume_until_closed(consumer, "t", handle, handler_timeout_ms=1000)
    assert await failed_probes(consumer) == BOTH
    released.set_result(None)
    await consumer.close()


@async_test
async def test_loop_that_ends_during_retries_fails_both_probes(cluster):
    consumer = await member_of(cluster, **SETTINGS)
    loop = kiel.consume_until_closed(consumer, "t", refuse)
    await until(lambda: "retrying" in consumer.health())
    loop.cancel()
    for probe in BOTH:
        await until(lambda probe=probe: "is stalled" in str(check_health([consumer], probe, 1000)), interval=0.5)
    await consumer.close()


@async_test
async def test_retries_without_a_group_fail_both_probes(cluster):
    consumer = await consumer_of(cluster, auto_offset_reset="earliest")
    kiel.consume_until_closed(consumer, "t", refuse)
    assert await failed_probes(consumer) == BOTH
    await consumer.close()
