"""Clients of brokers that want to know who they are: what is refused, and what happens when that changes."""
import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel import AuthenticationError, ManagedConsumer, ProduceError, Producer, SingleConsumer
from kiel.exc import KielError
from kiel.runtime import clock, futures
from kiel.sasl import Plain
from tests.support.accounts import Accounts
from tests.support.certificates import Authority, server_context
from tests.support.clients import SHORT_TIMEOUTS
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker, ScriptedCluster
from tests.support.secrets import PASSWORD, WRONG_PASSWORD
from tests.support.waiting import failure, until

SETTINGS = {name: value for name, value in SHORT_TIMEOUTS.items() if name != "max_wait_time"}
KINDS = {
    "producer": lambda brokers, **options: Producer(brokers, **options),
    "single": lambda brokers, **options: SingleConsumer(brokers, max_wait_time=200, **options),
    "managed": lambda brokers, **options: ManagedConsumer(
        brokers, "g", ["t"], max_wait_time=200, auto_offset_reset="earliest", **options
    ),
}
EACH = pytest.mark.parametrize("kind", sorted(KINDS))


def guarded(session=None):
    broker = ScriptedBroker()
    broker.topics = {"t": {0: 1}}
    broker.accounts = Accounts({"clerk": PASSWORD}, session)
    return broker


def client_of(broker, kind, password=PASSWORD, **options):
    return KINDS[kind](sasl=Plain("clerk", password), **dict(dict(SETTINGS, brokers=broker.address), **options))


@gen.coroutine
def used(client, value=None):
    """Produce `value`, or consume until something comes; errors are raised."""
    if isinstance(client, Producer):
        yield client.produce("t", value)
        return
    begin = {"start": client.BEGINNING} if isinstance(client, SingleConsumer) else {}
    while True:
        found = yield client.consume("t", **begin)
        if found:
            raise gen.Return(found)


@EACH
@on_loop()
def test_a_client_with_tls_and_sasl(kind, tmpdir):
    """The name that is advertised is the one that the certificate has to be for."""
    authority = Authority(str(tmpdir))
    broker = guarded()
    broker.ssl_context = server_context(authority.issue("server", hosts=["localhost"]))
    with broker:
        broker.advertised = "localhost", broker.port
        options = {"ssl_options": {"ca_certs": authority.path}, "brokers": "localhost:%d" % broker.port}
        client, writer = client_of(broker, kind, **options), client_of(broker, "producer", **options)
        yield [client.connect(), writer.connect()]
        large = "x" * 300000
        yield writer.produce("t", large)
        found = yield used(client, large)
        assert found in (None, [large])
        yield [client.close(), writer.close()]


@EACH
@on_loop()
def test_a_wrong_password_ends_connect_at_once(kind, logbook):
    with guarded() as broker:
        client = client_of(broker, kind, WRONG_PASSWORD)
        began = clock.now()
        error = yield failure(client.connect())
        assert isinstance(error, AuthenticationError) and error.permanent and "Invalid username" in str(error)
        assert clock.now() - began < 1 and len(broker.accounts.logins) == 1
        yield client.close()
        lines = logbook.expect("rejected the credentials")
        assert WRONG_PASSWORD not in "".join(lines + [str(error), repr(error), repr(client)])


