"""A broken connection accepts no request, and leaves no timer on the event loop."""

import gc
import weakref

import pytest
from tornado import gen

from tests.connection.test_handshake import connect, guarded
from tests.support.connections import connected, metadata_request
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.waiting import failure


@pytest.mark.parametrize(
    "send",
    [
        lambda broken: broken.send(metadata_request()),
        lambda broken: broken.transmit(metadata_request(), 0),
        lambda broken: broken.transmit_token(b"token"),
    ],
    ids=["send", "transmit", "transmit_token"],
)
@on_loop()
def test_request_fails_immediately_with_the_cause(send):
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        opened.close()
        assert send(opened).exception() is opened.cause
        assert opened.pending == 0


@on_loop()
def test_request_fails_if_the_reauthentication_that_it_starts_finds_the_socket_closed():
    with guarded(session=100) as broker:
        opened = yield connect(broker)
        broker.throttle_ms = 200000
        yield opened.send(metadata_request())
        yield gen.sleep(2)
        opened._stream.close()
        assert opened.send(metadata_request()).exception() is opened.cause
        assert opened.pending == 0
        yield opened.renewal


@on_loop()
def test_throttle_timer_does_not_outlive_the_connection():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.throttle_ms = 200000
        yield opened.send(metadata_request())
        failing = failure(opened.send(metadata_request()))
        opened.close()
        yield failing
        reference = weakref.ref(opened)
        del opened, failing
        yield gen.sleep(1)
        gc.collect()
        assert reference() is None
