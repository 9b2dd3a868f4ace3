"""Idle connections use TCP keepalive, and are closed before a firewall or load balancer drops them."""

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

SETTINGS = connection.Settings(request_timeout=10.0, connect_timeout=10.0, max_idle=0.4)


def connect(broker, settings=SETTINGS):
    return attempts.connect(broker.host, broker.port, settings, set())


@on_loop()
def test_idle_connection_is_closed_without_logging(logbook):
    with ScriptedBroker() as broker:
        opened = yield connect(broker)
        yield until(lambda: opened.state == "broken", 5)
        assert opened.cause.stage == "closed" and "was idle" in str(opened.cause)
        yield until(lambda: broker.open_connections == 0)
        assert logbook.lines() == []


@on_loop()
def test_active_connection_stays_open():
    with ScriptedBroker() as broker:
        opened = yield connect(broker)
        for _ in range(10):
            yield gen.sleep(0.1)
            yield opened.send(MetadataRequest(topics=[]))
        opened.use()
        assert opened.state == "ready" and len(broker.connections) == 1
        opened.close()


@on_loop()
def test_connection_with_request_in_flight_is_not_idle():
    with ScriptedBroker() as broker:
        opened = yield connect(broker)
        broker.on("metadata", [Late(1.2)])
        yield opened.send(MetadataRequest(topics=[]))
        assert opened.state == "ready"
        opened.close()


@pytest.mark.skipif(not hasattr(socket, "TCP_KEEPIDLE"), reason="this platform does not support TCP_KEEPIDLE")
@on_loop()
def test_tcp_keepalive_is_enabled():
    with ScriptedBroker() as broker:
        opened = yield connect(broker)
        assert opened.socket.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert opened.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == dict(PROBES)["TCP_KEEPIDLE"]
        opened.close()
