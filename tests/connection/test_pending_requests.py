"""Throttling (KIP-219): a broker that reads nothing for a while isn't late, and nothing is written twice for it."""

import time

from tornado import gen
from tornado.concurrent import Future
from tornado.ioloop import IOLoop

from kiel import clock, connection
from kiel.connection import attempts, pending_requests
from kiel.exc import RequestTimeoutError
from kiel.protocol.metadata import MetadataRequest
from tests.support.loop import on_loop
from tests.support.scripted import Late, Never, ScriptedBroker
from tests.support.waiting import failure

SETTINGS = connection.Settings("kiel", "1.0", request_timeout=0.5, connect_timeout=5.0)


def ask():
    return MetadataRequest(topics=[])


@gen.coroutine
def connected(broker, settings=SETTINGS):
    opened = yield attempts.connect(broker.host, broker.port, settings, set())
    raise gen.Return(opened)


@on_loop()
def test_the_time_in_which_a_broker_reads_nothing_doesnt_count_for_what_was_sent_before():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.throttle_ms = 1000

        def after_the_throttle(call):
            broker.throttle_ms = 0
            return Late(1.0)

        broker.on("metadata", [None, after_the_throttle])
        yield [opened.send(ask()), opened.send(ask())]
        assert opened.state == "ready" and len(broker.connections) == 1
        opened.close()


@on_loop()
def test_after_the_throttle_a_request_has_its_time_out_again():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.throttle_ms = 500
        broker.on("metadata", [None, Never()])
        began = time.time()
        first = opened.send(ask())
        second = opened.send(ask())
        yield first
        error = yield failure(second)
        assert isinstance(error, RequestTimeoutError) and 0.9 < time.time() - began < 3
        assert opened.state == "broken"


@on_loop()
def test_what_could_not_be_sent_in_time_fails_alone():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.throttle_ms = 1500
        broker.on("metadata", [None, Late(1.5)])
        first = opened.send(ask())
        second = opened.send(ask())
        yield first
        error = yield failure(opened.send(ask()))
        assert isinstance(error, RequestTimeoutError) and "throttling" in str(error)
        assert opened.state == "ready" and not second.done()
        yield second
        assert len(broker.seen("metadata")) == 2
        opened.close()


@on_loop()
def test_a_throttle_without_an_end_is_not_believed():
    requests = pending_requests.PendingRequests(IOLoop.current(), None, None)
    now = clock.now()
    requests.add(1, pending_requests.PendingRequest(Future(), now + 1, ask(), 9))
    requests.throttle(2.0**31)
    limit = now + pending_requests.MAX_THROTTLE_SECONDS
    assert limit <= requests.held_until < limit + 5
    assert requests.sent[1].deadline == now + 1 + pending_requests.MAX_THROTTLE_SECONDS
    assert len(requests.take_all()) == 1 and len(requests) == 0
