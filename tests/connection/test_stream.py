"""Broker traffic passes through Tornado's IOStream, complete and in order."""

import contextlib
import os
import select
import socket
import ssl
import struct

import pytest
from tornado import gen, iostream

from kiel import Producer
from kiel.connection import tls
from kiel.connection.stream import BrokerStream, TLSBrokerStream
from tests.support.certificates import Authority, server_context
from tests.support.clients import connected, consumer_of
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.waiting import failure, until

LARGE = bytes(range(256)) * 40000
POLLRDHUP = getattr(select, "POLLRDHUP", select.POLLIN)
both_transports = pytest.mark.parametrize("use_tls", [False, True], ids=["plaintext", "tls"])


@pytest.fixture(scope="module")
def authority(tmpdir_factory):
    return Authority(str(tmpdir_factory.mktemp("certificates")))


class Pair:
    """A BrokerStream that reads 100 bytes at a time, and its peer."""

    def __init__(self):
        with contextlib.closing(socket.socket()) as listener:
            listener.bind(("127.0.0.1", 0))
            listener.listen(1)
            self.stream = BrokerStream(socket.create_connection(listener.getsockname()))
            self.peer = iostream.IOStream(listener.accept()[0])
        self.received = []
        self.errors = []
        self._buffer = bytearray(100)

    def __enter__(self):
        return self

    def __exit__(self, *exc_info):
        self.stream.close()
        self.peer.close()

    @gen.coroutine
    def start(self, authority=None):
        if authority:
            context = tls.context("ssl_options", {"ca_certs": authority.path})
            self.stream = TLSBrokerStream.upgrade(self.stream, context, "localhost")
            accepting = self.peer.start_tls(True, server_context(authority.issue("server"), None))
            self.peer, _ = yield [accepting, self.stream.wait_for_handshake()]
        self.stream.start_reading(self, self.received.append, self.errors.append)

    def get_buffer(self):
        return self._buffer

    def buffer_updated(self, count):
        return bytes(self._buffer[:count])

    def reset(self):
        self.peer.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.peer.close()
        self.wait_for(select.POLLHUP)

    def wait_for(self, event):
        poller = select.poll()
        poller.register(self.stream.socket, event)
        assert poller.poll(10000)


@both_transports
@pytest.mark.parametrize("size", [50, 300000, 5000000])
@on_loop()
def test_produced_and_fetched_bytes_pass_through_iostream(use_tls, size, authority, monkeypatch, logbook):
    tornado_class = iostream.SSLIOStream if use_tls else iostream.IOStream
    traffic = {"write_to_fd": [], "read_from_fd": []}

    def record(name):
        original = getattr(tornado_class, name)

        def recording(stream, buffer):
            count = original(stream, buffer)
            if count and isinstance(stream, BrokerStream):
                traffic[name].append(buffer[:count].tobytes())
            return count

        monkeypatch.setattr(tornado_class, name, recording)

    for name in traffic:
        record(name)
    value = LARGE[:size]
    options = {"ca_certs": authority.path} if use_tls else None
    broker = ScriptedBroker(host="localhost")
    broker.topics = {"t": {0: 1}}
    broker.ssl_context = server_context(authority.issue("server"), None) if use_tls else None
    with broker:
        producer = yield connected(Producer(broker.address, serializer=bytes, ssl_options=options))
        yield producer.produce("t", value)
        yield producer.close()
        consumer = yield consumer_of(broker, deserializer=bytes, ssl_options=options)
        values = []
        while not values:
            values = yield consumer.consume("t", start=consumer.BEGINNING)
        yield consumer.close()
    logbook.allow_tls_failures()
    assert values == [value]
    assert [value in b"".join(chunks) for chunks in traffic.values()] == [True, True]


@both_transports
@on_loop()
def test_blocked_write_keeps_order_and_does_not_stop_reads(use_tls, authority):
    with Pair() as pair:
        yield pair.start(use_tls and authority)
        writes = [pair.stream.write(LARGE), pair.stream.write(b"small")]
        for response in (b"first", b"second"):
            pair.peer.write(response)
            yield until(lambda: response in pair.received)
        assert not any(write.done() for write in writes)
        assert (yield pair.peer.read_bytes(len(LARGE) + 5)) == LARGE + b"small"
        yield writes


