"""With on_error="dead-letter", no offset passes a bad record before its dead letter is written."""

import asyncio
import contextlib
import re

import pytest

import kiel
from kiel.consuming.fetching.deserializer_holds import BAD_RECORD, OUTAGE, classify
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.waiting import until

DLQ = "dlq.g.t"


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce_many("t", [b"0", b"{", b"2"], serializer=bytes)
    return kiel_cluster


async def read(consumer, handled):
    with contextlib.suppress(kiel.ClosedError):
        while True:
            handled.extend(await consumer.consume("t"))


async def committed(cluster):
    async with kiel.Admin(cluster.brokers) as admin:
        return (await admin.committed(GROUP))["t"][0]


def held(consumer):
    return consumer.health()["held"].get("t", {}).get(0)


@pytest.mark.parametrize("error", ["TOPIC_AUTHORIZATION_FAILED", "NOT_ENOUGH_REPLICAS"], ids=["refused", "pending"])
@async_test
async def test_next_owner_gets_a_record_whose_dead_letter_was_not_written(cluster, logbook, error):
    cluster.push_errors("produce", [error] * 1000)
    handled = []
    consumer = await member_of(cluster, on_error="dead-letter")
    reading = asyncio.ensure_future(read(consumer, handled))
    await until(lambda: held(consumer) and held(consumer)["held_ms"] > 2000)
    await consumer.close(acknowledge=True)
    await reading
    assert (handled, await committed(cluster)) == ([0], 1)

    cluster.clear_errors("produce")
    consumer = await member_of(cluster, on_error="dead-letter")
    reading = asyncio.ensure_future(read(consumer, handled))
    await cluster.caught_up(GROUP, "t")
    await consumer.close()
    await reading
    [dead] = cluster.records(DLQ, bytes)
    assert (handled, dead.value, dict(dead.headers)["__dlq.errors.offset"]) == ([0, 2], b"{", b"1")
    assert (consumer.skipped, consumer.metrics()["dead_lettered"]) == ({}, {"t": 1})
    logbook.allow("t[0]")
    logbook.allow(DLQ)


@async_test
async def test_cancelled_calls_write_one_dead_letter(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", b"{", serializer=bytes)
    async with await member_of(kiel_cluster, on_error="dead-letter") as consumer:
        await consumer.wait_until_ready()
        for _ in range(30):
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(consumer.consume("t"), 0.1)
    assert kiel_cluster.values(DLQ, bytes) == [b"{"]
    logbook.expect("sent to the dead-letter topic")


@async_test
async def test_aborted_transaction_keeps_the_dead_letter(cluster, logbook):
    cluster.create_topic("out", 1)
    consumer = await member_of(cluster, on_error="dead-letter", autocommit=False)
    async with consumer, kiel.Producer(cluster.brokers, transactional_id="x") as producer:
        is_aborted = False
        while cluster.values("out") != [0, 2]:
            batch = await consumer.consume("t")
            with contextlib.suppress(ZeroDivisionError):
                async with producer.transaction(consumer) as transaction:
                    for value in batch:
                        await transaction.produce("out", value)
                    if 2 in batch and not is_aborted:
                        is_aborted = True
                        raise ZeroDivisionError
    assert set(cluster.values(DLQ, bytes)) == {b"{"}
    logbook.expect("sent to the dead-letter topic")


@async_test
async def test_record_is_held_before_kafka_0_11(cluster, logbook):
    cluster.set_api_versions("produce", 0, 2)
    async with await member_of(cluster, on_error="dead-letter") as consumer:
        reading = asyncio.ensure_future(read(consumer, []))
        await until(lambda: held(consumer))
    await reading
    assert await committed(cluster) <= 1
    logbook.expect("Kafka 0.11 or later; set on_error to a callback")


@async_test
async def test_pattern_ignores_the_dead_letter_topic(cluster):
    cluster.create_topic(DLQ, 1)
    async with await member_of(cluster, topics=re.compile(".*t$"), on_error="dead-letter") as consumer:
        await consumer.wait_until_ready()
        assert consumer.subscribed == ["t"]


@pytest.mark.parametrize(
    "error, link, kind",
    [
        (ValueError(), "__cause__", OUTAGE),
        (kiel.Reject(), "__cause__", BAD_RECORD),
        (ValueError(), "__context__", BAD_RECORD),
    ],
)
def test_only_an_explicitly_wrapped_outage_holds_the_record(error, link, kind):
    setattr(error, link, ConnectionError())
    assert classify(error) == kind


@pytest.mark.parametrize("batch", [False, True])
@pytest.mark.parametrize("write_errors", [0, 3], ids=["prompt", "slow"])
@async_test
async def test_failed_handler_repeats_no_dead_letter(kiel_cluster, logbook, batch, write_errors):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.create_topic(DLQ, 1)
    kiel_cluster.produce_many("t", [b"0", b"1", b"{", b"3", b"[", b"5"], serializer=bytes)
    kiel_cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * write_errors)
    failures = [RuntimeError("down")] * 2

    def handle(argument):
        if failures and argument != 0:
            raise failures.pop()

    async with await member_of(kiel_cluster, on_error="dead-letter") as consumer:
        loop = kiel.consume_until_closed(consumer, "t", handle, batch=batch)
        await kiel_cluster.caught_up(GROUP, "t")
    await loop
    assert (kiel_cluster.values(DLQ, bytes), consumer.metrics()["dead_lettered"]) == ([b"{", b"["], {"t": 2})
    logbook.expect("sent to the dead-letter topic")
    logbook.expect("RuntimeError: down")
