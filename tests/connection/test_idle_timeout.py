"""Connections that nothing uses: probed by the system, and closed before somebody on the way forgets them."""

import socket

import pytest
from tornado import gen

from kiel import connection
from kiel.connection import attempts
from kiel.connection.reaching import PROBES
from kiel.protocol.metadata import MetadataRequest
from tests.support.loop import on_loop
from tests.support.scripted import Late, ScriptedBroker
from tests.support.waiting import until

SETTINGS = connection.Settings("kiel", "1.0", request_timeout=10.0, connect_timeout=10.0, max_idle=0.4)


def connect(broker, settings=SETTINGS):
    return attempts.connect(broker.host, broker.port, settings, set())


@on_loop()
def test_a_connection_that_nothing_uses_is_closed_without_a_word(logbook):
    with ScriptedBroker() as broker:
        opened = yield connect(broker)
        yield until(lambda: opened.state == "broken", 5)
        assert opened.cause.stage == "closed" and "was idle" in str(opened.cause)
        yield until(lambda: broker.open_connections == 0)
        assert logbook.lines() == []


@on_loop()
def test_a_connection_that_is_used_stays():
    with ScriptedBroker() as broker:
        opened = yield connect(broker)
        for _ in range(10):
            yield gen.sleep(0.1)
            yield opened.send(MetadataRequest(topics=[]))
        opened.use()
        assert opened.state == "ready" and len(broker.connections) == 1
        opened.close()


@on_loop()
def test_a_connection_that_waits_for_an_answer_is_not_idle():
    with ScriptedBroker() as broker:
        opened = yield connect(broker)
        broker.on("metadata", [Late(1.2)])
        yield opened.send(MetadataRequest(topics=[]))
        assert opened.state == "ready"
        opened.close()


@pytest.mark.skipif(not hasattr(socket, "TCP_KEEPIDLE"), reason="the system doesn't let itself be told when")
@on_loop()
def test_the_system_probes_connections():
    with ScriptedBroker() as broker:
        opened = yield connect(broker)
        assert opened.socket.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert opened.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == dict(PROBES)["TCP_KEEPIDLE"]
        opened.close()
