"""Throttling (KIP-219): throttle time does not count towards request timeouts, so no request is sent twice."""

import time

from tornado.concurrent import Future
from tornado.ioloop import IOLoop

from kiel.connection import pending_requests
from kiel.exc import RequestTimeoutError
from kiel.protocol.fetch import FetchRequest
from kiel.runtime import clock
from tests.support.connections import connected, metadata_request
from tests.support.loop import on_loop
from tests.support.scripted import Late, Never, ScriptedBroker
from tests.support.waiting import failure


@on_loop()
def test_throttle_time_extends_timeout_of_request_in_flight():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.throttle_ms = 1000

        def respond_after_throttle(call):
            broker.throttle_ms = 0
            return Late(1.0)

        broker.on("metadata", [None, respond_after_throttle])
        yield [opened.send(metadata_request()), opened.send(metadata_request())]
        assert opened.state == "ready" and len(broker.connections) == 1
        opened.close()


@on_loop()
def test_request_times_out_after_throttle_ends():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.throttle_ms = 500
        broker.on("metadata", [None, Never()])
        start = time.time()
        first = opened.send(metadata_request())
        second = opened.send(metadata_request())
        yield first
        error = yield failure(second)
        assert isinstance(error, RequestTimeoutError) and 0.9 < time.time() - start < 3
        assert opened.state == "broken"


@on_loop()
def test_throttled_request_times_out_without_closing_connection():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.throttle_ms = 1500
        broker.on("metadata", [None, Late(1.5)])
        first = opened.send(metadata_request())
        second = opened.send(metadata_request())
        yield first
        error = yield failure(opened.send(metadata_request()))
        assert isinstance(error, RequestTimeoutError) and "throttling" in str(error)
        assert opened.state == "ready" and not second.done()
        yield second
        assert len(broker.seen("metadata")) == 2
        opened.close()


@on_loop()
def test_excessive_throttle_time_is_capped():
    requests = pending_requests.PendingRequests(IOLoop.current(), lambda: 0.0, None, None)
    now = clock.now()
    requests.add(1, pending_requests.PendingRequest(Future(), now + 1, 1, metadata_request(), 9))
    requests.throttle(2.0**31)
    limit = now + pending_requests.MAX_THROTTLE_SECONDS
    assert limit <= requests.held_until < limit + 5
    assert requests.sent[1].deadline == now + 1 + pending_requests.MAX_THROTTLE_SECONDS
    assert len(requests.take_all()) == 1 and len(requests) == 0


@on_loop()
def test_long_poll_does_not_use_the_timeout_of_a_request_behind_it():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.on("fetch", [Late(1.0)])
        yield [opened.send(FetchRequest(max_wait_ms=1000), 1500), opened.send(metadata_request())]
        assert opened.state == "ready"
        opened.close()
