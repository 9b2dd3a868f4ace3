"""Records that are tried much later: by way of retry topics, in the order of their keys, and none left out."""

import asyncio
import collections
import time

import pytest

import kiel
from kiel.processing import retry_topics
from kiel.processing.topic_names import TopicNames
from tests.support.handling import SOON, committed, dead_letters, member, records_of, sent, until


@pytest.fixture
def brokers(kiel_cluster):
    for topic in ("orders", "dlq.billing.orders", "retry.billing.orders.1s", "retry.billing.orders.2500ms"):
        kiel_cluster.create_topic(topic, 3)
    return kiel_cluster.brokers


@pytest.fixture(autouse=True)
def quiet(logbook):
    yield
    for text in ("retry", "dead-letter topic", "process()"):
        logbook.allow(text)


def test_a_record_is_tried_after_each_delay_and_its_key_waits(brokers):
    async def scene():
        await sent(brokers, 40, keys=4)
        tried = collections.defaultdict(list)
        done = []
        began = time.monotonic()

        def handle(record):
            tried[record.value].append((time.monotonic() - began, record))
            if record.value == 6 or record.value == 9 and len(tried[9]) < 3:
                raise ValueError("not today")
            done.append(record.value)

        consumer = member(brokers)
        processing = consumer.process(handle, max_attempts=2, retry_later_ms=[1000, 2500], **SOON)

        def events():
            return consumer.health()["processing"]["events"]

        await until(lambda: events()["done"] == 39 and events()["dead_lettered"])
        assert events()["put_off"] > 2
        await consumer.close()
        await processing
        # Two attempts here, and as many after each delay
        first, _, second, _, third, _ = [when for when, _ in tried[6]]
        assert 0.9 < second - first and 2.4 < third - second
        assert len(tried[9]) == 3
        for key in range(4):
            assert [value for value in done if value % 4 == key] == [
                value for value in range(40) if value % 4 == key and value != 6
            ]
        # The handler gets it as it was.
        records = {(each.topic, each.partition, each.offset, each.timestamp, str(each.headers)) for _, each in tried[6]}
        assert len(records) == 1 and next(iter(records))[0] == "orders"
        (dead,) = await dead_letters(brokers)
        headers = dict(dead.headers)
        assert (dead.value, headers["__dlq.errors.topic"]) == (b"6", b"orders")
        assert headers["__dlq.errors.delivery.count"] == b"6"
        assert await committed(brokers) == 40

    asyncio.run(scene())


@pytest.mark.parametrize("commit", [{}, {"metadata": ""}], ids=["uncommitted", "reset"])
def test_new_owner_finds_waiting_retries(brokers, commit):
    """Of a key that has records there nothing is handled before these, and none is put off twice."""

    async def scene():
        await sent(brokers, 6, keys=2)
        seen = []
        is_bad = True

        def handle(record):
            seen.append(record.value)
            if record.value == 1 and is_bad:
                raise ValueError("not yet")

        options = dict(max_attempts=1, retry_later_ms=2500, **SOON)
        consumer = member(brokers)
        processing = consumer.process(handle, **options)
        await until(lambda: consumer.health()["processing"]["events"]["put_off"] == 3)
        await consumer.close()
        await processing
        assert sorted(seen) == [0, 1, 2, 4]
        # One that was killed might have put it off, and not have committed that.
        partition = (await records_of(brokers, "retry.billing.orders.2500ms"))[0].partition
        async with member(brokers) as consumer:
            await consumer.determine_offsets("orders")
            await consumer.commit_offsets({"orders": {partition: 0}}, **commit)
        seen.clear()
        is_bad = False
        await sent(brokers, 2, keys=2, first=6)
        consumer = member(brokers)
        processing = consumer.process(handle, **options)
        await until(lambda: {1, 3, 5, 7}.issubset(seen))
        await consumer.close()
        await processing
        assert [value for value in seen if value % 2] == [1, 3, 5, 7]

    asyncio.run(scene())


