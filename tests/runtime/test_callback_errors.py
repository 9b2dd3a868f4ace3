"""A callback's StopIteration is a failure, although Tornado would end a coroutine with it."""

import pytest
from tornado import gen

import kiel
from kiel.runtime import callback_errors
from tests.support.batches import batch
from tests.support.clients import connected
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedCluster
from tests.support.waiting import failure


def exhausted(*_):
    next(iter(()))


def test_callback_may_return_through_gen_return():
    def callback(value):
        raise gen.Return(value)

    assert callback_errors.call("callback", callback, 7) == 7


@pytest.mark.parametrize("members, on_error", [({"determine_offsets": exhausted}, "skip"), ({}, exhausted)])
@on_loop()
def test_stop_iteration_fails_the_call(logbook, members, on_error):
    with ScriptedCluster() as cluster:
        cluster.topics = {"t": {0: 1}}
        cluster.append("t", 0, batch([b"invalid"]))
        consumer_class = type("Custom", (kiel.SingleConsumer,), members)
        consumer = yield connected(consumer_class(cluster.addresses, on_error=on_error))
        error = yield failure(gathered(consumer, "t", 1))
        assert isinstance(error, RuntimeError)
        assert isinstance(error.__cause__, StopIteration)
        yield consumer.close()
    if callable(on_error):
        logbook.expect("on_error failed")
