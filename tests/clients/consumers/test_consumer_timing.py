"""How long consume() waits, on the virtual clock."""

import pytest
from tornado import gen

from kiel import SingleConsumer
from kiel.exc import ClosedError
from kiel.runtime import clock
from tests.support.batches import batch
from tests.support.clients import consumer_of
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.waiting import failure


def consumer_with_records(broker, count, **options):
    """Partition 0 of "t" has `count` batches of 20 kB, and partition 1 is idle."""
    broker.topics = {"t": {0: 1, 1: 1}}
    for number in range(count):
        broker.cluster.append("t", 0, batch([b"%d" % number + b" " * 20000]))
    return consumer_of(broker, **options)


@on_loop()
def test_consume_without_records_returns_after_max_wait_time():
    with ScriptedBroker() as broker:
        consumer = yield consumer_with_records(broker, 0, max_wait_time=300)
        yield consumer.consume("t")
        before = {api: len(broker.seen(api)) for api in ("fetch", "offset", "metadata")}
        for _ in range(3):
            began = clock.now()
            assert (yield consumer.consume("t")) == []
            assert 0.295 <= clock.now() - began < 0.6
        sent = {api: len(broker.seen(api)) - count for api, count in before.items()}
        # Each fetch waits for half of max_wait_time.
        assert 4 <= sent["fetch"] <= 8 and sent["offset"] == sent["metadata"] == 0
        yield consumer.close()


@on_loop()
def test_resume_and_close_wake_waiting_consume():
    with ScriptedBroker() as broker:
        consumer = yield consumer_with_records(broker, 2, max_wait_time=5000)
        yield consumer.consume("t", start=SingleConsumer.BEGINNING, max_records=1)
        consumer.pause("t")
        began = clock.now()
        waiting = consumer.consume("t")
        yield gen.sleep(0.05)
        assert not waiting.done()
        consumer.resume("t")
        assert (yield waiting) == [1]
        error, _ = yield [failure(consumer.consume("t")), consumer.close()]
        assert isinstance(error, ClosedError) and clock.now() - began < 1


@pytest.mark.parametrize("handling_seconds", [0, 0.15], ids=["fast", "buffer-full"])
@on_loop()
def test_idle_partition_does_not_delay_a_busy_one(handling_seconds):
    with ScriptedBroker() as broker:
        consumer = yield consumer_with_records(broker, 10, max_bytes=40000, max_wait_time=4000)
        values = yield gathered(consumer, "t", 1, max_records=1)
        while len(values) < 10:
            yield gen.sleep(handling_seconds)
            began = clock.now()
            values += yield consumer.consume("t")
            assert clock.now() - began < 0.5
        assert values == list(range(10))
        yield consumer.close()
