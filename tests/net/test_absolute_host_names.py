"""A host name's trailing dot is for DNS. TLS does not use it."""

import socket

import pytest
from tornado import gen, netutil, tcpclient

from kiel import connection
from kiel.connection import attempts, tls
from kiel.runtime import futures
from kiel.sasl import TokenProvider
from tests.support.certificates import Authority, server_context
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.secrets import PASSWORD
from tests.support.token_issuer import CLIENT_ID, TokenIssuer
from tests.support.waiting import failure, until


class Site:
    """A certificate for "kafka.test" and "dotted.test.", and a resolver that maps every name to loopback."""

    def __init__(self, directory):
        authority = Authority(directory)
        self.trust = {"ca_certs": authority.path}
        self.resolved = []
        self.server_names = []
        self.context = server_context(authority.issue("server", ["kafka.test", "dotted.test."]))
        self.context.set_servername_callback(lambda _, name, __: self.server_names.append(name))

    def resolve(self, host, port, family):
        self.resolved.append(host)
        return futures.resolved([(socket.AF_INET, ("127.0.0.1", port))])


@pytest.fixture
def site(tmpdir, monkeypatch, logbook):
    site = Site(str(tmpdir))
    for module in netutil, tcpclient:
        monkeypatch.setattr(module, "Resolver", lambda: site)
    yield site
    logbook.allow_tls_failures()


def mismatches(logbook):
    """Return the client's log records of a wrong host name."""
    return [each for each in logbook.records if "mismatch" in each.getMessage()]


@on_loop()
def test_broker_is_verified_without_the_dot(site, logbook):
    settings = connection.Settings(request_timeout=60, connect_timeout=60, ssl=tls.context("ssl_options", site.trust))
    broker = ScriptedBroker()
    broker.ssl_context = site.context
    with broker:
        (yield attempts.connect("kafka.test.", broker.port, settings, set())).close()
        assert (set(site.resolved), set(site.server_names)) == ({"kafka.test."}, {"kafka.test"})
        assert mismatches(logbook) == []
        error = yield failure(attempts.connect("other.test.", broker.port, settings, set()))
        assert "not valid for other.test;" in str(error)
        assert mismatches(logbook)
        yield until(lambda: broker.open_connections == 0)


@pytest.mark.parametrize("is_proxied", [False, True])
@on_loop()
def test_https_server_is_verified_without_the_dot(site, logbook, is_proxied):
    with TokenIssuer(ssl_context=site.context) as issuer, TokenIssuer() as proxy:

        @gen.coroutine
        def tunnel(stream, address):
            request = yield stream.read_until(b"\r\n\r\n")
            site.resolved.append(request.split()[1].decode().split(":")[0])
            yield stream.write(b"HTTP/1.1 200 OK\r\n\r\n")
            duplicate = stream.socket.dup()
            stream.close()
            issuer._handle_connection(duplicate, address)

        def request_token(host):
            url = issuer.url.replace("127.0.0.1", host)
            proxy_url = "http://" + proxy.url.split("/")[2] if is_proxied else None
            return TokenProvider(url, CLIENT_ID, PASSWORD, ssl_options=site.trust, proxy=proxy_url, timeout_ms=60000)()

        proxy.handle_stream = tunnel
        assert [(yield request_token("kafka.test."))] == issuer.tokens
        assert (site.resolved, site.server_names) == (["kafka.test."], ["kafka.test"])
        assert mismatches(logbook) == []
        assert "cannot verify the certificate" in str((yield failure(request_token("other.test."))))
        yield until(lambda: not issuer.streams)
