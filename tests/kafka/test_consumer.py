"""SingleConsumer against Apache Kafka: times, records and topics that go, large records, Apache's tools."""
import datetime
import time

import pytest
from tornado import gen

from kiel import SingleConsumer
from kiel.clients.producer import Producer
from kiel.consuming.offsets.offsets import OffsetAndTimestamp
from kiel.exc import NoOffsetsError, UnknownTopicError
from tests.support.clients import consumer_of
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.waiting import failure, until

BEGINNING = SingleConsumer.BEGINNING
CONSOLE_CONSUMER = "org.apache.kafka.tools.consumer.ConsoleConsumer"
CONSOLE_PRODUCER = "org.apache.kafka.tools.ConsoleProducer"

EPOCH = datetime.datetime(1970, 1, 1)
NOON = 1700000000000


def when(milliseconds):
    return EPOCH + datetime.timedelta(milliseconds=milliseconds)


@gen.coroutine
def produce(servers, topic, values, **options):
    """Produce JSON values, each with `options` of Producer.produce (a function of its number, or the same for
    all)."""
    producer = Producer(servers.bootstrap)
    yield producer.connect()
    calls = [
        {name: each(number) if callable(each) else each for name, each in options.items()}
        for number in range(len(values))
    ]
    results = yield [producer.produce(topic, value, **call) for value, call in zip(values, calls)]
    yield producer.close()
    return results


# Times


@pytest.mark.parametrize(
    "start, expected",
    [
        (when(NOON - 1000), [0, 1, 2, 3]),
        (when(NOON), [0, 1, 2, 3]),
        (when(NOON + 1), [1, 2, 3]),
        (when(NOON + 2000), [2, 3]),
        (when(NOON + 3000), [3]),
        (when(0), [0, 1, 2, 3]),
        (datetime.datetime(1950, 1, 1), [0, 1, 2, 3]),
        (when(NOON + 3001), []),
    ],
)
@on_loop(timeout=60)
def test_start_at_a_datetime(kafka, start, expected):
    topic = "start-%d" % ((start - EPOCH).total_seconds() * 1000 % 2 ** 40)
    kafka.create_topic(topic)
    yield produce(kafka, topic, [0, 1, 2, 3], timestamp=lambda number: NOON + 1000 * number)
    consumer = yield consumer_of(kafka, max_wait_time=500)
    values = yield consumer.consume(topic, start=start)
    while consumer.position(topic, 0) != 4:
        values += yield consumer.consume(topic)
    assert values == expected
    # Where there is no record of that time or later, it is what comes from now on.
    yield produce(kafka, topic, [4], timestamp=NOON)
    assert (yield gathered(consumer, topic, 1)) == [4]
    yield consumer.close()


@on_loop(timeout=60)
def test_start_a_timedelta_ago(kafka):
    kafka.create_topic("ago", partitions=2)
    now = int(time.time() * 1000)
    yield produce(
        kafka,
        "ago",
        ["an hour", "a minute", "now", "an hour", "a minute"],
        partition=lambda number: number // 3,
        timestamp=lambda number: now - [3600000, 60000, 0][number % 3],
    )
    consumer = yield consumer_of(kafka)
    start = datetime.timedelta(minutes=30)
    assert sorted((yield gathered(consumer, "ago", 3, start))) == ["a minute", "a minute", "now"]
    assert consumer.lag("ago") == {0: 0, 1: 0}
    yield consumer.close()


@on_loop(timeout=60)
def test_offsets_for_times(kafka):
    kafka.create_topic("times", partitions=2)
    yield produce(kafka, "times", [0, 1, 2], partition=1, timestamp=lambda number: NOON + 1000 * number)
    consumer = yield consumer_of(kafka)
    found = yield consumer.offsets_for_times({"times": {0: NOON, 1: when(NOON + 1)}})
    assert found == {"times": {0: None, 1: OffsetAndTimestamp(1, NOON + 1000)}}
    assert (found["times"][1].offset, found["times"][1].timestamp) == (1, NOON + 1000)
    assert (yield consumer.offsets_for_times({"times": {1: NOON + 3000}})) == {"times": {1: None}}
    assert (yield consumer.offsets_for_times({})) == {}
    error = yield failure(consumer.offsets_for_times({"times": {0: "noon"}}))
    assert "timestamp must be" in str(error)
    yield consumer.close()


@on_loop(timeout=60)
def test_the_brokers_own_time(kafka):
    kafka.create_topic("append-time", config={"message.timestamp.type": "LogAppendTime"})
    before = int(time.time() * 1000)
    yield produce(kafka, "append-time", [1, 2], timestamp=NOON)
    consumer = yield consumer_of(kafka)
    for record in (yield gathered(consumer, "append-time", 2, records=True)):
        assert record.timestamp_type == "append"
        assert before - 1000 <= record.timestamp <= time.time() * 1000 + 1000
    yield consumer.close()


# Records that are no more


