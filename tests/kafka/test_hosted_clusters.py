"""Hosted clusters, simulated by a real Kafka with TLS, SASL and an authorizer."""

import asyncio
import shutil
import subprocess
import sys
import uuid

import pytest

import kiel
from kiel import Acl, properties, sasl
from tests.docs import blocks
from tests.docs.application import Application
from tests.support import aws, maven, process, secured
from tests.support.admin_waits import grant, until_response
from tests.support.certificates import STORE_PASSWORD
from tests.support.secrets import PASSWORD

pytestmark = secured.ONLY_LATEST

JAVA = """\
bootstrap.servers={brokers}
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location={ca}
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \\
    username="{user}" password="{password}";
"""
LIBRDKAFKA = """\
bootstrap.servers={brokers}
security.protocol=sasl_ssl
ssl.ca.location={ca}
sasl.mechanisms=PLAIN
sasl.username={user}
sasl.password={password}
"""


def write_properties(directory, template, security, user):
    path = directory / "client.properties"
    (brokers,) = security.brokers("SASL_SSL")
    path.write_text(template.format(brokers=brokers, ca=security.authority.path, user=user, password=PASSWORD))
    return path


def run(coroutine):
    return asyncio.run(asyncio.wait_for(coroutine, 100))


async def read(consumer, topic, count):
    values = []
    while len(values) < count:
        values += await consumer.consume(topic, start=consumer.BEGINNING)
    return values


@pytest.mark.parametrize("template", [JAVA, LIBRDKAFKA], ids=["java", "librdkafka"])
def test_clients_work_with_properties_file_and_only_topic_and_group_acls(secured_kafka, tmp_path, logbook, template):
    name = "tenant-" + uuid.uuid4().hex
    principal = "User:" + secured.TENANT
    dead_letters = "dlq.%s.%s" % (name, name)
    template += "group.id=%s\nauto.offset.reset=earliest\nacks=all\n" % name
    path = write_properties(tmp_path, template, secured_kafka.security, secured.TENANT)
    secured_kafka.create_topic(name)
    acls = [Acl(principal, "read", "group", name), Acl(principal, "create", "topic", dead_letters)]
    acls += [Acl(principal, each, "topic", topic) for each in ("read", "write") for topic in (name, dead_letters)]
    handled = []

    async def handle(record):
        if record.value == 1:
            raise kiel.Reject("invalid order")
        handled.append(record.value)

    async def scenario():
        await grant(secured_kafka, acls)
        async with kiel.Producer(**properties.load(path, kiel.Producer)) as producer:
            await producer.produce_many(name, range(3))
        async with kiel.Admin(**properties.load(path)) as admin:
            cluster = await admin.describe_cluster()
            assert cluster.id and list(cluster.brokers) == [1] and cluster.controller is None
            with pytest.raises(kiel.AuthorizationError):
                await admin.list_acls()
            async with kiel.ManagedConsumer(topics=[name], **properties.load(path, kiel.ManagedConsumer)) as member:
                processing = asyncio.ensure_future(member.process(handle))
                await until_response(
                    lambda: admin.committed(name), lambda now: processing.done() or now == {name: {0: 3}}
                )
            await processing
            assert sorted(handled) == [0, 2] and await admin.lag(name) == {name: {0: (3, 3, 0)}}
            assert (await admin.set_offsets(name, {name: {0: 0}}))[name][0].offset == 3
        async with kiel.SingleConsumer(**properties.load(path)) as consumer:
            assert await read(consumer, name, 3) == [0, 1, 2]
            assert await read(consumer, dead_letters, 1) == [1]
        return cluster.id

    cluster_id = run(scenario())
    logbook.expect("invalid order")
    command = [sys.executable, "-m", "kiel", "cluster", "describe", "--command-config", str(path)]
    assert cluster_id in subprocess.check_output(command, text=True)


