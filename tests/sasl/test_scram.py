# coding: utf-8
"""SCRAM against the examples of the RFCs, an honest broker, and brokers that can't be trusted."""
import base64
import hashlib
import threading

import pytest

from kiel.exc import AuthenticationError, ConfigurationError
from kiel.sasl import Scram
from tests.support.exchanges import ScramBroker, run
from tests.support.loop import on_loop
from tests.support.waiting import failure

# RFC 7677, section 3
NONCE = b"rOprNGfwEbeRWgbNEkqO"
CHALLENGE = b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
OUTCOME = b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="


def failure_of(challenge, outcome=OUTCOME):
    """The error of the RFC's exchange with other answers."""
    exchange = Scram("user", "pencil").exchange_with("broker", NONCE)
    return failure(run(exchange, lambda number, sent: challenge if number == 1 else outcome))


@on_loop()
def test_the_example_of_the_rfc():
    exchange = Scram("user", "pencil").exchange_with("broker", NONCE)
    sent = yield run(exchange, lambda number, sent: CHALLENGE if number == 1 else OUTCOME)
    assert sent == [
        b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO",
        b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,"
        b"p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
    ]


@pytest.mark.parametrize("name, hash", [("SCRAM-SHA-256", hashlib.sha256), ("SCRAM-SHA-512", hashlib.sha512)])
@on_loop()
def test_both_ends_prove_that_they_know_the_password(name, hash):
    scram = Scram("user", "pencil", mechanism=name)
    assert scram.name == name
    yield run(scram.exchange("broker"), ScramBroker(b"pencil", hash))
    error = yield failure(run(scram.exchange("broker"), ScramBroker(b"pencil2", hash)))
    assert isinstance(error, AuthenticationError) and error.permanent
    assert "the broker rejected the credentials: invalid-proof" in str(error)


@on_loop()
def test_names_and_passwords_go_as_they_are_and_then_prepared():
    name, password = u"a=b,\u00adc", u"p,=\u2168e\u0301"
    typed = Scram(name, password)
    broker = ScramBroker(password.encode("utf-8"))
    yield run(typed.exchange("broker"), broker)
    assert broker.name == u"a=3Db=2C\u00adc".encode("utf-8")
    broker = ScramBroker(u"p,=IX\u00e9".encode("utf-8"))
    yield run(typed.otherwise.exchange("broker"), broker)
    assert broker.name == b"a=3Db=2Cc"
    assert typed.otherwise.otherwise is None


@pytest.mark.parametrize("password", ["pencil", u"\u00e9t\u00e9", u"\U0001f600\n", b"pencil".decode("ascii")])
def test_most_passwords_can_be_written_in_one_way(password):
    assert Scram("user", password).otherwise is None


@on_loop()
def test_no_nonce_is_used_twice():
    scram = Scram("user", "pencil")
    assert next(scram.exchange("broker")) != next(scram.exchange("broker"))
    yield []


@on_loop()
def test_a_password_is_hashed_once_for_a_salt_and_never_on_the_loop(monkeypatch):
    scram, broker = Scram("user", "pencil"), ScramBroker(b"pencil")
    threads, pbkdf2_hmac = [], hashlib.pbkdf2_hmac

    def recording(*args):
        threads.append(threading.current_thread())
        return pbkdf2_hmac(*args)

    monkeypatch.setattr(hashlib, "pbkdf2_hmac", recording)
    yield run(scram.exchange("broker"), broker)
    assert len(set(threads) - {threading.current_thread()}) == 1
    exchange = scram.exchange("broker")
    assert exchange.send(broker.challenge(next(exchange))).done()
    yield run(scram.exchange("broker"), ScramBroker(b"pencil", salt=b"another"))


@pytest.mark.parametrize(
    "challenge, reason",
    [
        (b"", "first SCRAM message is malformed"),
        (b"\xff" * 100, "first SCRAM message is malformed"),
        (b"m=new," + CHALLENGE, "first SCRAM message is malformed"),
        (CHALLENGE.replace(b"i=4096", b"i=-4096"), "first SCRAM message is malformed"),
        (CHALLENGE.replace(b"i=4096", b"i=" + b"9" * 1000000), "first SCRAM message is malformed"),
        (CHALLENGE.replace(b"gQ==", b"g"), "salt is not valid base64"),
        (CHALLENGE.replace(b"r=r", b"r=R"), "wrong nonce"),
        (CHALLENGE.replace(b"%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0", b""), "wrong nonce"),
        (CHALLENGE.replace(b"4096", b"4095"), "4095 SCRAM iterations; kiel accepts 4096 to 1000000"),
        (CHALLENGE.replace(b"4096", b"2147483647"), "2147483647 SCRAM iterations"),
        (b"e=unknown-user", "the broker rejected the credentials: unknown-user"),
    ],
)
@on_loop()
def test_a_challenge_that_cannot_be_right(challenge, reason):
    error = yield failure_of(challenge)
    assert isinstance(error, AuthenticationError)
    assert reason in str(error) and len(str(error)) < 300


@pytest.mark.parametrize(
    "outcome, reason",
    [
        (b"", "final SCRAM message is malformed"),
        (b"v=", "final SCRAM message is malformed"),
        (b"v=" + base64.b64encode(b"x" * 32), "invalid SCRAM server signature"),
        (OUTCOME[:-5], "invalid SCRAM server signature"),
        (b"e=" + b"x" * 1000000, "the broker rejected the credentials: xxx"),
    ],
)
@on_loop()
def test_a_broker_that_cannot_prove_itself(outcome, reason):
    error = yield failure_of(CHALLENGE, outcome)
    assert isinstance(error, AuthenticationError)
    assert reason in str(error) and len(str(error)) < 300


def test_settings_are_checked_and_kept_to_oneself():
    with pytest.raises(ConfigurationError) as caught:
        Scram("user", "pencil", mechanism="SCRAM-SHA-1")
    assert "mechanism must be one of 'SCRAM-SHA-256', 'SCRAM-SHA-512'" in str(caught.value)
    for name, password in (("", "pencil"), ("user", ""), (None, "pencil"), ("user", 5), ("user", "pen\0cil")):
        with pytest.raises(ConfigurationError) as caught:
            Scram(name, password)
        assert "cil" not in str(caught.value)
    assert "pencil" not in repr(Scram("user", "pencil"))
