"""A callback's CancelledError fails one connection attempt, with a retriable error that names the callback."""

import asyncio
import socket

import pytest
from tornado import gen, netutil

from kiel.connection import Settings, attempts
from kiel.exc import BrokerConnectionError
from kiel.protocol.sasl_handshake import SaslHandshakeResponse
from kiel.sasl import Mechanism, OAuthBearer, TokenError, TokenProvider
from tests.connection.cancelled_callbacks import each_cancelled_callback, each_cancelled_future, raise_cancelled
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.secrets import PASSWORD


@gen.coroutine
def failed_attempt(host="127.0.0.1", **settings):
    """Return the error of a connection attempt, which must be retriable and leave no connection behind."""
    alive = set()
    with ScriptedBroker() as broker:
        broker.on("sasl_handshake", SaslHandshakeResponse(mechanisms=["OAUTHBEARER", "CUSTOM"]))
        opening = attempts.connect(host, broker.port, Settings(**settings), alive)
        yield asyncio.wait([opening])
    assert not opening.cancelled()
    error = opening.exception()
    assert isinstance(error, BrokerConnectionError) and not error.permanent
    assert not alive
    return error


@pytest.fixture
def resolve_with():
    """Return a function that configures a Tornado resolver, which returns the result of a callback."""

    def configure(callback):
        class Resolver(netutil.Resolver):
            def resolve(self, host, port, family=socket.AF_UNSPEC):
                return callback()

        netutil.Resolver.configure(Resolver)

    saved = netutil.Resolver._save_configuration()
    yield configure
    netutil.Resolver._restore_configuration(saved)


@each_cancelled_callback
@on_loop()
def test_token_provider(callback):
    error = yield failed_attempt(sasl=OAuthBearer(callback))
    assert error.stage == "sasl"
    assert "token provider" in error.reason and "CancelledError" in error.reason


@each_cancelled_callback
@on_loop()
def test_custom_mechanism(callback):
    class Custom(Mechanism):
        name = "CUSTOM"

        def exchange(self, host):
            yield callback()

    error = yield failed_attempt(sasl=Custom())
    assert error.stage == "sasl"
    assert "the CUSTOM mechanism raised CancelledError" in error.reason


@on_loop()
def test_address_map():
    error = yield failed_attempt(address_map=raise_cancelled)
    assert "address_map failed: CancelledError" in error.reason


@each_cancelled_future
@on_loop()
def test_dns_lookup_of_a_broker(callback, resolve_with):
    resolve_with(callback)
    error = yield failed_attempt("kafka.test")
    assert (error.stage, error.reason) == ("resolve", "the connection attempt was cancelled")


@each_cancelled_future
@on_loop()
def test_dns_lookup_of_a_token_endpoint(callback, resolve_with):
    resolve_with(callback)
    with pytest.raises(TokenError, match="the DNS lookup was cancelled"):
        yield TokenProvider("http://issuer.test/token", "client", PASSWORD, proxy=False)()
