"""GSSAPI: clients with tickets of a KDC that the tests start, where Debian's krb5-kdc and the package gssapi are."""
import pytest

from kiel import AuthenticationError, Producer, SingleConsumer
from kiel.sasl import GSSAPI
from tests.support import needs
from tests.support.certificates import Authority
from tests.support.consuming import gathered
from tests.support.kafka import JVM, free_ports
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.secured import KERBEROS, SERVICE, USER, Security, server
from tests.support.waiting import failure

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module", params=["4.4.0", pytest.param("2.8.2", marks=pytest.mark.soak), "0.10.2.2"])
def kafka(request, kdc, running_zookeeper, tmpdir_factory):
    needs.kafka(request.param)
    security = Security(request.param, Authority(str(tmpdir_factory.mktemp("certificates"))), kdc=kdc)
    with server(security, running_zookeeper.address + "/kerberos") as running:
        yield running


@pytest.fixture
def tickets(kdc, monkeypatch, request):
    """Kerberos on this process's side: it asks that KDC, and has no ticket yet."""
    monkeypatch.setenv("KRB5_CONFIG", kdc.config)
    monkeypatch.setenv("KRB5CCNAME", "MEMORY:" + request.node.name)


@pytest.mark.parametrize("listener", ["SASL_PLAINTEXT", "SASL_SSL"])
@on_loop(timeout=60)
def test_tickets_got_by_a_keytab(kafka, kdc, tickets, listener):
    options = kafka.security.options(listener, GSSAPI(principal=USER, keytab=kdc.keytab(USER)))
    producer, consumer = Producer(**options), SingleConsumer(**options)
    yield [producer.connect(), consumer.connect()]
    topic = "kerberos-" + listener
    yield [producer.produce(topic, value) for value in range(10)]
    assert sorted((yield gathered(consumer, topic, 10))) == list(range(10))
    yield [producer.close(), consumer.close()]


@on_loop(timeout=60)
def test_kafka_0_9_which_has_no_request_for_it(kdc, tickets, running_zookeeper, tmpdir):
    plain, port = free_ports(2)
    jaas = tmpdir.join("jaas.conf")
    jaas.write("KafkaServer {\n%s};\n" % (KERBEROS % (kdc.keytab(SERVICE), SERVICE)))
    config = {
        "listeners": "PLAINTEXT://127.0.0.1:%d,SASL_PLAINTEXT://localhost:%d" % (plain, port),
        "sasl.kerberos.service.name": "kafka",
    }
    jvm = JVM + ["-Djava.security.auth.login.config=%s" % jaas, "-Djava.security.krb5.conf=" + kdc.config]
    server = OldKafka("0.9.0.1", running_zookeeper.address + "/kerberos", config, jvm)
    server.port = plain
    with server:
        producer = Producer("localhost:%d" % port, sasl=GSSAPI(principal=USER, keytab=kdc.keytab(USER)))
        yield producer.connect()
        yield [producer.produce("kerberos", value) for value in range(10)]
        yield producer.close()


@on_loop(timeout=60)
def test_what_the_process_has_and_what_is_missing(kafka, kdc, tickets, monkeypatch, logbook):
    options = kafka.security.options("SASL_PLAINTEXT", GSSAPI())
    without = SingleConsumer(**options)
    error = yield failure(without.connect())
    assert isinstance(error, AuthenticationError) and "run kinit" in str(error)
    yield without.close()
    logbook.expect("run kinit")
    monkeypatch.setenv("KRB5_CLIENT_KTNAME", kdc.keytab(USER))
    consumer = SingleConsumer(**options)
    yield consumer.connect()
    yield consumer.close()
    stranger = SingleConsumer(**dict(options, sasl=GSSAPI(service="mail")))
    error = yield failure(stranger.connect())
    assert isinstance(error, AuthenticationError) and "not found in Kerberos database" in str(error)
    yield stranger.close()
    logbook.expect("not found in Kerberos database")
