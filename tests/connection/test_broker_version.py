"""broker_version keeps ApiVersions from old brokers, and does no harm on others."""

import struct

import pytest
from tornado import gen

import kiel
from kiel.connection import Connection, Settings, attempts, broker_version
from kiel.protocol import releases
from kiel.protocol.heartbeat import HeartbeatRequest
from kiel.protocol.metadata import MetadataRequest
from kiel.testing import EmbeddedCluster
from tests.support.consulting import doctor
from tests.support.loop import on_loop
from tests.support.scripted import HangUp, ScriptedBroker, ScriptedConnection, Skip

pytestmark = pytest.mark.usefixtures("unlogged_version_warning")


def kafka_0_9():
    broker = ScriptedBroker()
    broker.versions.update(metadata=(0, 0), describe_groups=(0, 0))
    broker.on("api_versions", Skip())
    return broker


@gen.coroutine
def release_of(broker, version):
    connection = yield attempts.Attempts(Settings(broker_version=version)).connect(broker.host, broker.port)
    connection.close()
    raise gen.Return(releases.implied(connection.versions))


@pytest.mark.parametrize(
    "value, release",
    [("0.9", "0.9"), ("0.9.0.1", "0.9"), ("0.8.2", "0.8.2"), ("0.8.2.2", "0.8.2"), ("0.10", None), ("4.4.0", None)],
)
def test_full_versions_are_accepted(value, release):
    assert broker_version.parse("broker_version", value) == release


@pytest.mark.parametrize("value", [0.9, (0, 9), "", "9", "0.9.x", "0.9\n", "0.8", "0.8.1"])
def test_invalid_version_is_refused(value):
    with pytest.raises(kiel.ConfigurationError, match="broker_version must be"):
        kiel.Producer("127.0.0.1:1", broker_version=value)


@pytest.mark.parametrize("version", ["0.9", "0.8.2"])
@on_loop()
def test_old_broker_gets_no_api_versions_request_even_after_a_disconnect(version):
    with kafka_0_9() as broker:
        broker.on("metadata", [HangUp()])
        assert (yield release_of(broker, version)) == version
        assert not broker.seen("api_versions")


@pytest.mark.parametrize("disconnects", range(2, 8))
@on_loop()
def test_forwarder_that_closes_connections_is_not_taken_for_a_newer_broker(disconnects, monkeypatch):
    receive = ScriptedConnection.receive

    def receive_as_version_0(connection, data):
        """Kafka 0.8 and 0.9 ignore version 4 of a Metadata request, and the field that it adds."""
        if data[:4] == struct.pack(">hh", MetadataRequest.key, 4):
            data = data[:2] + b"\0\0" + data[4:-1]
        return receive(connection, data)

    monkeypatch.setattr(ScriptedConnection, "receive", receive_as_version_0)
    with kafka_0_9() as broker:
        broker.on("metadata", [HangUp()] * disconnects)
        for _ in range(disconnects // 3):
            with pytest.raises(kiel.exc.BrokerConnectionError, match="If the broker is up .* remove broker_version"):
                yield release_of(broker, "0.9")
        assert (yield release_of(broker, "0.9")) == "0.9"
        assert not broker.seen("api_versions")


@on_loop()
def test_derived_client_inherits_the_setting_and_a_subclass_keeps_its_attribute():
    class Own(kiel.SingleConsumer):
        broker_version = "its own"

    with kafka_0_9() as broker:
        consumer = Own("%s:%d" % (broker.host, broker.port), broker_version="0.9.0.1")
        for client in consumer, kiel.Producer(**consumer._client_settings()):
            yield client.connect()
            yield client.close()
        assert not broker.seen("api_versions")
        assert consumer.broker_version == "its own"


@on_loop()
def test_missing_setting_logs_one_warning(logbook):
    with kafka_0_9() as broker:
        for _ in range(2):
            assert (yield release_of(broker, None)) == "0.9"
    assert len(logbook.expect('set broker_version="0.9"')) == 1


@on_loop()
def test_upgraded_broker_negotiates(logbook):
    with ScriptedBroker() as broker:
        assert (yield release_of(broker, "0.9")) == (yield release_of(broker, None))
    assert len(logbook.expect("remove broker_version")) == 1


@on_loop()
def test_server_without_metadata_version_0_negotiates(logbook):
    with EmbeddedCluster() as cluster:
        cluster.set_api_versions("metadata", 4, 12)
        producer = kiel.Producer(cluster.brokers, broker_version="0.9")
        yield producer.connect()
        yield producer.close()
    logbook.expect("the version is not advertised")
    assert len(logbook.expect("remove broker_version")) == 1


@on_loop()
def test_error_names_a_setting_that_hides_an_api():
    with kafka_0_9() as broker:
        connection = yield attempts.connect(broker.host, broker.port, Settings(broker_version="0.8.2"), set())
        with pytest.raises(kiel.UnsupportedVersionError, match="update broker_version"):
            yield connection.send(HeartbeatRequest())
        connection.close()


@pytest.mark.parametrize("source", ["flag", "file", None])
@on_loop()
def test_doctor_uses_the_setting_or_names_it(source, tmpdir, monkeypatch):
    config = tmpdir.join("kiel.ini")
    config.write("[DEFAULT]\n" + ("broker-version = 0.9.0.1  # old\n" if source == "file" else ""))
    monkeypatch.setenv("KIEL_CONFIG", str(config))
    flags = ["--broker-version", "0.9"] if source == "flag" else []
    with kafka_0_9() as broker:
        document, text = yield doctor(["%s:%d" % (broker.host, broker.port)], *flags)
        assert document["ok"], text
        assert bool(broker.seen("api_versions")) == (source is None)
    assert ("Pass --broker-version 0.9" in text) == (source is None)


@on_loop()
def test_disconnect_just_after_the_handshake_does_not_lock_out_an_old_broker(monkeypatch):
    open_connection = Connection.open

    @gen.coroutine
    def open_and_disconnect(connection, *arguments):
        yield open_connection(connection, *arguments)
        connection.close()

    with kafka_0_9() as broker:
        broker.on("api_versions", HangUp())
        opener = attempts.Attempts(Settings(broker_version="0.8.2"))
        with monkeypatch.context() as patch:
            patch.setattr(Connection, "open", open_and_disconnect)
            yield opener.connect(broker.host, broker.port)
        connection = yield opener.connect(broker.host, broker.port)
        assert connection.versions == releases.KAFKA_0_8_2
        connection.close()
