"""No secret shows in reprs; tests/conftest.py and `failure` look into the log lines and errors of all tests."""
import traceback
from contextlib import closing

import pytest

import kiel
from kiel import SingleConsumer, settings
from kiel.connection import tls
from kiel.protocol.incremental_alter_configs import AlterableConfig
from kiel.runtime.times import milliseconds
from kiel.sasl import OAuthBearer, Plain, Scram
from tests.support import scripted
from tests.support.accounts import Accounts
from tests.support.clients import SHORT_TIMEOUTS
from tests.support.loop import on_loop
from tests.support.secrets import PASSWORD, TOKEN_HEADER, found_in, kept_by
from tests.support.waiting import until

PEM = "-----BEGIN PRIVATE KEY-----\n%s\n-----END PRIVATE KEY-----\n" % (PASSWORD * 30)
MISPLACED = [
    PASSWORD, PEM, PEM.encode("ascii"), TOKEN_HEADER + ".e30.", "clerk:" + PASSWORD, "clerk:%s@kafka:9092" % PASSWORD,
    ("clerk", PASSWORD), [("digest", PASSWORD)], {"password": PASSWORD}, {PASSWORD: 1},
]  # fmt: skip
REQUIRED = [
    (kiel.Producer, dict(brokers="localhost")),
    (kiel.SingleConsumer, dict(brokers="localhost")),
    (kiel.ManagedConsumer, dict(brokers="localhost", group="g", topics=["t"])),
    (kiel.GroupedConsumer, dict(brokers="localhost", group="g", zk_hosts="localhost")),
    (Plain, dict(username="u", password="p")),
    (Scram, dict(username="u", password="p")),
    (OAuthBearer, dict(token_provider=str)),
    (kiel.Admin, dict(brokers="localhost")),
]


def reprs_in(client):
    """{the name of a class: the reprs of its objects that the client has}"""
    reprs = {}
    for each in kept_by(client):
        reprs.setdefault(type(each).__name__, []).append(repr(each))
    return reprs


@on_loop()
def test_nothing_that_a_client_is_made_of_shows_one():
    with scripted.ScriptedBroker() as broker:
        broker.accounts = Accounts({"clerk": PASSWORD})
        broker.on("sasl_authenticate", [scripted.Late(0.2)])
        with closing(SingleConsumer(broker.address, sasl=Plain("clerk", PASSWORD), **SHORT_TIMEOUTS)) as client:
            connected = client.connect()
            yield until(lambda: broker.seen("sasl_authenticate"))
            asking = reprs_in(client)
            yield connected
            ready = reprs_in(client)
    assert "SaslAuthenticateRequest" in asking and "Plain" in ready and "Connection" in ready
    assert found_in("%r %r" % (asking, ready)) == []


@pytest.mark.parametrize(
    "mechanism", [Plain("u", PASSWORD), Scram("u", PASSWORD), OAuthBearer(lambda: TOKEN_HEADER, {"a": PASSWORD})]
)
def test_no_mechanism_shows_one(mechanism):
    assert found_in("%r %s" % (mechanism, mechanism)) == []


def error_text(kind, **arguments):
    """The traceback of constructing `kind`, or "" if it accepts the arguments. Nothing connects."""
    try:
        kind(**arguments)
    except kiel.ConfigurationError:
        return traceback.format_exc()
    return ""


@pytest.mark.parametrize("kind, required", REQUIRED, ids=[kind.__name__ for kind, _ in REQUIRED])
def test_error_does_not_show_a_secret_in_the_wrong_setting(kind, required):
    names = settings.names(kind)
    errors = [(name, error_text(kind, **dict(required, **{name: value}))) for name in names for value in MISPLACED]
    assert {name for name, text in errors if text} >= names - {"client_id", "zk_options"}
    assert {name for name, text in errors if found_in(text)} == set()


@pytest.mark.parametrize("option", tls.OPTIONS)
def test_error_does_not_show_a_secret_in_a_tls_option(option):
    for value in MISPLACED:
        options = dict({"certfile": "missing.pem"}, **{option: value})
        text = error_text(kiel.Producer, brokers="localhost", ssl_options=options)
        assert "ssl_options" in text and found_in(text) == []


def test_error_does_not_show_a_secret_as_timestamp_or_topic():
    text = error_text(milliseconds, value=PASSWORD)
    assert "timestamp" in text and found_in(text, str(kiel.ProduceError(PEM, None, "invalid"))) == []


def test_request_repr_hides_config_values():
    shown = repr(AlterableConfig(name="ssl.key.password", value=PASSWORD))
    assert "ssl.key.password" in shown and found_in(shown) == []
