"""What is wrong with TLS, SASL or the ACLs of a real Kafka is told at once, and for what it is."""
from contextlib import closing

import pytest
from tornado import gen

from kiel import GroupedConsumer, ManagedConsumer, Producer, SingleConsumer
from kiel.exc import AuthenticationError, AuthorizationError
from kiel.sasl import Mechanism
from tests.support.certificates import Authority
from tests.support.consuming import Noting, gathered
from tests.support.loop import on_loop
from tests.support.relay import Relay
from tests.support.secrets import WRONG_PASSWORD
from tests.support.secured import OUTSIDER, USER, WRITER, mechanism_of
from tests.support.waiting import failure

MOST_TRIES = 3


class Unheard(Mechanism):
    name = "UNHEARD"


def wrong(name):
    return {"sasl": mechanism_of(name, password=WRONG_PASSWORD)}


# {what is wrong: (listener, what differs from the right options for it, the stage, what the error says)}. As for
# ssl_options there are names of authorities that are trusted.
FAULTS = {
    "password": ("SASL_SSL", wrong("PLAIN"), "sasl", "credentials"),
    "SCRAM": ("SASL_SSL", wrong("SCRAM-SHA-512"), "sasl", "credentials"),
    "mechanism": ("SASL_PLAINTEXT", {"sasl": Unheard()}, "sasl", "does not support the mechanism UNHEARD, only "),
    "SASL against none": ("SSL", {"sasl": mechanism_of("PLAIN")}, "sasl", "does not use SASL"),
    "none against SASL": ("SASL_PLAINTEXT", {}, "read", "set sasl"),
    "no certificate": ("MUTUAL", {"ssl_options": "authority"}, "tls", "rejected the TLS handshake"),
    "CA": ("SSL", {"ssl_options": "another"}, "tls", "not signed by a trusted CA"),
    "expired": ("EXPIRED", {}, "tls", "certificate has expired"),
    "elsewhere": ("ELSEWHERE", {}, "tls", "not valid for localhost"),
    "plain against TLS": ("SSL", {"ssl_options": None}, "tls", "the listener uses TLS"),
    "TLS against plain": ("SASL_PLAINTEXT", {"ssl_options": "authority"}, "tls", "does not use TLS"),
}


@pytest.fixture(scope="module")
def another_authority(tmpdir_factory):
    return Authority(str(tmpdir_factory.mktemp("certificates")), "another")


@gen.coroutine
def told(options, port):
    """The error of connecting by these options to `port`, which has to come after few tries."""
    relay = Relay(port)
    with closing(SingleConsumer(**dict(options, brokers=["localhost:%d" % relay.port]))) as client:
        error = yield failure(client.connect())
        assert relay.count <= MOST_TRIES
    relay.stop()
    return error


@on_loop(timeout=60)
def test_each_fault_is_told_for_what_it_is(secured_kafka, another_authority, logbook):
    security = secured_kafka.security
    trusted = {"authority": security.authority.path, "another": another_authority.path}
    for name, (listener, changes, stage, text) in sorted(FAULTS.items()):
        if listener not in security.listeners:
            continue
        options = dict(security.options(listener), **changes)
        if changes.get("ssl_options"):
            options["ssl_options"] = {"ca_certs": trusted[changes["ssl_options"]]}
        error = yield told(options, security.ports[listener])
        error = getattr(error, "cause", error)
        assert (error.stage, text in str(error)) == (stage, True), "%s: %s" % (name, error)
        assert isinstance(error, AuthenticationError) == (stage == "sasl")
        logbook.expect(text)
    logbook.allow_tls_failures()


@gen.coroutine
def refused(client, call):
    """What the error is about with which `call` of the client ends: the broker's refusal."""
    yield client.connect()
    error = yield failure(call(client))
    error = getattr(error, "cause", None) or error
    assert isinstance(error, AuthorizationError), repr(error)
    yield client.close()
    return error.about


@on_loop(timeout=60)
def test_acls_that_refuse_topic_and_group(secured_kafka, zookeeper, logbook):
    security = secured_kafka.security
    clerk, writer, outsider = [
        security.options("SASL_PLAINTEXT", mechanism_of("PLAIN", name)) for name in (USER, WRITER, OUTSIDER)
    ]
    for options in (clerk, writer):
        producer = Producer(**options)
        yield producer.connect()
        yield producer.produce("theirs", 1)
        yield producer.close()

    def consume(client):
        return gathered(client, "theirs", 1, start=None)

    # Kafka 0.10 says of topics that somebody may know nothing of that they don't exist.
    if secured_kafka.version != "0.10.2.2":
        assert (yield refused(Producer(**outsider), lambda client: client.produce("theirs", 2))) == "topic theirs"
        logbook.expect("TOPIC_AUTHORIZATION_FAILED")
        assert (yield refused(SingleConsumer(**outsider), consume)) == "topic theirs"
    consumer = Noting(**writer)
    assert (yield refused(consumer, consume)) in ("theirs[0]", "theirs[1]")
    assert len(consumer.fetches) <= MOST_TRIES
    member = ManagedConsumer(group="clerks", topics=["theirs"], **writer)
    assert (yield refused(member, consume)) == "group clerks"
    member = GroupedConsumer(group="clerks", topics=["theirs"], zk_hosts=zookeeper.address, **writer)
    assert (yield refused(member, consume)) == "group clerks"
