"""Authentication on a connection: both ways to tell tokens, what refusals say, and renewal before a session ends."""
import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel import connection
from kiel.connection import attempts
from kiel.exc import AuthenticationError, BrokerConnectionError
from kiel.protocol import releases
from kiel.protocol.fetch import FetchRequest
from kiel.protocol.metadata import MetadataRequest
from kiel.protocol.sasl_authenticate import SaslAuthenticateResponse
from kiel.protocol.sasl_handshake import SaslHandshakeResponse
from kiel.sasl import Mechanism, Plain
from kiel.sasl.mechanism import LastToken
from tests.support import scripted
from tests.support.accounts import Accounts
from tests.support.loop import on_loop
from tests.support.scripted import HangUp, Late, ScriptedBroker, Skip
from tests.support.secrets import PASSWORD, WRONG_PASSWORD
from tests.support.waiting import failure, until

# Tokens alone, in requests, and with sessions that end
BY_VERSION = pytest.mark.parametrize(
    "versions", [scripted.KAFKA_0_10, scripted.KAFKA_2_0, scripted.KAFKA_4_4], ids=["0.10", "2.0", "4.4"]
)


def guarded(versions=scripted.KAFKA_4_4, session=None):
    broker = ScriptedBroker(versions=versions)
    broker.accounts = Accounts({"clerk": PASSWORD}, session)
    return broker


def connect(broker, sasl=None, request_timeout=5.0):
    sasl = sasl or Plain("clerk", PASSWORD)
    settings = connection.Settings(request_timeout=request_timeout, connect_timeout=5.0, sasl=sasl)
    return attempts.connect(broker.host, broker.port, settings, set())


def ask():
    return MetadataRequest(topics=[])


@BY_VERSION
@on_loop()
def test_a_password(versions):
    with guarded(versions) as broker:
        opened = yield connect(broker)
        yield [opened.send(ask()) for _ in range(3)]
        assert len(broker.connections) == 1 and [accepted for _, _, accepted in broker.accounts.logins] == [True]
        opened.close()


@on_loop()
def test_credentials_that_can_be_said_in_another_way():
    with guarded() as broker:
        typed = Plain("clerk", "open sesame")
        typed.otherwise = Plain("clerk", PASSWORD)
        opened = yield connect(broker, typed)
        assert [accepted for _, _, accepted in broker.accounts.logins] == [False, True]
        opened.close()


class Curt(Plain):
    """PLAIN, if brokers had nothing to say to it."""

    def exchange(self, host):
        for token in super(Curt, self).exchange(host):
            yield LastToken(token)


@on_loop()
def test_a_last_token_that_old_brokers_leave_unanswered():
    with guarded(scripted.KAFKA_0_10) as broker:
        broker.on("token", lambda call: broker.usual(call) and Skip())
        opened = yield connect(broker, Curt("clerk", PASSWORD))
        yield opened.send(ask())
        opened.close()


@BY_VERSION
@on_loop()
def test_a_wrong_password(versions):
    with guarded(versions) as broker:
        error = yield failure(connect(broker, Plain("clerk", WRONG_PASSWORD)))
        assert isinstance(error, AuthenticationError) and error.stage == "sasl" and error.permanent
        assert "credentials" in str(error) and WRONG_PASSWORD not in str(error) + repr(error)
        assert ("Invalid username or password" in str(error)) == (versions != scripted.KAFKA_0_10)
        assert len(broker.connections) == (2 if versions == scripted.KAFKA_0_10 else 1)
        yield until(lambda: broker.open_connections == 0)


@on_loop()
def test_an_old_broker_that_goes_down_is_not_taken_for_one_that_refuses():
    with guarded(scripted.KAFKA_0_10) as broker:
        broker.on("token", [HangUp()])
        opened = yield connect(broker)
        opened.close()
        broker.on("token", lambda call: broker.down() or HangUp())
        error = yield failure(connect(broker))
        assert error.stage == "connect" and not error.permanent


class Other(Mechanism):
    """Says what it is given, and keeps what it hears."""

    name = "OTHER"

    def __init__(self, *tokens):
        self.tokens, self.heard = tokens, []

    def exchange(self, host):
        for token in self.tokens:
            self.heard.append((yield token))


@BY_VERSION
@on_loop()
def test_a_mechanism_that_the_broker_hasnt_got(versions):
    with guarded(versions) as broker:
        error = yield failure(connect(broker, Other(b"x")))
        assert isinstance(error, AuthenticationError) and error.permanent
        assert "OTHER" in error.reason and "only PLAIN" in error.reason and len(broker.connections) == 1


@on_loop()
def test_a_port_that_wants_no_authentication():
    with ScriptedBroker() as broker:
        error = yield failure(connect(broker))
        assert isinstance(error, AuthenticationError) and error.permanent and "remove sasl" in error.reason


@on_loop()
def test_a_mechanism_of_several_steps_whose_tokens_take_a_while():
    def later():
        future = Future()
        gen.sleep(0.05).add_done_callback(lambda _: future.set_result(b"two"))
        return future

    with ScriptedBroker() as broker:
        broker.on("sasl_handshake", SaslHandshakeResponse(mechanisms=[u"OTHER"]))
        broker.on("sasl_authenticate", lambda call: SaslAuthenticateResponse(auth_bytes=call.body.auth_bytes * 2))
        mechanism = Other(b"one", later(), b"")
        opened = yield connect(broker, mechanism)
        assert mechanism.heard == [b"oneone", b"twotwo", b""]
        opened.close()