@pytest.mark.parametrize("reset", ["earliest", "latest", "none"])
@on_loop(timeout=60)
def test_records_were_deleted(kafka, logbook, reset):
    topic = "deleted-%s" % reset
    kafka.create_topic(topic)
    yield produce(kafka, topic, list(range(10)))
    kafka.delete_records(topic, 0, 6)
    consumer = yield consumer_of(kafka, auto_offset_reset=reset)
    yield consumer.consume(topic, start=consumer.END)
    consumer.seek(topic, 0, 2)
    if reset == "none":
        error = yield failure(gathered(consumer, topic, 1))
        assert isinstance(error, NoOffsetsError) and "%s[0]: offset 2 " % topic in str(error)
        consumer.seek(topic, 0, 6)
    else:
        yield until(lambda: consumer.position(topic, 0) in (6, 10))
        logbook.expect("out of range")
    expected = [10]
    if reset != "latest":
        expected = [6, 7, 8, 9, 10]
    yield produce(kafka, topic, [10])
    assert (yield gathered(consumer, topic, len(expected))) == expected
    yield consumer.close()


@on_loop(timeout=60)
def test_deleted_while_they_are_held_here(kafka, logbook):
    """What was fetched before is handed out all the same."""
    topic = "held"
    kafka.create_topic(topic)
    yield produce(kafka, topic, list(range(10)))
    consumer = yield consumer_of(kafka, auto_offset_reset="earliest")
    values = yield gathered(consumer, topic, 2, max_records=2)
    yield until(lambda: consumer.lag(topic) == {0: 8})
    kafka.delete_records(topic, 0, 10)
    yield produce(kafka, topic, list(range(10, 15)))
    kafka.delete_records(topic, 0, 12)
    while 14 not in values:
        values += yield consumer.consume(topic)
    assert [value for value in values if value not in (10, 11)] == [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 12, 13, 14]
    logbook.allow("out of range")
    yield consumer.close()


@on_loop(timeout=90)
def test_a_compacted_topic(kafka):
    """Records are gone from the middle of batches and from their ends; each that is left comes once."""
    config = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01, "segment.ms": 100}
    kafka.create_topic("compacted", config=config)
    yield produce(kafka, "compacted", list(range(100)), key=lambda number: "key %d" % (number % 10))
    yield gen.sleep(0.2)
    yield produce(kafka, "compacted", list(range(100, 150)), key=lambda number: "key %d" % (number % 10 + 5))
    yield gen.sleep(0.2)
    yield produce(kafka, "compacted", ["the segment that isn't compacted"], key="last")
    left, end = [], time.time() + 60
    while len(left) != 16:
        assert time.time() < end, left
        consumer = yield consumer_of(kafka)
        left = []
        while consumer.offsets != {"compacted": {0: 151}}:
            left += yield consumer.consume("compacted", start=BEGINNING)
        yield consumer.close()
    assert left == [90, 91, 92, 93, 94] + list(range(140, 150)) + ["the segment that isn't compacted"]


# Topics that change


@on_loop(timeout=60)
def test_a_topic_is_deleted_while_another_is_consumed(kafka):
    for topic in ("going", "staying"):
        kafka.create_topic(topic, partitions=2)
    yield produce(kafka, "going", [0])
    consumer = yield consumer_of(kafka)
    assert (yield gathered(consumer, "going", 1)) == [0]
    assert (yield consumer.consume("staying", start=BEGINNING)) == []
    kafka.delete_topic("going")
    error = yield failure(gathered(consumer, "going", 1))
    assert isinstance(error, UnknownTopicError) and "going" in str(error)
    for number in range(5):
        yield produce(kafka, "staying", [number])
        assert (yield gathered(consumer, "staying", 1)) == [number]
        assert (yield consumer.consume("going")) == []

    # What kiel asked for didn't bring it back; made again, it is another topic.
    kafka.create_topic("going", partitions=2)
    yield produce(kafka, "going", list(range(10)), partition=lambda number: number % 2)
    assert sorted((yield gathered(consumer, "going", 10))) == list(range(10))
    yield consumer.cluster.refresh()
    assert (yield consumer.consume("going")) == []
    yield consumer.close()


@on_loop(timeout=60)
def test_a_topic_is_deleted_and_made_again_at_once(kafka):
    """Nobody was told that it was gone; the offsets of the old one are there in the new one, and mean nothing."""
    kafka.create_topic("again", partitions=2)
    yield produce(kafka, "again", list(range(20)), partition=lambda number: number % 2)
    consumer = yield consumer_of(kafka)
    yield gathered(consumer, "again", 20)
    kafka.delete_topic("again")
    kafka.create_topic("again")
    yield produce(kafka, "again", list(range(100, 130)))
    values, end = [], time.time() + 50
    while len(values) < 30:
        assert time.time() < end, values
        try:
            values += yield consumer.consume("again")
        except UnknownTopicError:
            pass
    assert values == list(range(100, 130))
    assert consumer.allocation == {"again": [0]}
    yield consumer.close()


@on_loop(timeout=60)
def test_partitions_are_added_while_consuming(kafka):
    kafka.create_topic("growing")
    consumer = yield consumer_of(kafka, metadata_max_age_ms=1000)
    assert (yield consumer.consume("growing")) == []
    yield until(lambda: consumer.position("growing", 0) == 0)
    kafka.create_partitions("growing", 3)
    yield produce(kafka, "growing", list(range(30)), partition=lambda number: number % 3)
    assert sorted((yield gathered(consumer, "growing", 30))) == list(range(30))
    assert consumer.allocation == {"growing": [0, 1, 2]}
    yield consumer.close()