@both_transports
@on_loop()
def test_send_buffers_only_when_socket_is_full_and_keeps_order(use_tls, authority):
    with Pair() as pair:
        yield pair.start(use_tls and authority)
        pair.stream.send(b"first")
        assert not pair.stream.writing()
        pair.stream.send(LARGE)
        assert pair.stream.writing()
        # The socket has space again, but the buffered bytes must go first.
        received = yield pair.peer.read_bytes(100000)
        pair.stream.send(b"last")
        received += yield pair.peer.read_bytes(len(LARGE) + 9 - len(received))
        assert received == b"first" + LARGE + b"last"
    with pytest.raises(iostream.StreamClosedError):
        pair.stream.send(b"closed")


@on_loop()
def test_blocked_tls_write_survives_tornados_write_limit_on_windows(authority, monkeypatch):
    monkeypatch.setattr(iostream, "_WINDOWS", True)
    with Pair() as pair:
        yield pair.start(authority)
        pair.stream.send(LARGE)
        assert pair.stream.writing()
        assert (yield pair.peer.read_bytes(len(LARGE))) == LARGE


@pytest.mark.parametrize("size", [999, 1000, 1001, 3000])
@on_loop()
def test_send_writes_directly_in_parts_within_the_write_limit(size, monkeypatch):
    sizes = []
    write = iostream.IOStream.write_to_fd
    monkeypatch.setattr(iostream.IOStream, "write_to_fd", lambda *args: sizes.append(len(args[1])) or write(*args))
    with Pair() as pair:
        yield pair.start()
        pair.stream._max_write_bytes = 1000
        pair.stream.send(LARGE[:size])
        assert max(sizes) <= 1000 and sum(sizes) == size
        assert (yield pair.peer.read_bytes(size)) == LARGE[:size]


@both_transports
@on_loop()
def test_paused_stream_writes_but_does_not_read(use_tls, authority):
    with Pair() as pair:
        yield pair.start(use_tls and authority)
        pair.stream.pause_reading()
        pair.peer.write(b"x" * 250)
        pair.wait_for(select.POLLIN)
        request = pair.peer.read_bytes(7)
        pair.stream.write(b"request")
        assert (yield request) == b"request" and pair.received == []
        pair.stream.resume_reading()
        # With TLS, the second and third read find bytes that are already decrypted.
        yield until(lambda: pair.received == [b"x" * 100, b"x" * 100, b"x" * 50])


@on_loop()
def test_received_bytes_are_delivered_before_a_write_error():
    with Pair() as pair:
        yield pair.start()
        pair.peer.write(b"last response")
        pair.reset()
        for write in [pair.stream.write(b"x"), pair.stream.write(b"y")]:
            assert isinstance((yield failure(write)), iostream.StreamClosedError)
        yield until(lambda: pair.errors)
        assert pair.received == [b"last response"] and len(pair.errors) == 1
        with pytest.raises(iostream.StreamClosedError):
            pair.stream.write(b"x")


@pytest.mark.filterwarnings("ignore:.*SSLSocket")  # Python's wrap_socket leaves this socket to the garbage collector
@pytest.mark.parametrize("ending", [b"", b"not a TLS record"], ids=["closed", "corrupt"])
@on_loop()
def test_tls_records_are_read_together_and_delivered_before_close_or_error(ending, authority):
    with Pair() as pair:
        pair._buffer = memoryview(bytearray(100000))
        yield pair.start(authority)
        pair.stream.pause_reading()
        yield pair.peer.write(LARGE[:20000])
        os.write(pair.peer.socket.fileno(), ending)
        pair.peer.close()
        pair.wait_for(POLLRDHUP)
        pair.stream.resume_reading()
        yield until(lambda: pair.errors)
        assert pair.received == [LARGE[:20000]]
        assert not ending or isinstance(pair.errors[0].real_error, ssl.SSLError)


@on_loop()
def test_reset_before_the_tls_handshake_fails_immediately(authority):
    with Pair() as pair:
        pair.reset()
        assert isinstance((yield failure(pair.start(authority))), OSError)
