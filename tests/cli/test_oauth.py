"""The command line with OAuth properties."""

import pytest

from kiel.cli import advice
from tests.support.consulting import doctor
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.secrets import PASSWORD, WRONG_PASSWORD, found_in
from tests.support.tinyproxy import Tinyproxy
from tests.support.token_issuer import CLIENT_ID, TokenCheck, TokenIssuer

PROPERTIES = """\
security.protocol=SASL_PLAINTEXT
sasl.mechanism=OAUTHBEARER
sasl.oauthbearer.token.endpoint.url=%s
sasl.jaas.config=OAuthBearerLoginModule required clientId="%s" clientSecret="%s" extension_logicalCluster="lkc-1";
"""


@pytest.fixture
def examine(tmp_path):
    def examine(broker, issuer, secret, *arguments):
        path = tmp_path / "client.properties"
        path.write_text(PROPERTIES % (issuer.url, CLIENT_ID, secret))
        return doctor([broker.address], "--command-config", str(path), *arguments)

    return examine


@on_loop()
def test_command_logs_in_with_the_files_credentials(examine):
    with ScriptedBroker() as broker, TokenIssuer() as issuer:
        check = TokenCheck(broker)
        document, text = yield examine(broker, issuer, PASSWORD)
    assert document["ok"] and check.logins[0] == (issuer.tokens[0], {"logicalCluster": "lkc-1"})


@on_loop()
def test_token_from_the_environment_is_sent_with_the_files_extensions(examine, monkeypatch):
    monkeypatch.setenv("KIEL_PASSWORD", "token")
    with ScriptedBroker() as broker, TokenIssuer() as issuer:
        check = TokenCheck(broker)
        yield examine(broker, issuer, PASSWORD, "--sasl-mechanism", "oauthbearer")
    assert check.logins[0] == ("token", {"logicalCluster": "lkc-1"}) and issuer.requests == []


@on_loop()
def test_doctor_shows_the_issuers_reason(examine):
    with ScriptedBroker() as broker, TokenIssuer() as issuer:
        TokenCheck(broker)
        _, text = yield examine(broker, issuer, WRONG_PASSWORD)
    assert "HTTP 401: invalid_client" in text and advice.ISSUER in text and found_in(text) == []


@on_loop()
def test_doctor_names_the_proxy(examine, monkeypatch):
    with ScriptedBroker() as broker, TokenIssuer() as issuer, Tinyproxy([issuer.url], PASSWORD) as proxy:
        TokenCheck(broker)
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", "")
        document, text = yield examine(broker, issuer, PASSWORD)
    assert document["ok"] and document["proxy"].startswith("used the proxy http://%s (http_proxy" % proxy.address)
    assert "The OAuth token request " + document["proxy"] in text and found_in(text, str(document)) == []


@on_loop()
def test_doctor_mentions_proxies_if_the_issuer_is_unreachable(examine, monkeypatch):
    monkeypatch.setenv("http_proxy", "")
    with ScriptedBroker() as broker, TokenIssuer() as issuer:
        TokenCheck(broker)
        issuer.reply = b""
        document, text = yield examine(broker, issuer, PASSWORD)
    assert advice.PROXY in text and "proxy" not in document
