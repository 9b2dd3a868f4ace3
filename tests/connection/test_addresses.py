"""For a host name with several addresses, the client skips those that are down, stalled or close the connection."""

import contextlib
import socket
import time

import pytest
from tornado import netutil, tcpserver
from tornado.concurrent import Future

from kiel import connection
from kiel.connection import attempts
from kiel.connection.reaching import Addresses
from kiel.connection.stream import BrokerStream
from kiel.exc import AuthenticationError, BrokerConnectionError, RequestTimeoutError
from kiel.protocol import releases
from kiel.protocol.metadata import MetadataRequest
from kiel.protocol.sasl_authenticate import SaslAuthenticateResponse
from kiel.protocol.sasl_handshake import SaslHandshakeResponse
from kiel.sasl import Plain
from tests.support.loop import on_loop
from tests.support.old_scripted import KAFKA_0_8_2
from tests.support.scripted import Never, ScriptedBroker
from tests.support.waiting import failure, until

SETTINGS = connection.Settings(request_timeout=2.0, connect_timeout=2.0)
HOST_NAME = "broker.test"


class FaultyPeer(tcpserver.TCPServer):
    """A server that accepts connections, and then either never responds or closes them."""

    def __init__(self, closes_connection, host="127.0.0.1"):
        super().__init__()
        self.closes_connection = closes_connection
        self.streams = []
        (listener,) = netutil.bind_sockets(0, host)
        self.address = "%s:%d" % listener.getsockname()[:2]
        self.add_socket(listener)

    def handle_stream(self, stream, address):
        self.streams.append(stream)
        if self.closes_connection:
            stream.close()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.stop()
        for stream in self.streams:
            stream.close()


@contextlib.contextmanager
def resolving_to(monkeypatch, *addresses):
    """Make HOST_NAME resolve to these "host:port" addresses, in this order.

    They differ in their ports, because macOS has only one IPv4 loopback address.
    """
    real_getaddrinfo = socket.getaddrinfo

    def getaddrinfo(host, port, *args, **kwargs):
        if host != HOST_NAME:
            return real_getaddrinfo(host, port, *args, **kwargs)
        pairs = [address.rsplit(":", 1) for address in addresses]
        return [real_getaddrinfo(ip, number, 0, socket.SOCK_STREAM)[0] for ip, number in pairs]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield


def connect(broker, settings=SETTINGS):
    return attempts.connect(HOST_NAME, broker.port, settings, set())


@on_loop()
def test_close_cancels_tcp_connect_in_progress(monkeypatch):
    streams = []
    alive = set()
    monkeypatch.setattr(BrokerStream, "connect", lambda self, _: streams.append(self) or Future())
    opening = failure(attempts.connect("127.0.0.1", 9092, SETTINGS, alive))
    yield until(lambda: streams)
    alive.pop().close()
    assert (yield opening).stage == "closed"
    assert streams[0].closed()


@pytest.mark.parametrize("closes_connection", [True, False])
@on_loop()
def test_connect_tries_next_address_after_failed_handshake(monkeypatch, closes_connection):
    with (
        ScriptedBroker() as broker,
        FaultyPeer(closes_connection) as peer,
        resolving_to(monkeypatch, peer.address, broker.address),
    ):
        opened = yield connect(broker)
        assert opened.peer[1][1] == broker.port and len(peer.streams) == 1
        yield opened.send(MetadataRequest(topics=[]))
        opened.close()


@on_loop()
def test_connect_falls_back_to_ipv4_when_ipv6_handshake_stalls(monkeypatch):
    with (
        ScriptedBroker() as broker,
        FaultyPeer(False, "::1") as peer,
        resolving_to(monkeypatch, peer.address, broker.address),
    ):
        opened = yield connect(broker)
        assert opened.peer[0] == socket.AF_INET
        opened.close()


