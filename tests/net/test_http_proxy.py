"""Token requests through an HTTP proxy: tinyproxy, or a TokenIssuer that plays a faulty one."""

import base64
import os

import pytest
from tornado import gen

from kiel import ConfigurationError
from kiel.net.http_proxy import ProxySelector
from kiel.sasl import TokenError, TokenProvider
from tests.support.certificates import Authority, server_context
from tests.support.loop import on_loop
from tests.support.secrets import PASSWORD, WRONG_PASSWORD, found_in, kept_by
from tests.support.tinyproxy import Tinyproxy
from tests.support.token_issuer import CLIENT_ID, TokenIssuer, http
from tests.support.waiting import failure, until


@pytest.fixture(autouse=True)
def variables(monkeypatch):
    """A function that sets environment variables. The test starts without proxy variables."""
    for name in [each for each in os.environ if each.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    return lambda **values: [monkeypatch.setenv(name, value) for name, value in values.items()]


class Endpoint:
    """Creates issuers and their providers for one URL scheme."""

    def __init__(self, scheme, directory):
        self.variable = scheme + "_proxy"
        self._authority = Authority(directory) if scheme == "https" else None

    def issuer(self, hosts=("localhost",)):
        issuer = TokenIssuer(ssl_context=self._authority and server_context(self._authority.issue("issuer", hosts)))
        # The certificate lists only host names.
        issuer.url = issuer.url.replace("127.0.0.1", "localhost")
        return issuer

    def provider(self, url, **options):
        options.setdefault("timeout_ms", 100000)
        trust = self._authority and {"ca_certs": self._authority.path}
        return TokenProvider(url, CLIENT_ID, PASSWORD, ssl_options=trust, **options)


@pytest.fixture(params=["http", "https"])
def endpoint(request, tmpdir):
    return Endpoint(request.param, str(tmpdir))


def url_of(fake_proxy, credentials=""):
    return "http://" + credentials + fake_proxy.url.split("/")[2]


@gen.coroutine
def aborted_attempts():
    """They end within a few event-loop iterations."""
    for _ in range(50):
        yield gen.moment


@pytest.mark.parametrize("is_setting", [False, True])
@on_loop()
def test_token_is_requested_through_a_proxy_with_credentials(endpoint, variables, refusing_address, is_setting):
    with endpoint.issuer() as issuer, Tinyproxy([issuer.url], PASSWORD) as proxy:
        variables(**{endpoint.variable: refusing_address if is_setting else proxy.url})
        variables(no_proxy="*" if is_setting else "example.com")
        provider = endpoint.provider(issuer.url + "?a=b", proxy=proxy.url if is_setting else None)
        assert [(yield provider())] == issuer.tokens
        tunnel = "CONNECT", issuer.url.split("/")[2]
        assert proxy.requests == [tunnel if issuer.url.startswith("https") else ("POST", issuer.url + "?a=b")]
    assert issuer.requests[0].path == "/token?a=b"
    assert proxy.address in repr(provider) and found_in(*map(repr, kept_by(provider))) == []


@on_loop()
def test_tunnel_hides_proxy_credentials_from_the_server_and_verifies_its_host_name(tmpdir, logbook):
    endpoint = Endpoint("https", str(tmpdir))
    with endpoint.issuer() as issuer, endpoint.issuer(["issuer.test"]) as other:
        with Tinyproxy([issuer.url, other.url], PASSWORD) as proxy:
            yield endpoint.provider(issuer.url, proxy=proxy.url)()
            error = yield failure(endpoint.provider(other.url, proxy=proxy.url)())
            yield until(lambda: not other.streams)
    assert "Authorization" in issuer.headers and "Proxy-Authorization" not in issuer.headers
    assert "cannot verify the certificate" in str(error) and error.permanent and other.requests == []
    logbook.allow_tls_failures()


@pytest.mark.parametrize("password, reason", [(WRONG_PASSWORD, "HTTP 40"), (None, "HTTP 407; check the user")])
@on_loop()
def test_proxys_refusal_is_permanent(endpoint, password, reason):
    with endpoint.issuer() as issuer, Tinyproxy([issuer.url], PASSWORD) as proxy:
        url = proxy.url.replace(PASSWORD, password) if password else "http://" + proxy.address
        error = yield failure(endpoint.provider(issuer.url, proxy=url)())
    assert reason in str(error) and proxy.address in str(error) and error.permanent and issuer.requests == []


@pytest.mark.parametrize("fault", ["filter", "credentials", "down", "socks"])
@on_loop()
def test_failing_proxy_of_the_environment_is_not_bypassed(endpoint, variables, refusing_address, fault):
    with endpoint.issuer() as issuer, Tinyproxy([], PASSWORD) as proxy:
        urls = {
            "filter": proxy.url,
            "credentials": proxy.url.replace(PASSWORD, WRONG_PASSWORD),
            "down": "ann:%s@%s" % (PASSWORD, refusing_address),
            "socks": proxy.url.replace("http", "socks5"),
        }
        variables(**{endpoint.variable: urls[fault]})
        error = yield failure(endpoint.provider(issuer.url)())
    assert endpoint.variable in str(error) and "no_proxy" in str(error) and issuer.requests == []
    assert found_in(str(error)) == []


@on_loop()
def test_issuers_refusal_through_the_proxy_names_the_proxy(endpoint, variables):
    with endpoint.issuer() as issuer, Tinyproxy([issuer.url]) as proxy:
        issuer.credentials = "other"
        variables(**{endpoint.variable: proxy.url})
        error = yield failure(endpoint.provider(issuer.url)())
    assert "invalid_client" in str(error) and proxy.address in str(error) and len(issuer.requests) == 1


@pytest.mark.parametrize("greeting", [b"", b"HTTP/1.1 200 OK\r\n\r\n"], ids=["connect", "handshake"])
@on_loop()
def test_abandoned_request_closes_its_tunnel(tmpdir, variables, greeting):
    endpoint = Endpoint("https", str(tmpdir))
    waiting = []

    @gen.coroutine
    def hang(stream, _):
        yield stream.read_until(b"\r\n\r\n")
        if greeting:
            yield stream.write(greeting)
            yield stream.read_bytes(1)
        waiting.append(stream.read_until_close())

    with endpoint.issuer() as issuer, TokenIssuer() as proxy:
        proxy.handle_stream = hang
        variables(https_proxy=url_of(proxy))
        lease = endpoint.provider(issuer.url)()
        yield until(lambda: waiting)
        lease.release()
        yield waiting
        assert isinstance((yield failure(lease)), TokenError)
        yield aborted_attempts()
        assert not issuer.streams and not issuer.requests


@on_loop()
def test_proxy_credentials_that_a_response_repeats_are_redacted(refusing_address):
    basic = base64.b64encode(b"ann:" + WRONG_PASSWORD.encode())
    with TokenIssuer() as proxy:
        proxy.reply = http(502, WRONG_PASSWORD.encode() + b" " + basic)
        url = url_of(proxy, "ann:%s@" % WRONG_PASSWORD)
        error = yield failure(TokenProvider("http://" + refusing_address, CLIENT_ID, PASSWORD, proxy=url)())
    assert str(error).endswith("HTTP 502: [redacted] [redacted]")


@pytest.mark.parametrize(
    "environment, host",
    [
        ({}, None),
        ({"http_proxy": "a"}, None),
        ({"HTTPS_PROXY": "a:3128"}, "a"),
        ({"https_proxy": "http://[::1]:3128/"}, "::1"),
        ({"https_proxy": ""}, None),
        ({"https_proxy": "a", "no_proxy": "*"}, None),
        ({"https_proxy": "a", "NO_PROXY": "other, .example.com"}, None),
        ({"https_proxy": "a", "no_proxy": "login.example.com:8443"}, None),
        ({"https_proxy": "a", "no_proxy": "ample.com"}, "a"),
    ],
)
def test_variables_follow_urllibs_rules(variables, environment, host):
    variables(**environment)
    url = "https://login.example.com:8443/token"
    assert getattr(ProxySelector().choose(url), "host", None) == host
    assert ProxySelector(False).choose(url) is None


@pytest.mark.parametrize("given, sent", [("a%40b:c%2F", b"a@b:c/"), ("a:p@s/s:#", b"a:p@s/s:#"), ("a", b"a:")])
def test_credentials_may_be_percent_encoded(given, sent):
    proxy = ProxySelector("http://%s@proxy" % given).choose("http://registry")
    assert proxy.headers == {"Proxy-Authorization": "Basic " + base64.b64encode(sent).decode()}
    assert proxy.name == "the proxy http://proxy:80 (proxy setting)"


@pytest.mark.parametrize(
    "setting",
    [True, 0, "", {}, "proxy:3128", "https://a:%s@proxy", "socks5://a:%s@proxy", "http://a:%s", "http://a:%s@b:0"],
)
def test_invalid_setting_is_rejected_without_showing_it(setting):
    with pytest.raises(ConfigurationError, match="proxy must be http://") as caught:
        ProxySelector(setting % PASSWORD if "%s" in str(setting) else setting)
    assert found_in(str(caught.value)) == []
