"""A timeout while a connection opens names what the client was waiting for."""

import time

import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel import connection
from kiel.connection import handshake
from kiel.exc import RequestTimeoutError
from kiel.runtime import clock
from kiel.sasl import Mechanism, Plain
from tests.connection.test_handshake import guarded
from tests.support.loop import on_loop
from tests.support.secrets import PASSWORD
from tests.support.waiting import failure


class HangingTokenSource(Mechanism):
    name = "PLAIN"

    def exchange(self, host):
        yield Future()


def open_connection(broker, sasl, probe):
    opening = connection.Connection(broker.host, broker.port, connection.Settings(sasl=sasl))
    return opening.open(probe, clock.now() + 0.5)


@pytest.mark.parametrize("sasl", [None, Plain("clerk", PASSWORD)], ids=["no SASL", "SASL"])
@on_loop()
def test_blocked_event_loop_is_not_reported_as_a_missing_sasl_token(sasl):
    @gen.coroutine
    def block_after_response(opening):
        versions = yield handshake.ask_versions(opening)
        time.sleep(1)
        for _ in range(3):
            yield gen.moment
        raise gen.Return(versions)

    with guarded() as broker:
        error = yield failure(open_connection(broker, sasl, block_after_response))
        assert isinstance(error, RequestTimeoutError) and error.stage == "handshake"
        assert error.reason == "timed out waiting for the handshake response"


@pytest.mark.parametrize("probe", [handshake.ask_versions, handshake.tell_tokens])
@on_loop()
def test_hanging_token_source_is_named(probe):
    with guarded() as broker:
        error = yield failure(open_connection(broker, HangingTokenSource(), probe))
        assert error.reason == "timed out waiting for a SASL token"
