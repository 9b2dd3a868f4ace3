"""Tunnels through scripted SOCKS5 and HTTP proxies. Whatever a proxy replies, the result is a tunnel or a KielError."""

import base64
import io
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tornado import gen, iostream, netutil, tcpserver

import kiel
from kiel import cli
from kiel.cli import options
from kiel.connection import broker_proxy
from kiel.net.http_proxy import ProxyError
from kiel.runtime import futures
from tests.support import secrets
from tests.support.consulting import doctor
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.secrets import PASSWORD
from tests.support.waiting import failure, until

SOCKS_SUCCESS = b"\x05\x00\x00\x01" + b"\0" * 6
SUCCESS = {"socks5": b"\x05\x00" + SOCKS_SUCCESS, "http": b"HTTP/1.0 200 OK\r\nVia: proxy\r\n\r\n"}
SCHEMES = pytest.mark.parametrize("scheme", sorted(SUCCESS))


class RecordedStream:
    """Serves `replies`, and then closes."""

    def __init__(self, replies):
        self.replies = io.BytesIO(replies)
        self.written = b""

    def write(self, data):
        self.written += data
        return futures.resolved(None)

    def read_bytes(self, count):
        data = self.replies.read(count)
        if len(data) < count:
            raise iostream.StreamClosedError()
        return futures.resolved(data)

    def read_until_regex(self, pattern, max_bytes):
        match = re.search(pattern, self.replies.getvalue()[self.replies.tell() :])
        return self.read_bytes(match.end() if match else max_bytes)


def handshake(url, replies, host="kafka"):
    stream = RecordedStream(replies)
    # Every read completes immediately.
    broker_proxy.open_tunnel(stream, broker_proxy.parse("proxy", url), host, 9092).result()
    return stream


class ScriptedProxy(tcpserver.TCPServer):
    """Sends `reply` after the first request, and then does `then`: "close", "wait" or "repeat"."""

    def __init__(self, scheme, reply, then):
        super().__init__()
        self._reply = reply
        self._then = then
        self.requests = []
        self.streams = []
        sockets = netutil.bind_sockets(0, "127.0.0.1")
        self.url = "%s://ann:%s@127.0.0.1:%d" % (scheme, PASSWORD, sockets[0].getsockname()[1])
        self.add_sockets(sockets)

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.stop()

    @gen.coroutine
    def handle_stream(self, stream, address):
        self.streams.append(stream)
        try:
            self.requests.append((yield stream.read_bytes(1000, partial=True)))
            yield stream.write(self._reply)
            while self._then == "repeat":
                yield stream.write(self._reply)
                yield gen.moment
            if self._then == "wait":
                yield stream.read_until_close()
        except iostream.StreamClosedError:
            return
        stream.close()


@pytest.mark.parametrize(
    "host, address",
    [("kafka", b"\x03\x05kafka"), ("127.0.0.1", b"\x01\x7f\0\0\x01"), ("::1", b"\x04" + b"\0" * 15 + b"\x01")],
)
@on_loop()
def test_socks5_request_has_the_decoded_credentials_and_the_unresolved_host(host, address):
    stream = handshake("SOCKS5H://a%3Ab:p%40%C3%A9@proxy:1", b"\x05\x02\x01\x00" + SOCKS_SUCCESS, host)
    assert stream.written == b"\x05\x02\x00\x02\x01\x03a:b\x04p@\xc3\xa9\x05\x01\x00" + address + b"\x23\x84"


@on_loop()
def test_connect_request_has_the_decoded_credentials():
    written = handshake("http://ann:p%40@proxy:1", SUCCESS["http"], "::1").written
    assert written.startswith(b"CONNECT [::1]:9092 HTTP/1.1\r\n")
    assert b"Proxy-Authorization: Basic " + base64.b64encode(b"ann:p@") in written


@pytest.mark.parametrize("host", ["a\r\nX: y", "a b", "", "a." * 200, "a" * 64])
@on_loop()
def test_invalid_advertised_host_is_not_sent(host):
    with pytest.raises(ProxyError, match="host name is invalid"):
        handshake("http://proxy:1", SUCCESS["http"], host)


@on_loop()
def test_disconnect_after_the_socks5_greeting_means_an_unreachable_broker():
    with pytest.raises(ProxyError, match="cannot reach the broker"):
        handshake("socks5://proxy:1", b"\x05\x00")


@on_loop()
def test_socks5_reply_is_read_exactly():
    addresses = st.one_of(
        st.binary(min_size=4, max_size=4).map(lambda data: b"\x01" + data),
        st.binary(min_size=16, max_size=16).map(lambda data: b"\x04" + data),
        st.binary(max_size=255).map(lambda data: b"\x03" + bytes([len(data)]) + data),
    )

    @given(addresses, st.binary(), st.integers(min_value=0))
    def check(address, following, cut):
        reply = b"\x05\x00\x05\x00\x00" + address + b"\0\0"
        assert handshake("socks5://proxy:1", reply + following).replies.read() == following
        with pytest.raises(ProxyError, match="no complete response"):
            handshake("socks5://proxy:1", reply[: cut % len(reply)])

    check()


@SCHEMES
@on_loop()
def test_damaged_reply_opens_a_tunnel_only_with_a_success_status(scheme):
    valid = SUCCESS[scheme]

    @given(st.integers(0, len(valid)), st.binary(max_size=8), st.integers(0, len(valid)))
    def check(start, inserted, deleted):
        reply = valid[:start] + inserted + valid[start + deleted :]
        try:
            handshake(scheme + "://proxy:1", reply)
        except ProxyError as error:
            assert scheme + "://proxy:1" in str(error)
        else:
            assert re.match(b"\x05\x00\x05\x00|HTTP/1.[01] +2", reply)

    check()