# Sizes


@pytest.mark.parametrize("options", [{}, {"max_bytes": 1000, "prefetch_bytes": 1000}], ids=["default", "small"])
@on_loop(timeout=60)
def test_a_record_larger_than_max_bytes(kafka, options):
    topic = "large-%d" % len(options)
    kafka.create_topic(topic, partitions=8)
    for partition in range(8):
        yield produce(kafka, topic, ["x" * 600000, "small"], partition=partition)
    consumer = yield consumer_of(kafka, **options)
    values = yield gathered(consumer, topic, 16)
    assert sorted(map(len, values)) == [5] * 8 + [600000] * 8
    assert consumer.offsets == {topic: {partition: 2 for partition in range(8)}}
    yield consumer.close()


@on_loop(timeout=60)
def test_an_idle_consumer_hears_at_once_of_what_comes(kafka):
    """Kafka answers a fetch that waits as soon as there is something: nothing has to run out first."""
    kafka.create_topic("idle", partitions=3)
    consumer = yield consumer_of(kafka, max_wait_time=100000, request_timeout_ms=200000)
    waiting = consumer.consume("idle", start=BEGINNING)
    yield until(lambda: consumer.lag("idle").get(0) is None and consumer.offsets == {"idle": {0: 0, 1: 0, 2: 0}})
    producer = Producer(kafka.bootstrap)
    yield producer.connect()
    yield gen.sleep(0.3)
    yield producer.produce("idle", 1, partition=2)
    assert (yield waiting) == [1]
    yield producer.close()
    yield consumer.close()


# Apache's own tools


@on_loop(timeout=60)
def test_what_the_console_producer_writes(kafka):
    kafka.create_topic("from-console")
    lines = [
        b"color:blue,size:5\tkey 1\tvalue 1",
        b"NULL\tkey 2\tNULL",
        b"color:NULL\tNULL\tvalue 3",
        u"gr\u00f6\u00dfe:5\tschl\u00fcssel\tw\u00e4rme".encode("utf-8"),
    ]
    before = int(time.time() * 1000)
    options = ["parse.headers=true", "parse.key=true", "null.marker=NULL"]
    arguments = ["--topic", "from-console"] + [part for each in options for part in ("--reader-property", each)]
    kafka.tool(CONSOLE_PRODUCER, arguments, input=b"\n".join(lines) + b"\n")
    consumer = yield consumer_of(kafka, deserializer=bytes)
    found = yield gathered(consumer, "from-console", 4, records=True)
    assert [(record.key, record.value, record.headers) for record in found] == [
        (b"key 1", b"value 1", [(u"color", b"blue"), (u"size", b"5")]),
        (b"key 2", None, []),
        (None, b"value 3", [(u"color", None)]),
        (u"schl\u00fcssel".encode("utf-8"), u"w\u00e4rme".encode("utf-8"), [(u"gr\u00f6\u00dfe", b"5")]),
    ]
    assert [record.offset for record in found] == [0, 1, 2, 3]
    for record in found:
        assert record.timestamp_type == "create"
        assert before <= record.timestamp <= time.time() * 1000
    yield consumer.close()


@on_loop(timeout=60)
def test_what_the_console_consumer_reads(kafka):
    kafka.create_topic("to-console")
    producer = Producer(kafka.bootstrap, serializer=lambda value: value)
    yield producer.connect()
    for row in (
        dict(message=b"value 1", key="key 1", timestamp=NOON, headers=[(u"color", b"blue"), (u"size", b"5")]),
        dict(message=None, key="key 2", timestamp=NOON + 1),
        dict(message=b"value 3", timestamp=NOON + 2, headers=[(u"color", None)]),
        dict(message=b"", key="", timestamp=NOON + 3),
    ):
        yield producer.produce("to-console", **row)
    yield producer.close()
    options = ["timestamp", "partition", "offset", "headers", "key", "value"]
    arguments = ["--topic", "to-console", "--from-beginning", "--max-messages", "4", "--timeout-ms", "30000"]
    for each in ["print.%s=true" % name for name in options] + ["null.literal=NULL"]:
        arguments += ["--formatter-property", each]
    lines = kafka.tool(CONSOLE_CONSUMER, arguments).decode("utf-8").splitlines()
    assert [line.split("\t") for line in lines] == [
        ["CreateTime:%d" % NOON, "Partition:0", "Offset:0", "color:blue,size:5", "key 1", "value 1"],
        ["CreateTime:%d" % (NOON + 1), "Partition:0", "Offset:1", "NO_HEADERS", "key 2", "NULL"],
        ["CreateTime:%d" % (NOON + 2), "Partition:0", "Offset:2", "color:NULL", "NULL", "value 3"],
        ["CreateTime:%d" % (NOON + 3), "Partition:0", "Offset:3", "NO_HEADERS", "", ""],
    ]