@pytest.mark.parametrize("kind", [
    kind if kind == "managed" else pytest.param(kind, marks=pytest.mark.slow) for kind in sorted(KINDS)
])
@on_loop(60)
def test_a_password_that_isnt_right_any_more_is_told_and_seldom_tried_until_it_is_again(kind, logbook):
    with guarded() as broker:
        client, writer = client_of(broker, kind), client_of(broker, "producer")
        yield [client.connect(), writer.connect()]
        yield writer.produce("t", 0)
        yield used(client, 1)
        yield writer.close()
        del broker.accounts.logins[:]
        broker.accounts.passwords["clerk"] = WRONG_PASSWORD
        broker.disconnect()
        # A record sent on the closed connection would fail as uncertain.
        yield until(lambda: kind != "producer" or client.cluster.connected(1) is None)
        began, told = clock.now(), 0
        while clock.now() - began < 6:
            try:
                yield used(client, 2)
            except KielError as error:
                cause = getattr(error, "cause", error)
                assert isinstance(cause, AuthenticationError) and "Invalid username" in str(cause)
                assert clock.now() - began < 5 or told
                told += 1
            yield gen.sleep(0.05)
        assert told
        tries = [time for time, _, _ in broker.accounts.logins]
        assert 1 <= len(tries) <= 4 and all(later - sooner >= 1 for sooner, later in zip(tries, tries[1:]))
        broker.accounts.passwords["clerk"] = PASSWORD
        broker.cluster.put_messages("t", 0, [b"3"])
        end = clock.now() + 15
        while True:
            try:
                yield used(client, 4)
                break
            except KielError:
                assert clock.now() < end
                yield gen.sleep(0.05)
        yield client.close()
        logbook.allow("rejected the credentials")


@on_loop(60)
def test_member_rejoins_under_its_id_after_a_heartbeat_cannot_authenticate(logbook):
    with guarded() as broker:
        client = client_of(broker, "managed")
        yield client.connect()
        yield client.consume("t")
        broker.accounts.passwords["clerk"] = WRONG_PASSWORD
        broker.disconnect()
        yield until(lambda: not client.allocation["t"])
        broker.accounts.passwords["clerk"] = PASSWORD
        while not client.allocation["t"]:
            try:
                yield client.consume("t")
            except AuthenticationError:
                yield gen.sleep(0.05)
        assert list(broker.cluster.group("g").members) == ["member-1"]
        yield client.close()
        logbook.allow("rejected the credentials")


@on_loop(60)
def test_sessions_that_end_all_the_time_cost_no_record_and_no_error():
    with guarded(session=2.2) as broker:
        producer, consumer = client_of(broker, "producer"), client_of(broker, "single")
        yield [producer.connect(), consumer.connect()]
        sent, found = 0, (yield consumer.consume("t", start=SingleConsumer.BEGINNING))
        began = clock.now()
        while clock.now() - began < 5:
            yield [producer.produce("t", sent + number) for number in range(20)]
            sent += 20
            yield gen.sleep(0.03)
            found += yield consumer.consume("t")
        while len(found) < sent:
            found += yield consumer.consume("t")
        assert found == list(range(sent))
        assert broker.accounts.expired == 0 and len(broker.connections) == 2
        assert len(broker.accounts.logins) >= 6 and all(accepted for _, _, accepted in broker.accounts.logins)
        yield [producer.close(), consumer.close()]


@on_loop()
def test_an_advertised_address_that_cant_be_reached_is_told_with_the_one_that_could(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        first, second = cluster.brokers
        cluster.topics = {"t": {0: 2}}
        second.down()
        producer = Producer(first.address, **dict(SETTINGS, delivery_timeout_ms=500))
        yield producer.connect()
        error = yield failure(producer.produce("t", 1))
        assert isinstance(error, ProduceError)
        assert second.address in str(error) and first.address in str(error) and "advertised" in str(error)
        yield producer.close()
        yield until(lambda: first.open_connections == 0)
        logbook.expect(second.address)


@pytest.mark.parametrize("logins", [0, 1], ids=["connecting", "renewing"])
@on_loop()
def test_closing_doesnt_wait_for_a_token(logins):
    """Whoever issues them may be out of reach."""
    asked = []

    class Stuck(Plain):
        def exchange(self, host):
            if len(broker.accounts.logins) == logins:
                asked.append(host)
                yield Future()
            for token in super(Stuck, self).exchange(host):
                yield token

    with guarded(session=2.2) as broker:
        client = Producer(broker.address, sasl=Stuck("clerk", PASSWORD), **SETTINGS)
        connecting = futures.keep_quiet(client.connect())
        yield until(lambda: asked, seconds=5)
        began = clock.now()
        yield client.close()
        assert clock.now() < began + 1 and connecting.done()
