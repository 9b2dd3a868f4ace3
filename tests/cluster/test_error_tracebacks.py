"""The errors that a cluster or a connection stores do not grow a longer traceback with each caller."""

import traceback

from tornado import gen

from kiel.protocol.heartbeat import HeartbeatRequest
from tests.cluster.test_cluster import started
from tests.support.loop import on_loop
from tests.support.scripted import Never, ScriptedBroker
from tests.support.waiting import failure


@gen.coroutine
def check_constant_length(call):
    first = yield failure(call())
    length = len(traceback.extract_tb(first.__traceback__))
    for _ in range(3):
        assert (yield failure(call())) is first
        assert len(traceback.extract_tb(first.__traceback__)) == length


@on_loop()
def test_cause_of_a_broken_connection():
    with ScriptedBroker() as broker:
        cluster = yield started(broker.address)
        connection = yield cluster.connection(1)
        yield cluster.stop()
        yield check_constant_length(lambda: connection.send(HeartbeatRequest()))
        yield check_constant_length(lambda: connection.transmit(HeartbeatRequest(), 0))


@on_loop()
def test_topic_error_while_the_broker_does_not_respond():
    with ScriptedBroker() as broker:
        cluster = yield started(broker.address)
        yield failure(cluster.topic("missing", 50))
        broker.on("metadata", Never())
        yield check_constant_length(lambda: cluster.topic("missing", 50))
        yield cluster.stop()
