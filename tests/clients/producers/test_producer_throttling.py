"""A producer whose connection is throttled for longer than the request timeout (KIP-219)."""

import time

from tornado import gen

from kiel import Producer
from tests.support.loop import on_loop
from tests.support.scripted import Late, ScriptedBroker

THROTTLE_MS = 1500


@on_loop()
def test_throttle_longer_than_request_timeout_causes_no_duplicates():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1, 1: 1}}
        producer = Producer(broker.address, request_timeout_ms=700, required_acks=1)
        yield producer.connect()
        yield [producer.produce("t", "first", partition=partition) for partition in (0, 1)]
        muted = {}

        def respond(call):
            """After the first response, requests stay unread in the socket for the throttle time that it reports."""
            if not muted:
                muted["until"] = time.time() + THROTTLE_MS / 1000.0
                broker.throttle_ms = THROTTLE_MS
                return Late(0.1)
            return Late(max(0, muted["until"] - time.time()), end_throttle)

        def end_throttle(call):
            broker.throttle_ms = 0

        broker.on("produce", respond)
        first = producer.produce("t", "a", partition=0)
        yield gen.sleep(0.02)
        yield [first, producer.produce("t", "b", partition=1)]
        assert [broker.cluster.log("t", partition).end for partition in (0, 1)] == [2, 2]
        assert len({call.connection for call in broker.seen("produce")}) == 1
        yield producer.close()