def test_listing_scram_users_without_permission_is_denied(secured_kafka):
    async def scenario():
        options = secured_kafka.security.options("SASL_SSL", sasl.Plain(secured.OUTSIDER, PASSWORD))
        async with kiel.Admin(**options) as admin:
            with pytest.raises(kiel.AuthorizationError):
                await admin.scram_users()

    run(scenario())


def test_cluster_acls_suffice_for_replica_operations(secured_kafka):
    """Java's client needs no topic ACLs for these calls."""
    topic = "hidden-" + uuid.uuid4().hex
    secured_kafka.create_topic(topic)

    async def scenario():
        await grant(secured_kafka, [Acl("User:" + secured.OPERATOR, "alter", "cluster")])
        options = secured_kafka.security.options("SASL_SSL", sasl.Plain(secured.OPERATOR, PASSWORD))
        async with kiel.Admin(**options) as admin:
            assert await admin.list_topics() == []
            assert await admin.elect_leaders() == {}
            await until_response(lambda: admin.partition_sizes(topic), {topic: {0: {1: 0}}})

    run(scenario())


def test_address_map_redirects_every_connection(secured_kafka):
    """The listener that the bootstrap address names has an expired certificate."""
    security = secured_kafka.security
    seen = []

    def redirect(address):
        seen.append(address)
        return "127.0.0.1:%d" % security.ports["SSL"]

    async def scenario():
        async with kiel.Admin(address_map=redirect, **security.options("EXPIRED")) as admin:
            await admin.list_groups()

    run(scenario())
    assert set(seen) == set(security.brokers("EXPIRED") + security.brokers("SSL"))


def test_documented_truststore_conversion_yields_usable_ca_file(secured_kafka, tmp_path):
    store = secured_kafka.security.authority.path.replace(".pem", ".trust.p12")
    keytool = maven.java()[: -len("java")] + "keytool"
    pem = process.run([keytool, "-list", "-rfc", "-keystore", store, "-storepass", STORE_PASSWORD])
    (tmp_path / "ca.pem").write_bytes(pem)
    options = {"ca_certs": tmp_path / "ca.pem"}
    run(produce_one(kiel.Producer(secured_kafka.security.brokers("SSL"), ssl_options=options)))


async def produce_one(producer):
    async with producer:
        assert (await producer.produce("hosted", 1)).offset >= 0


def run_example(marker, brokers, **names):
    (code,) = [block for block in blocks.python("docs/hosted.rst") if marker in block]
    return run(Application(brokers).run_block(code, sasl=sasl, **names))["producer"]


def test_documented_provider_examples_connect_and_produce(secured_kafka, tmp_path, monkeypatch):
    security = secured_kafka.security
    brokers = security.brokers("SASL_SSL")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", security.authority.path)
    write_properties(tmp_path, JAVA, security, secured.USER)
    shutil.copy(security.authority.path, "ca.pem")
    shutil.copy(security.authority.issue(secured.USER), "service.cert")
    shutil.copy("service.cert", "service.key")

    run_example("properties.load", brokers)
    run(produce_one(run_example("api_key", brokers, key=secured.USER, secret=PASSWORD)))
    run(produce_one(run_example("$ConnectionString", brokers, connection_string=secured.CONNECTION_STRING)))
    run(produce_one(run_example("service.cert", security.brokers("MUTUAL"))))
    assert run_example("tunnels", brokers).address_map("kafka-1.internal:9092") == "localhost:19093"
    assert run_example("proxy=", brokers)._broker_proxy.port == 1080


@pytest.mark.filterwarnings("ignore:.*utcnow:DeprecationWarning")
def test_msk_token_reaches_the_token_validator(secured_kafka, tmp_path, monkeypatch, logbook):
    """Apache Kafka parses the SASL message, but only MSK can validate the token in it."""
    aws.use_static_credentials(monkeypatch, tmp_path)
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.setenv("SSL_CERT_FILE", secured_kafka.security.authority.path)
    with pytest.raises(kiel.AuthenticationError, match="invalid_token"):
        run(produce_one(run_example("MskIam", secured_kafka.security.brokers("SASL_SSL"))))
    logbook.expect("no broker could be reached")
