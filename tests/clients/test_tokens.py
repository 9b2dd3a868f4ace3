"""OAUTHBEARER: a token that a broker refuses is followed by the next one, unless it is clear that none helps."""

import pytest
from tornado import gen

from kiel import AuthenticationError, Producer, SingleConsumer, clock
from kiel.exc import NoBrokersError
from kiel.protocol.sasl_authenticate import SaslAuthenticateResponse
from kiel.protocol.sasl_handshake import SaslHandshakeResponse
from kiel.sasl import OAuthBearer
from tests.support.clients import QUICK
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.waiting import failure, until

REFUSED = 58


class Guard(object):
    """Has a broker want tokens, and refuse the next so many of them."""

    def __init__(self, broker):
        self.refusals = 0
        self.status = "invalid_token"
        broker.topics = {"t": {0: 1}}
        broker.on("sasl_handshake", lambda call: SaslHandshakeResponse(mechanisms=["OAUTHBEARER"]))
        broker.on("sasl_authenticate", self.answer)

    def answer(self, call):
        if not self.refusals:
            return SaslAuthenticateResponse()
        self.refusals -= 1
        return SaslAuthenticateResponse(error_code=REFUSED, error_message='{"status":"%s"}' % self.status)


def provider(given):
    """Gives "token1", "token2" and so on, and keeps them in `given`."""

    def token():
        given.append("token%d" % (len(given) + 1))
        return given[-1]

    return token


@on_loop()
def test_records_wait_for_the_next_token(logbook):
    with ScriptedBroker() as broker:
        guard = Guard(broker)
        given = []
        producer = Producer(broker.address, sasl=OAuthBearer(provider(given)))
        yield producer.connect()
        yield producer.produce("t", 0)
        guard.refusals = 3
        before = len(given)
        broker.disconnect()
        yield [producer.produce("t", number) for number in range(20)]
        assert guard.refusals == 0 and len(given) == len(set(given)) >= before + 4
        assert broker.cluster.log("t").end == 21
        yield producer.close()
        logbook.allow("rejected the credentials")


@on_loop()
def test_a_consumer_goes_on_with_the_next_token(logbook):
    with ScriptedBroker() as broker:
        guard = Guard(broker)
        broker.cluster.put_messages("t", 0, [b"1"])
        consumer = SingleConsumer(broker.address, sasl=OAuthBearer(lambda: "token"), **QUICK)
        yield consumer.connect()
        assert (yield consumer.consume("t", start=consumer.BEGINNING)) == [1]
        guard.refusals = 2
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
def test_records_fail_at_once_where_no_token_helps(logbook):
    with ScriptedBroker() as broker:
        guard = Guard(broker)
        producer = Producer(broker.address, sasl=OAuthBearer(lambda: "token"))
        yield producer.connect()
        yield producer.produce("t", 0)
        guard.refusals = 1000
        guard.status = "insufficient_scope"
        broker.disconnect()
        yield until(lambda: producer.cluster.connected(1) is None)
        began = clock.now()
        error = yield failure(producer.produce("t", 1))
        assert isinstance(error.cause, AuthenticationError) and error.cause.permanent and clock.now() - began < 10
        yield producer.close()
        logbook.expect("insufficient_scope")


@on_loop()
def test_records_that_no_token_came_for_say_so_in_the_end(logbook):
    with ScriptedBroker() as broker:
        guard = Guard(broker)
        producer = Producer(broker.address, sasl=OAuthBearer(lambda: "token"), delivery_timeout_ms=1000)
        yield producer.connect()
        yield producer.produce("t", 0)
        guard.refusals = 1000
        broker.disconnect()
        yield until(lambda: producer.cluster.connected(1) is None)
        error = yield failure(producer.produce("t", 1))
        assert "invalid_token" in str(error)
        assert isinstance((yield failure(producer.cluster.refresh())), NoBrokersError)
        yield producer.close()
        logbook.allow("invalid_token")


@pytest.mark.parametrize("tries", [1, 2])
@on_loop()
def test_a_first_token_that_is_refused_ends_connect_at_once(logbook, tries):
    """Nothing shows that the provider's tokens are right."""
    with ScriptedBroker() as broker:
        guard = Guard(broker)
        guard.refusals = 1000
        producer = Producer(broker.address, sasl=OAuthBearer(lambda: "token"))
        for _ in range(tries):
            error = yield failure(producer.connect())
            assert isinstance(error, AuthenticationError) and error.permanent
            yield gen.sleep(0.1)
        yield producer.close()
        logbook.expect("invalid_token")