@pytest.mark.parametrize("on_failure", ["dead-letter", "skip"])
def test_removed_delay_is_drained(brokers, on_failure):
    async def scene():
        await sent(brokers, 3, keys=None)
        seen = []

        def fail(record):
            raise ValueError("not yet")

        consumer = member(brokers)
        processing = consumer.process(fail, max_attempts=1, retry_later_ms=1000)
        await until(lambda: consumer.health()["processing"]["events"]["put_off"] == 3)
        await consumer.close()
        await processing
        consumer = member(brokers)
        processing = consumer.process(lambda record: seen.append(record.value), on_failure=on_failure)
        await until(lambda: len(seen) == 3)
        await consumer.close()
        await processing
        assert sorted(seen) == [0, 1, 2]

    asyncio.run(scene())


@pytest.mark.parametrize(
    "options, text",
    [
        ({"retry_later_ms": [2500, 1000]}, "increasing"),
        ({"retry_later_ms": 0}, "retry_later_ms"),
        ({"retry_later_ms": 1000, "ordering": "partition"}, "ordering"),
        ({"retry_topic": "failed-{delay}", "dead_letter_topic": "failed-0s"}, "failed-0s is also a retry topic"),
        ({"batch_size": 0}, "batch_size"),
        ({"on_event": 1}, "on_event"),
    ],
)
def test_invalid_retry_options(brokers, options, text):
    async def scene():
        async with member(brokers) as consumer:
            with pytest.raises(kiel.ConfigurationError, match=text):
                await consumer.process(print, **options)

    asyncio.run(scene())


def test_retry_topic_names_and_headers():
    name = TopicNames("web shop").retry("orders", 90000)
    assert name == "retry.web-20shop.orders.90s"
    long = [TopicNames("g").retry("t" * 249, delay) for delay in (0, 1500, 86400000)]
    assert len(set(long)) == 3 and max(map(len, long)) <= 249
    record = kiel.Record("orders", 2, 17, 1000, "create", b"k", b"v", [("a", b"1"), ("kiel.record.offset", b"3")])
    there = record._replace(topic=name, offset=5, timestamp=9, headers=retry_topics.headers_of(record, 4, "g", "E"))
    assert retry_topics.original(there, "orders", "another group") is None
    found = retry_topics.original(there, "orders", "g")
    assert found == (record._replace(headers=[("a", b"1")]), 4, "E")
    # The same name means another topic of another group.
    assert retry_topics.original(there, "shop.orders", "g") is None
    # Who else puts something there needn't know of these headers.
    foreign = there._replace(headers=[("kiel.record.offset", b"what")])
    assert retry_topics.original(foreign, "orders", "g") == (foreign._replace(topic="orders", headers=[]), 0, None)


def test_new_owner_scans_unconfigured_delays(brokers):
    """... and begins with none of its records before all of them are looked through."""

    async def scene():
        await sent(brokers, 60, keys=6)
        tried = collections.Counter()
        done = []

        def handle(record):
            tried[record.value] += 1
            if record.value < 6 and tried[record.value] < 3:
                raise ValueError("not yet")
            done.append(record.value)

        # Of each key the first one is in the second topic at last, and the others are in both.
        consumer = member(brokers)
        processing = consumer.process(handle, max_attempts=1, retry_later_ms=[1000, 2500])
        await until(lambda: consumer.health()["processing"]["events"]["put_off"] >= 60 and min(tried.values()) == 2)
        await sent(brokers, 60, keys=6, first=60)
        await consumer.close()
        await processing
        consumer = member(brokers)
        processing = consumer.process(handle, retry_later_ms=1000)
        await until(lambda: len(done) == 120)
        await consumer.close()
        await processing
        for key in range(6):
            assert [value for value in done if value % 6 == key] == list(range(key, 120, 6))

    asyncio.run(scene())
