"""Real Kafka 0.9 never gets ApiVersions. Its log would show the request as an uncaught exception."""

import contextlib

import pytest
from tornado import gen

import kiel
from kiel.connection import Settings, attempts, tls
from kiel.protocol import releases
from kiel.protocol.metadata import MetadataRequest, MetadataRequestTopic
from tests.support import admin, certificates, relay
from tests.support.clients import connected
from tests.support.consuming import gathered
from tests.support.kafka import JVM, free_ports
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.waiting import failure, until

pytestmark = pytest.mark.slow

OLD = "0.9.0.1"
UNCAUGHT = "Processor got uncaught exception"
LOG4J = """\
log4j.rootLogger=WARN, out
log4j.appender.out=org.apache.log4j.ConsoleAppender
log4j.appender.out.layout=org.apache.log4j.SimpleLayout
"""


@pytest.fixture
def jvm(tmpdir):
    """The options with which a broker logs its warnings and errors."""
    tmpdir.join("log4j.properties").write(LOG4J)
    return JVM + ["-Dlog4j.configuration=file:%s" % tmpdir.join("log4j.properties")]


@gen.coroutine
def release_at(opener, port):
    """Return the broker's release, or None while it is unreachable."""
    try:
        connection = yield opener.connect("127.0.0.1", port)
    except kiel.exc.BrokerConnectionError:
        return
    connection.close()
    return releases.implied(connection.versions)


class SecuredKafka(OldKafka):
    """Has a TLS listener, whose client has no ACLs."""

    def __init__(self, zookeeper, authority, jvm):
        super().__init__(OLD, zookeeper, jvm=jvm)
        (self.tls_port,) = free_ports(1)
        self.config = {
            "listeners": "PLAINTEXT://127.0.0.1:%d,SSL://127.0.0.1:%d" % (self.port, self.tls_port),
            "authorizer.class.name": "kafka.security.auth.SimpleAclAuthorizer",
            "super.users": "User:ANONYMOUS",
            "ssl.client.auth": "required",
            "ssl.keystore.location": authority.issue("server").replace(".pem", ".p12"),
            "ssl.truststore.location": authority.trust_store(),
        }
        for store in "keystore", "truststore":
            self.config["ssl.%s.type" % store] = "PKCS12"
            self.config["ssl.%s.password" % store] = certificates.STORE_PASSWORD


@on_loop(180)
def test_kafka_0_9_with_tls_without_acls_and_behind_a_forwarder(zookeeper, jvm, tmpdir, monkeypatch, logbook):
    monkeypatch.setattr(relay, "TRY_SECONDS", 0)
    authority = certificates.Authority(str(tmpdir))
    context = tls.context("ssl_options", {"ca_certs": authority.path, "certfile": authority.issue("outsider")})
    with SecuredKafka(zookeeper.address, authority, jvm) as kafka:
        secured = attempts.Attempts(Settings(ssl=context))
        assert (yield release_at(secured, kafka.tls_port)) == "0.9"
        assert "does not use TLS" in str((yield failure(secured.connect("127.0.0.1", kafka.port))))

        forwarder = relay.Relay(kafka.port)
        kafka.shut_down()
        assert (yield release_at(attempts.Attempts(Settings()), forwarder.port)) is None
        kafka.start()
        release = yield until(lambda: release_at(attempts.Attempts(Settings()), forwarder.port), 120)
        yield forwarder.close()
        assert release == "0.9"
        assert list((yield until(lambda: admin.topics_of(kafka.port), 60))) == ["first"]
        assert UNCAUGHT not in kafka.log()

        # The log does show the request.
        unprobed = attempts.connect(
            "127.0.0.1", kafka.port, Settings(connect_timeout=1), set(), excludes_old_brokers=True
        )
        yield failure(unprobed)
        yield until(lambda: UNCAUGHT in kafka.log())
    logbook.allow_tls_failures()


@contextlib.contextmanager
def two_old_brokers(zookeeper, jvm):
    config = {
        "inter.broker.protocol.version": "0.9.0",
        "log.message.format.version": "0.9.0",
        "default.replication.factor": 2,
        "group.consumer.min.heartbeat.interval.ms": 100,
    }
    with OldKafka(OLD, zookeeper, dict(config, **{"default.replication.factor": 1}), jvm) as first:
        first.config = config
        second_config = dict(config, **{"broker.id": 2, "zookeeper.connect": first.zookeeper})
        with OldKafka(OLD, zookeeper, second_config, jvm) as second:
            yield first, second


@pytest.mark.parametrize("version", ["3.9.2"])
@pytest.mark.timeout(600)
@on_loop(600)
def test_clients_follow_a_rolling_upgrade_from_kafka_0_9(version, zookeeper, jvm, broker_outage):
    with two_old_brokers(zookeeper.address, jvm) as brokers:
        yield until(lambda: is_in_sync(brokers[1].port), 60)
        addresses = [each.bootstrap[0] for each in brokers]
        producer = yield connected(kiel.Producer(addresses))
        consumer = yield connected(kiel.SingleConsumer(addresses))
        opener = attempts.Attempts(Settings())
        yield producer.produce("orders", 0)
        assert (yield gathered(consumer, "orders", 1)) == [0]
        for number, broker in enumerate(brokers, 1):
            assert (yield release_at(opener, broker.port)) == "0.9"
            assert UNCAUGHT not in broker.log()
            broker.shut_down()
            broker.version = version
            broker.start()
            release = yield until(lambda port=broker.port: release_at(opener, port), 120, describe=broker.log)
            assert version.startswith(release)
            yield until(lambda: is_in_sync(brokers[0].port), 120, describe=broker.log)
            yield producer.produce("orders", number)
            assert set((yield gathered(consumer, "orders", 1))) == {number}
        yield [producer.close(), consumer.close()]


def is_in_sync(port):
    request = MetadataRequest(topics=[MetadataRequestTopic(name="orders")])
    (topic,) = admin.call(port, request, 0).topics
    return not topic.error_code and all(len(each.isr_nodes) == 2 for each in topic.partitions)