@SCHEMES
@pytest.mark.parametrize(
    "reply, then, expected",
    [
        (b"\x05", "wait", "no tunnel in time"),
        (b"\x05", "close", "no complete response"),
        (b"x" * 10000, "repeat", "check its scheme and port"),
    ],
    ids=["silent", "truncated", "endless"],
)
@on_loop()
def test_faulty_proxy_fails_without_a_direct_connection(scheme, reply, then, expected, logbook):
    with ScriptedBroker() as broker, ScriptedProxy(scheme, reply, then) as proxy:
        producer = kiel.Producer(broker.address, proxy=proxy.url, connect_timeout_ms=1000)
        error = yield failure(producer.connect())
        assert expected in str(error)
        assert not secrets.found_in(*secrets.told_by(error))
        assert not secrets.found_in(*map(repr, secrets.kept_by(producer)))
        assert not broker.connections
        yield until(lambda: all(each.closed() for each in proxy.streams))
    logbook.expect("no broker could be reached")


@pytest.mark.parametrize("ssl_options", [None, True])
@on_loop()
def test_tunnel_that_closes_at_once_names_the_proxy(ssl_options, refusing_address, logbook):
    with ScriptedProxy("http", SUCCESS["http"], "close") as proxy:
        error = yield failure(kiel.Producer(refusing_address, proxy=proxy.url, ssl_options=ssl_options).connect())
    assert isinstance(error, kiel.NoBrokersError)
    assert "cannot reach the broker" in str(error)
    logbook.expect("no broker could be reached")
    logbook.allow_tls_failures()


@on_loop()
def test_derived_client_maps_the_address_first_and_can_close_during_the_handshake(refusing_address, no_dns):
    class Own(kiel.SingleConsumer):
        proxy = _proxy = "its own"

    with ScriptedProxy("http", b"H", "wait") as proxy:
        consumer = Own(refusing_address, proxy=proxy.url, address_map={refusing_address: "kafka.invalid:1"})
        producer = kiel.Producer(**consumer._client_settings())
        connecting = producer.connect()
        yield until(lambda: proxy.requests)
        yield producer.close()
        assert isinstance((yield failure(connecting)), kiel.ClosedError)
        yield until(proxy.streams[0].closed)
    assert proxy.requests[0].startswith(b"CONNECT kafka.invalid:1 ")
    assert consumer.proxy == consumer._proxy == "its own"


@on_loop()
def test_environment_is_ignored(monkeypatch, refusing_address):
    for name in "HTTPS_PROXY", "http_proxy", "ALL_PROXY":
        monkeypatch.setenv(name, "http://" + refusing_address)
    with ScriptedBroker() as broker:
        producer = kiel.Producer(broker.address)
        yield producer.connect()
        yield producer.close()
        assert broker.connections


@pytest.mark.parametrize(
    "url",
    ["a:%s@h:1", "https://a:%s@h:1", "socks4://a:%s@h:1", "socks5://a:%s@h", "http://a:%s@h:0", "socks5://a:%300s@h:1"],
)
def test_invalid_url_is_refused_without_its_password(url):
    with pytest.raises(kiel.ConfigurationError, match="proxy") as caught:
        kiel.Producer("localhost", proxy=url % PASSWORD)
    assert PASSWORD not in str(caught.value)


def test_config_file_sets_the_proxy(tmpdir, monkeypatch):
    tmpdir.join("kiel.ini").write("[DEFAULT]\nproxy = socks5://ann:p%40@localhost:1080  # bastion\n")
    monkeypatch.setenv("KIEL_CONFIG", str(tmpdir.join("kiel.ini")))
    arguments = cli.parser().parse_args(["doctor", "-b", "localhost"])
    options.complete(arguments)
    assert options.client_settings(arguments)["proxy"].credentials == [b"ann", b"p@"]


@on_loop()
def test_interim_responses_are_skipped():
    interim = b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n"
    assert handshake("http://proxy:1", interim + SUCCESS["http"] + b"rest").replies.read() == b"rest"


@pytest.mark.parametrize("statuses", [[100, 407], [101], [100] * 50])
@on_loop()
def test_interim_responses_hide_no_refusal_and_are_limited(statuses):
    replies = b"".join(b"HTTP/1.1 %d X\r\n\r\n" % each for each in statuses)
    with pytest.raises(ProxyError, match="HTTP %d" % statuses[-1]):
        handshake("http://proxy:1", replies + SUCCESS["http"])


def test_stored_settings_do_not_show_the_password(refusing_address):
    from kiel.web import TopicStream

    url = "socks5://ann:%s@%s" % (PASSWORD, refusing_address)
    for client in kiel.BlockingProducer(refusing_address, proxy=url), TopicStream(refusing_address, "t", proxy=url):
        assert not secrets.found_in(repr(vars(client)))


@on_loop()
def test_doctor_names_the_proxy_without_its_password(refusing_address):
    with ScriptedProxy("http", SUCCESS["http"], "close") as proxy:
        document, text = yield doctor([refusing_address], "--proxy", proxy.url)
    name = "the proxy http://" + proxy.url.split("@")[1]
    assert text.startswith("Broker connections use " + name) and name in document["broker_proxy"]
    assert not secrets.found_in(text, repr(document))
