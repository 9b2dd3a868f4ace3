# coding: utf-8
"""OAUTHBEARER: what is sent, what the provider of tokens may do, and what a broker may answer."""
import json

import pytest
from tornado import gen

from kiel.exc import AuthenticationError, ConfigurationError
from kiel.sasl import OAuthBearer
from tests.support.exchanges import run
from tests.support.loop import on_loop
from tests.support.waiting import failure


def accept(number, sent):
    return b""


@gen.coroutine
def later():
    yield gen.sleep(0.001)
    raise gen.Return("later==")


@gen.coroutine
def fail_later():
    yield gen.sleep(0.001)
    raise IOError("the identity provider is away")


def fail():
    raise ValueError(u"caf\u00e9")


@on_loop()
def test_the_token_and_the_extensions_are_sent():
    sent = yield run(OAuthBearer(lambda: "a.b-c").exchange("broker"), accept)
    assert sent == [b"n,,\x01auth=Bearer a.b-c\x01\x01"]
    oauth = OAuthBearer(later, extensions={"traceId": "1 2", "logicalCluster": "lkc-1"})
    sent = yield run(oauth.exchange("broker"), accept)
    assert sent == [b"n,,\x01auth=Bearer later==\x01logicalCluster=lkc-1\x01traceId=1 2\x01\x01"]


@on_loop()
def test_each_authentication_has_a_token_of_its_own():
    tokens = ["first", "second"]
    oauth = OAuthBearer(lambda: tokens.pop(0))
    assert b"first" in (yield run(oauth.exchange("broker"), accept))[0]
    assert b"second" in (yield run(oauth.exchange("broker"), accept))[0]


@pytest.mark.parametrize(
    "provider, reason, permanent",
    [
        (fail_later, "the token provider failed: %s: the identity provider is away" % IOError.__name__, False),
        (fail, u"the token provider failed: ValueError: caf\u00e9", False),
        (lambda: None, "the token provider returned NoneType, not a string", True),
        (lambda: bytearray(b"secret"), "the token provider returned bytearray, not a string", True),
        (lambda: "", "an invalid token", True),
        (lambda: "secret\n", "an invalid token", True),
        (lambda: "secret\x01auth=Bearer other", "an invalid token", True),
        (lambda: u"secret\u00e9", "an invalid token", True),
    ],
)
@on_loop()
def test_a_provider_that_has_no_token(provider, reason, permanent):
    error = yield failure(run(OAuthBearer(provider).exchange("broker"), accept))
    assert isinstance(error, AuthenticationError) and error.permanent is permanent
    assert reason in error.reason
    assert "secret" not in error.reason


@pytest.mark.parametrize(
    "answer, reason",
    [
        ({"status": "invalid_token"}, "the broker rejected the token: invalid_token"),
        (
            {"status": "insufficient_scope", "scope": "kafka", "openid-configuration": "https://idp/x"},
            "the broker rejected the token: insufficient_scope (scope: kafka, openid-configuration: https://idp/x)",
        ),
        ({"status": [u"\u00e9"] * 100000}, "the broker rejected the token: ["),
        ({"error": 1}, 'the broker rejected the token: {"error": 1}'),
        ([], "the broker rejected the token: []"),
        (b"no JSON \xff", "the broker rejected the token: no JSON"),
        (b"[" * 1000000, "the broker rejected the token: [[["),
    ],
)
@on_loop()
def test_a_broker_that_refuses_the_token(answer, reason):
    data = answer if isinstance(answer, bytes) else json.dumps(answer).encode("ascii")
    heard = []

    def refuse(number, sent):
        heard.append(sent)
        return data if number == 1 else b""

    error = yield failure(run(OAuthBearer(lambda: "token").exchange("broker"), refuse))
    assert heard[1:] == [b"\x01"]
    assert isinstance(error, AuthenticationError) and error.permanent
    assert error.reason.startswith(reason) and len(error.reason) < 350


def test_settings_are_checked():
    for provider, extensions in (
        ("token", None), (later, [("a", "b")]), (later, {"auth": "x"}), (later, {"a1": "x"}), (later, {"": "x"}),
        (later, {5: "x"}), (later, {"a": ""}), (later, {"a": "x\x01auth=Bearer other"}), (later, {"a": 5}),
    ):
        with pytest.raises(ConfigurationError):
            OAuthBearer(provider, extensions)