@pytest.mark.parametrize("is_unresponsive", [True, False])
@on_loop()
def test_kafka_0_8_broker_is_detected_after_first_address_fails(monkeypatch, refusing_address, is_unresponsive):
    with ScriptedBroker(versions=KAFKA_0_8_2) as broker:
        if is_unresponsive:
            with FaultyPeer(False) as peer, resolving_to(monkeypatch, peer.address, broker.address):
                opened = yield connect(broker, SETTINGS.replace(connect_timeout=4.0))
                assert len(peer.streams) == 1
        else:
            with resolving_to(monkeypatch, refusing_address, broker.address):
                opened = yield connect(broker)
        assert opened.versions == releases.KAFKA_0_8_2
        opened.close()


@on_loop()
def test_stalled_tcp_connect_delays_next_address_only_briefly(monkeypatch):
    with ScriptedBroker() as broker, contextlib.closing(socket.socket()) as full:
        # The kernel drops connection attempts to a port whose backlog is full. To macOS, 0 means the default size.
        full.bind(("127.0.0.1", 0))
        full.listen(1)
        backlog = [socket.socket() for _ in range(4)]
        for each in backlog:
            each.setblocking(False)
            each.connect_ex(full.getsockname())
        with resolving_to(monkeypatch, "%s:%d" % full.getsockname(), broker.address):
            start = time.time()
            opened = yield connect(broker, SETTINGS.replace(connect_timeout=20.0))
            assert opened.peer[1][1] == broker.port and time.time() - start < 5
            opened.close()
        for each in backlog:
            each.close()


@on_loop()
def test_all_addresses_share_one_connect_timeout(monkeypatch):
    with ScriptedBroker() as broker:
        broker.down()
        with FaultyPeer(False) as first, FaultyPeer(False) as second:
            with resolving_to(monkeypatch, first.address, second.address):
                start = time.time()
                error = yield failure(connect(broker, SETTINGS.replace(connect_timeout=1.0)))
                assert isinstance(error, BrokerConnectionError) and error.stage == "handshake"
                assert 0.9 < time.time() - start < 3
                assert len(first.streams) == len(second.streams) == 1


@on_loop()
def test_reconnect_prefers_address_that_has_not_failed(monkeypatch):
    with ScriptedBroker() as broker, FaultyPeer(False) as peer, resolving_to(monkeypatch, peer.address, broker.address):
        connector = attempts.Attempts(SETTINGS)
        first = yield connector.connect(HOST_NAME, broker.port)
        second = yield connector.connect(HOST_NAME, broker.port)
        assert first.peer == second.peer and len(peer.streams) == 1
        broker.disconnect()
        yield until(lambda: second.state == "broken")
        third = yield connector.connect(HOST_NAME, broker.port)
        assert third.peer == first.peer and len(peer.streams) == 1
        # An address that stops responding moves to the end of the list. It is used again when the others fail.
        broker.on("metadata", [Never()])
        assert isinstance((yield failure(third.send(MetadataRequest(topics=[]), 100))), RequestTimeoutError)
        fourth = yield connector.connect(HOST_NAME, broker.port)
        assert fourth.peer == first.peer and len(peer.streams) == 2
        fourth.close()


@on_loop()
def test_authentication_failure_is_not_retried_at_next_address(monkeypatch):
    with ScriptedBroker() as broker, ScriptedBroker() as other:
        for each in (broker, other):
            each.on("sasl_handshake", lambda call: SaslHandshakeResponse(mechanisms=["PLAIN"]))
            each.on("sasl_authenticate", lambda call: SaslAuthenticateResponse(error_code=58, error_message="no"))
        with resolving_to(monkeypatch, other.address, broker.address):
            error = yield failure(connect(broker, SETTINGS.replace(sasl=Plain("clerk", "wrong"))))
        assert isinstance(error, AuthenticationError) and error.permanent
        assert len(other.connections) == 1 and not broker.connections


def test_most_recently_failed_address_is_tried_last():
    order = Addresses()
    assert order.in_order("abc") == ["a", "b", "c"]
    for each in "bac":
        order.failed(each)
    assert order.in_order("abcd") == ["d", "b", "a", "c"]
    order.failed("b")
    assert order.in_order("abc") == ["a", "c", "b"]
