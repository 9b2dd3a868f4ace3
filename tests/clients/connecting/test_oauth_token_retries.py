"""OAUTHBEARER: the client retries a rejected token with a new one, unless the error is permanent."""

import pytest
from tornado import gen

from kiel import AuthenticationError, Producer, SingleConsumer
from kiel.exc import NoBrokersError
from kiel.protocol.sasl_authenticate import SaslAuthenticateResponse
from kiel.protocol.sasl_handshake import SaslHandshakeResponse
from kiel.runtime import clock
from kiel.sasl import OAuthBearer
from tests.support.clients import SHORT_TIMEOUTS
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.waiting import failure, until

SASL_AUTHENTICATION_FAILED = 58


class Authenticator:
    """Makes a broker require OAUTHBEARER and reject the next `refusals` tokens."""

    def __init__(self, broker):
        self.refusals = 0
        self.status = "invalid_token"
        broker.topics = {"t": {0: 1}}
        broker.on("sasl_handshake", lambda call: SaslHandshakeResponse(mechanisms=["OAUTHBEARER"]))
        broker.on("sasl_authenticate", self.respond)

    def respond(self, call):
        if not self.refusals:
            return SaslAuthenticateResponse()
        self.refusals -= 1
        return SaslAuthenticateResponse(
            error_code=SASL_AUTHENTICATION_FAILED, error_message='{"status":"%s"}' % self.status
        )


def provider(issued):
    """Return a token provider that returns "token1", "token2" and so on, and appends each to `issued`."""

    def token():
        issued.append("token%d" % (len(issued) + 1))
        return issued[-1]

    return token


@on_loop()
def test_producer_retries_rejected_token_and_delivers_records(logbook):
    with ScriptedBroker() as broker:
        authenticator = Authenticator(broker)
        issued = []
        producer = Producer(broker.address, sasl=OAuthBearer(provider(issued)))
        yield producer.connect()
        yield producer.produce("t", 0)
        authenticator.refusals = 3
        before = len(issued)
        broker.disconnect()
        yield [producer.produce("t", number) for number in range(20)]
        assert authenticator.refusals == 0 and len(issued) == len(set(issued)) >= before + 4
        assert broker.cluster.log("t").end == 21
        yield producer.close()
        logbook.allow("rejected the credentials")


@on_loop()
def test_consumer_retries_rejected_token_and_resumes(logbook):
    with ScriptedBroker() as broker:
        authenticator = Authenticator(broker)
        broker.cluster.put_messages("t", 0, [b"1"])
        consumer = SingleConsumer(broker.address, sasl=OAuthBearer(lambda: "token"), **SHORT_TIMEOUTS)
        yield consumer.connect()
        assert (yield consumer.consume("t", start=consumer.BEGINNING)) == [1]
        authenticator.refusals = 2
        broker.disconnect()
        broker.cluster.put_messages("t", 0, [b"2"])
        found = []
        end = clock.now() + 10
        while not found and clock.now() < end:
            found = yield consumer.consume("t")
        assert found == [2]
        yield consumer.close()
        logbook.allow("rejected the credentials")


@on_loop()
def test_insufficient_scope_fails_records_immediately(logbook):
    with ScriptedBroker() as broker:
        authenticator = Authenticator(broker)
        producer = Producer(broker.address, sasl=OAuthBearer(lambda: "token"))
        yield producer.connect()
        yield producer.produce("t", 0)
        authenticator.refusals = 1000
        authenticator.status = "insufficient_scope"
        broker.disconnect()
        yield until(lambda: producer.cluster.connected(1) is None)
        began = clock.now()
        error = yield failure(producer.produce("t", 1))
        assert isinstance(error.cause, AuthenticationError) and error.cause.permanent and clock.now() - began < 10
        yield producer.close()
        logbook.expect("insufficient_scope")


@on_loop()
def test_delivery_timeout_error_names_token_rejection(logbook):
    with ScriptedBroker() as broker:
        authenticator = Authenticator(broker)
        producer = Producer(broker.address, sasl=OAuthBearer(lambda: "token"), delivery_timeout_ms=1000)
        yield producer.connect()
        yield producer.produce("t", 0)
        authenticator.refusals = 1000
        broker.disconnect()
        yield until(lambda: producer.cluster.connected(1) is None)
        error = yield failure(producer.produce("t", 1))
        assert "invalid_token" in str(error)
        assert isinstance((yield failure(producer.cluster.refresh())), NoBrokersError)
        yield producer.close()
        logbook.allow("invalid_token")


@pytest.mark.parametrize("attempts", [1, 2])
@on_loop()
def test_rejected_first_token_fails_connect_immediately(logbook, attempts):
    """No token of this provider has been accepted yet, so the rejection counts as permanent."""
    with ScriptedBroker() as broker:
        authenticator = Authenticator(broker)
        authenticator.refusals = 1000
        producer = Producer(broker.address, sasl=OAuthBearer(lambda: "token"))
        for _ in range(attempts):
            error = yield failure(producer.connect())
            assert isinstance(error, AuthenticationError) and error.permanent
            yield gen.sleep(0.1)
        yield producer.close()
        logbook.expect("invalid_token")
