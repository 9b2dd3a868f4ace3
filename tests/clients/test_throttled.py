"""A producer whose connection is throttled for longer than a request may take (KIP-219)."""

import time

from tornado import gen

from kiel import Producer
from tests.support.loop import on_loop
from tests.support.scripted import Late, ScriptedBroker

THROTTLE_MS = 1500


@on_loop()
def test_no_record_is_written_twice_for_a_throttle():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1, 1: 1}}
        producer = Producer(broker.address, request_timeout_ms=700, required_acks=1)
        yield producer.connect()
        yield [producer.produce("t", "first", partition=partition) for partition in (0, 1)]
        unread = {}

        def answer(call):
            """What comes after the first answer lies in the socket for as long as that says."""
            if not unread:
                unread["until"] = time.time() + THROTTLE_MS / 1000.0
                broker.throttle_ms = THROTTLE_MS
                return Late(0.1)
            return Late(max(0, unread["until"] - time.time()), done)

        def done(call):
            broker.throttle_ms = 0

        broker.on("produce", answer)
        first = producer.produce("t", "a", partition=0)
        yield gen.sleep(0.02)
        yield [first, producer.produce("t", "b", partition=1)]
        assert [broker.cluster.log("t", partition).end for partition in (0, 1)] == [2, 2]
        assert len({call.connection for call in broker.seen("produce")}) == 1
        yield producer.close()
