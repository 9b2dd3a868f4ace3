"""A stopped embedded server never leaves a connection attempt unanswered."""

import socket
import sys

import pytest

from kiel.testing import EmbeddedZooKeeper


@pytest.fixture
def macos_sockets(monkeypatch):
    if sys.platform == "linux":
        from tests.support import macos

        macos.imitate_sockets(monkeypatch)


def connect(address):
    socket.create_connection(address.split(":"), timeout=10).close()


@pytest.mark.skipif(sys.platform != "linux", reason="the imitation runs on Linux")
def test_imitation_ignores_connection_attempts_until_listen(macos_sockets):
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        with pytest.raises(socket.timeout):
            socket.create_connection(bound.getsockname(), timeout=0.2)
        bound.listen(1)
        connect("%s:%d" % bound.getsockname())


def test_stopped_broker_refuses_connections_on_macos(macos_sockets, kiel_cluster):
    kiel_cluster.broker_down()
    with pytest.raises(ConnectionRefusedError):
        connect(kiel_cluster.brokers[0])
    kiel_cluster.broker_up()
    connect(kiel_cluster.brokers[0])


def test_closed_zookeeper_refuses_connections_on_macos(macos_sockets):
    with EmbeddedZooKeeper() as zookeeper:
        address = zookeeper.hosts[0]
    with pytest.raises(ConnectionRefusedError):
        connect(address)


def test_stopped_broker_keeps_its_port_where_a_bound_port_refuses(kiel_cluster):
    with socket.socket() as bound, pytest.raises(OSError) as raised:
        bound.bind(("127.0.0.1", 0))
        socket.create_connection(bound.getsockname(), timeout=0.5)
    if raised.type is not ConnectionRefusedError:
        pytest.skip("a bound port does not refuse connections on this system")
    kiel_cluster.broker_down()
    host, port = kiel_cluster.brokers[0].split(":")
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind((host, int(port)))
