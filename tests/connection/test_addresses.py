"""A name with several addresses: what is dead, silent or hangs up is followed by the next one."""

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
from kiel.protocol import old_brokers
from kiel.protocol.metadata import MetadataRequest
from kiel.protocol.sasl_authenticate import SaslAuthenticateResponse
from kiel.protocol.sasl_handshake import SaslHandshakeResponse
from kiel.sasl import Plain
from tests.support.loop import on_loop
from tests.support.scripted import HangUp, Never, ScriptedBroker
from tests.support.waiting import failure, until

SETTINGS = connection.Settings("kiel", "1.0", request_timeout=2.0, connect_timeout=2.0)
NAME = "broker.test"
OTHER = "127.0.0.2"


class Peer(tcpserver.TCPServer):
    """Takes connections, and says nothing or hangs up."""

    def __init__(self, port, hangs_up, host=OTHER):
        super(Peer, self).__init__()
        self.hangs_up = hangs_up
        self.streams = []
        self.add_sockets(netutil.bind_sockets(port, host))

    def handle_stream(self, stream, address):
        self.streams.append(stream)
        if self.hangs_up:
            stream.close()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.stop()
        for stream in self.streams:
            stream.close()


@contextlib.contextmanager
def resolved(monkeypatch, *addresses):
    """The name has these addresses, in this order."""
    genuine = socket.getaddrinfo

    def getaddrinfo(host, port, *args, **kwargs):
        if host != NAME:
            return genuine(host, port, *args, **kwargs)
        return [found for address in addresses for found in genuine(address, port, 0, socket.SOCK_STREAM)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield


def connect(broker, settings=SETTINGS):
    return attempts.connect(NAME, broker.port, settings, set())


@on_loop()
def test_close_ends_a_tcp_connect_in_progress(monkeypatch):
    streams = []
    alive = set()
    monkeypatch.setattr(BrokerStream, "connect", lambda self, _: streams.append(self) or Future())
    opening = failure(attempts.connect(OTHER, 9092, SETTINGS, alive))
    yield until(lambda: streams)
    alive.pop().close()
    assert (yield opening).stage == "closed"
    assert streams[0].closed()


@pytest.mark.parametrize("hangs_up", [True, False])
@on_loop()
def test_an_address_that_takes_connections_and_no_more(monkeypatch, hangs_up):
    with ScriptedBroker() as broker, Peer(broker.port, hangs_up) as peer, resolved(monkeypatch, OTHER, broker.host):
        opened = yield connect(broker)
        assert opened.peer[1][0] == broker.host and len(peer.streams) == 1
        yield opened.send(MetadataRequest(topics=[]))
        opened.close()


@on_loop()
def test_an_address_of_the_other_family_that_takes_connections_and_no_more(monkeypatch):
    with ScriptedBroker() as broker, Peer(broker.port, False, "::1"), resolved(monkeypatch, "::1", broker.host):
        opened = yield connect(broker)
        assert opened.peer[0] == socket.AF_INET
        opened.close()


@pytest.mark.parametrize("is_silent", [True, False])
@on_loop()
def test_an_old_broker_is_recognised_behind_a_dead_address(monkeypatch, is_silent):
    """It hangs up on ApiVersions, and is asked something else then."""
    with ScriptedBroker() as broker, resolved(monkeypatch, OTHER, broker.host):
        broker.versions["metadata"] = (0, 0)
        broker.on("api_versions", HangUp())
        if is_silent:
            with Peer(broker.port, False) as peer:
                opened = yield connect(broker, SETTINGS._replace(connect_timeout=4.0))
                assert len(peer.streams) == 1
        else:
            opened = yield connect(broker)
        assert opened.versions == old_brokers.KAFKA_0_8_2
        opened.close()


@on_loop()
def test_an_address_that_doesnt_answer_at_all_holds_up_the_next_one_only_for_a_moment(monkeypatch):
    with ScriptedBroker() as broker, contextlib.closing(socket.socket()) as full:
        # Linux drops what comes to a port whose backlog is full.
        full.bind((OTHER, broker.port))
        full.listen(0)
        waiting = [socket.socket() for _ in range(3)]
        for each in waiting:
            each.setblocking(False)
            each.connect_ex((OTHER, broker.port))
        with resolved(monkeypatch, OTHER, broker.host):
            began = time.time()
            opened = yield connect(broker, SETTINGS._replace(connect_timeout=20.0))
            assert opened.peer[1][0] == broker.host and time.time() - began < 5
            opened.close()
        for each in waiting:
            each.close()


@on_loop()
def test_all_addresses_share_the_time(monkeypatch):
    with ScriptedBroker() as broker:
        broker.down()
        with Peer(broker.port, False) as first, Peer(broker.port, False, "127.0.0.3") as second:
            with resolved(monkeypatch, OTHER, "127.0.0.3"):
                began = time.time()
                error = yield failure(connect(broker, SETTINGS._replace(connect_timeout=1.0)))
                assert isinstance(error, BrokerConnectionError) and error.stage == "handshake"
                assert 0.9 < time.time() - began < 3
                assert len(first.streams) == len(second.streams) == 1


@on_loop()
def test_the_next_attempt_begins_with_an_address_that_hasnt_failed(monkeypatch):
    with ScriptedBroker() as broker, Peer(broker.port, False) as peer, resolved(monkeypatch, OTHER, broker.host):
        trying = attempts.Attempts(SETTINGS)
        first = yield trying.connect(NAME, broker.port)
        second = yield trying.connect(NAME, broker.port)
        assert first.peer == second.peer and len(peer.streams) == 1
        broker.disconnect()
        yield until(lambda: second.state == "broken")
        third = yield trying.connect(NAME, broker.port)
        assert third.peer == first.peer and len(peer.streams) == 1
        # One that falls silent moves on, and comes back where nothing else is left.
        broker.on("metadata", [Never()])
        assert isinstance((yield failure(third.send(MetadataRequest(topics=[]), 100))), RequestTimeoutError)
        fourth = yield trying.connect(NAME, broker.port)
        assert fourth.peer == first.peer and len(peer.streams) == 2
        fourth.close()


@on_loop()
def test_who_is_refused_at_one_address_isnt_refused_again_at_the_next(monkeypatch):
    with ScriptedBroker() as broker, ScriptedBroker(host=OTHER) as other:
        other.down()
        other.port = broker.port
        other.up()
        for each in (broker, other):
            each.on("sasl_handshake", lambda call: SaslHandshakeResponse(mechanisms=["PLAIN"]))
            each.on("sasl_authenticate", lambda call: SaslAuthenticateResponse(error_code=58, error_message="no"))
        with resolved(monkeypatch, OTHER, broker.host):
            error = yield failure(connect(broker, SETTINGS._replace(sasl=Plain("clerk", "wrong"))))
        assert isinstance(error, AuthenticationError) and error.permanent
        assert len(other.connections) == 1 and not broker.connections


def test_what_failed_last_comes_last():
    order = Addresses()
    assert order.in_order("abc") == ["a", "b", "c"]
    for each in "bac":
        order.failed(each)
    assert order.in_order("abcd") == ["d", "b", "a", "c"]
    order.failed("b")
    assert order.in_order("abc") == ["a", "c", "b"]
