"""Clients with a TokenProvider: one token for all connections, rejections, issuer outages and close()."""

import pytest
from tornado import gen

from kiel import AuthenticationError, KielError, Producer, SingleConsumer
from kiel.runtime import clock
from kiel.sasl import OAuthBearer, TokenProvider
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.secrets import PASSWORD, WRONG_PASSWORD
from tests.support.token_issuer import CLIENT_ID, HANG, TokenCheck, TokenIssuer, http
from tests.support.waiting import failure, until


def bearer(issuer, secret=PASSWORD, **options):
    return OAuthBearer(TokenProvider(issuer.url, CLIENT_ID, secret, **options))


@on_loop()
def test_clients_share_a_token_and_reconnect_while_the_issuer_is_down():
    with ScriptedBroker() as broker, TokenIssuer() as issuer:
        check = TokenCheck(broker)
        provider = TokenProvider(issuer.url, CLIENT_ID, PASSWORD)
        producer, consumer = (kind(broker.address, sasl=OAuthBearer(provider)) for kind in (Producer, SingleConsumer))
        yield [producer.connect(), consumer.connect()]
        issuer.reply = http(503)
        broker.disconnect()
        yield producer.produce("t", 1)
        yield [producer.close(), consumer.close()]
    assert len(check.tokens) >= 3 and set(check.tokens) == set(issuer.tokens) and len(issuer.requests) == 1


@pytest.mark.parametrize("sends_challenge", [True, False])
@on_loop()
def test_rejected_token_is_replaced(sends_challenge, logbook):
    with ScriptedBroker() as broker, TokenIssuer() as issuer:
        check = TokenCheck(broker, sends_challenge=sends_challenge)
        producer = Producer(broker.address, sasl=bearer(issuer))
        yield producer.connect()
        check.revoked.add(issuer.tokens[0])
        broker.disconnect()
        yield producer.produce("t", 1)
        yield producer.close()
    assert len(issuer.tokens) == 2 and check.tokens[-1] == issuer.tokens[1]
    logbook.allow("invalid_token")


@on_loop(90)
def test_lasting_rejections_request_few_tokens_and_delay_no_recovery(logbook):
    with ScriptedBroker() as broker, TokenIssuer() as issuer:
        check = TokenCheck(broker)
        producer = Producer(broker.address, sasl=bearer(issuer))
        yield producer.connect()
        check.revoked = issuer.tokens
        broker.disconnect()
        sending = producer.produce("t", 1)
        yield gen.sleep(15)
        assert 4 <= len(issuer.tokens) <= 7 < len(check.logins)
        check.revoked = ()
        start = clock.now()
        yield sending
        assert clock.now() < start + 5
        yield producer.close()
    logbook.allow("invalid_token")


@pytest.mark.parametrize("reply", [http(401), HANG], ids=["401", "hang"])
@on_loop(90)
def test_records_wait_through_an_outage_that_outlasts_the_token(reply, logbook):
    with ScriptedBroker() as broker, TokenIssuer(life=2) as issuer:
        check = TokenCheck(broker, session_seconds=2)
        producer = Producer(broker.address, sasl=bearer(issuer, timeout_ms=500))
        yield producer.connect()
        issuer.reply = reply
        yield gen.sleep(4)
        sending = producer.produce("t", 1)
        yield gen.sleep(1)
        assert not sending.done()
        issuer.reply = None
        yield sending
        yield producer.close()
    assert check.tokens[-1] != issuer.tokens[0]
    logbook.allow(issuer.url)


@on_loop()
def test_wrong_secret_fails_connect_with_the_issuers_reason(logbook):
    with ScriptedBroker() as broker, TokenIssuer() as issuer:
        TokenCheck(broker)
        producer = Producer(broker.address, sasl=bearer(issuer, WRONG_PASSWORD))
        error = yield failure(producer.connect())
        yield producer.close()
    assert isinstance(error, AuthenticationError) and error.permanent and "HTTP 401: invalid_client" in str(error)
    assert len(issuer.requests) == 1
    logbook.allow("invalid_client")


@on_loop()
def test_last_client_to_close_aborts_the_token_request():
    with ScriptedBroker() as broker, TokenIssuer() as issuer:
        TokenCheck(broker)
        issuer.reply = HANG
        mechanism = bearer(issuer)
        first, second = (Producer(broker.address, sasl=mechanism) for _ in range(2))
        failures = [failure(first.connect()), failure(second.connect())]
        yield until(lambda: issuer.requests and len(broker.seen("sasl_handshake")) == 2)
        yield gen.sleep(0.1)
        start = clock.now()
        yield first.close()
        yield gen.sleep(0.1)
        assert len(issuer.streams) == 1 and not failures[1].done()
        yield second.close()
        yield until(lambda: not issuer.streams)
        assert all(isinstance(each, KielError) for each in (yield failures))
        assert clock.now() < start + 1 and len(issuer.requests) == 1


@on_loop()
def test_close_aborts_a_refresh_that_the_connection_no_longer_waits_for():
    with ScriptedBroker() as broker, TokenIssuer(life=6) as issuer:
        check = TokenCheck(broker, session_seconds=6)
        producer = Producer(broker.address, sasl=bearer(issuer))
        yield producer.connect()
        issuer.reply = HANG
        before = len(check.logins)
        yield until(lambda: len(check.logins) > before)
        yield producer.produce("t", 1)
        assert len(issuer.streams) == 1
        yield producer.close()
        yield until(lambda: not issuer.streams, 1)