def failing():
    future = Future()
    future.set_exception(ValueError("the issuer is away"))
    return future


@pytest.mark.parametrize("token, permanent, hint", [
    (failing, False, "ValueError: the issuer is away"), (lambda: Future(), False, "timed out"),
    (lambda: gen.maybe_future(u"text"), True, "bytes"), (lambda: PASSWORD, True, "bytes"),
])  # fmt: skip
@on_loop()
def test_a_mechanism_without_a_token(token, permanent, hint):
    with ScriptedBroker() as broker:
        broker.on("sasl_handshake", SaslHandshakeResponse(mechanisms=[u"OTHER"]))
        settings = connection.Settings(request_timeout=5.0, connect_timeout=0.5, sasl=Other(token()))
        error = yield failure(attempts.connect(broker.host, broker.port, settings, set()))
        assert error.stage == "sasl" and hint in error.reason and error.permanent == permanent
        yield until(lambda: broker.open_connections == 0)


@on_loop()
def test_a_mechanism_that_does_nothing():
    with ScriptedBroker() as broker:
        broker.on("sasl_handshake", SaslHandshakeResponse(mechanisms=[u"OTHER"]))
        unfinished = Mechanism()
        unfinished.name = "OTHER"
        error = yield failure(connect(broker, unfinished))
        assert error.stage == "sasl" and "exchange" in error.reason
        yield until(lambda: broker.open_connections == 0)


@on_loop()
def test_a_broker_with_sasl_that_takes_its_time():
    with guarded() as broker:
        broker.on("api_versions", [Late(0.8)])
        opened = yield connect(broker)
        assert len(broker.connections) == 1
        opened.close()


class Kerberos(Plain):
    """The one mechanism of Kafka 0.9."""

    name = "GSSAPI"


@on_loop()
def test_tokens_before_any_request():
    with guarded(scripted.KAFKA_0_10) as broker:
        broker.accounts = Accounts({"clerk": PASSWORD}, tokens_first=True)
        broker.versions["metadata"] = (0, 0)
        opened = yield connect(broker, Kerberos("clerk", PASSWORD))
        assert opened.versions == releases.KAFKA_0_9
        yield opened.send(ask())
        opened.close()
        error = yield failure(connect(broker))
        assert error.stage == "handshake" and "Kafka 0.10" in error.reason


# -- authentication again


@on_loop()
def test_a_session_is_renewed_before_it_ends_and_no_request_is_lost():
    with guarded(session=2.2) as broker:
        opened = yield connect(broker)
        answers = []
        while len(broker.accounts.logins) < 3:
            answers.append(opened.send(ask()))
            yield gen.sleep(0.002)
        yield answers + [opened.renewal]
        assert len(broker.connections) == 1 and broker.accounts.expired == 0
        assert len(broker.seen("metadata")) == len(answers)
        opened.close()


@on_loop()
def test_a_fetch_that_waits_at_the_broker_doesnt_make_the_renewal_late():
    """What is sent behind it is read only after it: had the session ended by then, the broker would hang up."""
    with guarded(session=2.2) as broker:
        broker.on("fetch", Late(2.0, FetchRequest.response()))
        opened = yield connect(broker)
        yield gen.sleep(1.05)
        waiting = opened.send(FetchRequest(replica_id=-1, max_wait_ms=2000))
        behind = [opened.send(ask()) for _ in range(3)]
        yield [waiting] + behind
        assert len(broker.connections) == 1 and broker.accounts.expired == 0 and len(broker.accounts.logins) == 2
        opened.close()


@on_loop()
def test_sessions_shorter_than_a_broker_takes_clients_again():
    with guarded(session=0.8) as broker:
        opened = yield connect(broker)
        while len(broker.accounts.logins) < 3:
            yield [opened.send(ask()), gen.sleep(0.005)]
        assert len(broker.connections) == 1 and broker.accounts.expired == 0
        opened.close()


@on_loop()
def test_a_refused_renewal_ends_the_connection_with_its_cause():
    with guarded(session=2.2) as broker:
        opened = yield connect(broker)
        broker.accounts.passwords["clerk"] = WRONG_PASSWORD
        broker.on("sasl_handshake", [Late(0.1)])
        yield until(lambda: opened.state == "renewing", seconds=3)
        error = yield failure(opened.send(ask()))
        assert isinstance(error, AuthenticationError) and error is opened.cause
        assert broker.seen("metadata") == []
        again = yield failure(connect(broker))
        assert isinstance(again, AuthenticationError) and again is not error


@on_loop()
def test_a_broker_that_never_answers_a_renewal():
    with guarded(session=2.2) as broker:
        opened = yield connect(broker, request_timeout=0.3)
        broker.on("sasl_handshake", scripted.Never())
        yield until(lambda: opened.state == "renewing", seconds=3)
        error = yield failure(opened.send(ask()))
        assert isinstance(error, BrokerConnectionError) and not error.permanent


@on_loop()
def test_a_closed_connection_isnt_renewed():
    with guarded(session=2.2) as broker:
        opened = yield connect(broker)
        opened.close()
        yield gen.sleep(1.5)
        assert len(broker.seen("sasl_handshake")) == 1
