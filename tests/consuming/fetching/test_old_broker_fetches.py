"""Brokers before Kafka 0.10.1 truncate a batch at the fetch size."""

import struct

from kiel.constants import MAX_FETCH_BYTES
from kiel.exc import RecordTooLargeError
from tests.consuming.fetching.test_fetcher import answered
from tests.support.batches import batch
from tests.support.clients import consumer_of
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, ScriptedBroker
from tests.support.waiting import failure


@on_loop()
def test_record_above_max_bytes_is_requested_in_the_next_fetch():
    whole = batch([b"x" * 2200000])

    def truncate(call):
        (asked,) = [each for each in call.body.topics[0].partitions if each.partition == 30]
        return None if asked.fetch_offset else answered((30, whole[: asked.partition_max_bytes]))

    with ScriptedBroker(versions=KAFKA_0_10) as broker:
        broker.topics = {"t": dict.fromkeys(range(40), 1)}
        broker.cluster.append("t", 30, whole)
        broker.on("fetch", [truncate, truncate])
        consumer = yield consumer_of(broker, deserializer=len)
        assert (yield gathered(consumer, "t", 1)) == [2200000]
        second = broker.seen("fetch")[1].body.topics[0].partitions
        assert max(each.partition_max_bytes for each in second) == len(whole)
        yield consumer.close()


@on_loop()
def test_record_above_the_fetch_limit_raises():
    with ScriptedBroker(versions=KAFKA_0_10) as broker:
        broker.topics = {"t": {0: 1}}
        broker.on("fetch", answered((0, struct.pack(">qi", 0, MAX_FETCH_BYTES) + batch([b"x"])[12:])))
        consumer = yield consumer_of(broker)
        error = yield failure(gathered(consumer, "t", 1))
        assert isinstance(error, RecordTooLargeError)
        assert "at most 52428800 bytes" in str(error)
        yield consumer.close()
