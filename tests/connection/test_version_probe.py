"""kiel recognizes Kafka 0.8.2 and 0.9 without ApiVersions. That request to a scripted old broker fails the test."""

import pytest
from tornado import gen

import kiel
from kiel.connection import Settings, attempts, version_probe
from kiel.exc import BrokerConnectionError, ProtocolError, RequestTimeoutError
from kiel.protocol import releases
from kiel.protocol.metadata import MetadataResponse, MetadataResponseBroker, MetadataResponseTopic
from kiel.sasl import Plain
from kiel.testing import EmbeddedCluster
from tests.support.accounts import Accounts
from tests.support.clients import connected
from tests.support.consulting import doctor
from tests.support.loop import on_loop
from tests.support.old_scripted import BEFORE_0_10, KAFKA_0_8_2
from tests.support.scripted import (
    KAFKA_0_10,
    KAFKA_2_0,
    KAFKA_4_4,
    Body,
    HangUp,
    Late,
    Never,
    ScriptedBroker,
    ScriptedCluster,
)
from tests.support.secrets import PASSWORD
from tests.support.waiting import failure, until


@gen.coroutine
def release_of(broker, opener=None):
    connection = yield (opener or attempts.Attempts(Settings())).connect(broker.host, broker.port)
    connection.close()
    raise gen.Return(releases.implied(connection.versions))


def encoded(response, version):
    return Body(b"".join(response.pieces(version)))


@pytest.mark.parametrize("disconnects", [0, 1])
@pytest.mark.parametrize(
    "versions, release", [(KAFKA_0_8_2, "0.8.2"), (BEFORE_0_10, "0.9"), (KAFKA_0_10, "0.10.0"), (KAFKA_2_0, "2.0")]
)
@on_loop()
def test_release_is_recognized_without_naming_a_topic(versions, release, disconnects):
    with ScriptedBroker(versions=versions) as broker:
        broker.on("version_probe", [HangUp()] * disconnects)
        assert (yield release_of(broker)) == release
        assert {len(call.body.topics) for call in broker.probes} == {0}
        yield until(lambda: broker.open_connections == 0)


@pytest.mark.parametrize("rack", [None, "", "a"])
@pytest.mark.parametrize("controller_id", [-1, 0, 1, 65536])
@pytest.mark.parametrize("count", [0, 1, 2])
@on_loop()
def test_no_version_1_response_passes_for_version_0(count, controller_id, rack):
    brokers = [MetadataResponseBroker(node_id=each, host="h", port=1, rack=rack) for each in range(count)]
    with ScriptedBroker(versions=KAFKA_0_10) as broker:
        broker.on("version_probe", encoded(MetadataResponse(brokers=brokers, controller_id=controller_id), 1))
        assert (yield release_of(broker)) == "0.10.0"


@on_loop()
def test_old_broker_may_list_many_topics():
    topics = [MetadataResponseTopic(name="topic-%d" % each, partitions=[]) for each in range(10000)]
    with ScriptedBroker(versions=BEFORE_0_10) as broker:
        broker.on("version_probe", [encoded(MetadataResponse(brokers=[], topics=topics), 0)])
        assert (yield release_of(broker)) == "0.9"


@pytest.mark.parametrize("answer, error", [(Never(), RequestTimeoutError), (Body(b"\0\0\0"), ProtocolError)])
@on_loop()
def test_silence_or_garbage_shows_no_release(answer, error):
    with ScriptedBroker(versions=BEFORE_0_10) as broker:
        broker.on("version_probe", answer)
        assert isinstance((yield failure(release_of(broker))), error)


@pytest.mark.parametrize("disconnects", range(1, 8))
@on_loop()
def test_broker_that_returns_behind_a_forwarder_gets_no_api_versions(disconnects):
    with ScriptedBroker(versions=BEFORE_0_10) as broker:
        broker.on("connect", [HangUp()] * disconnects)
        release = None
        while release is None:
            try:
                release = yield release_of(broker)
            except BrokerConnectionError as error:
                assert not error.permanent
        assert release == "0.9"
        yield until(lambda: broker.open_connections == 0)


@on_loop()
def test_disconnects_beside_an_open_connection_to_an_old_broker_cause_no_api_versions():
    with ScriptedBroker(versions=BEFORE_0_10) as broker:
        opener = attempts.Attempts(Settings())
        first = yield opener.connect(broker.host, broker.port)
        broker.on("version_probe", HangUp())
        assert (yield failure(release_of(broker, opener))).stage == "handshake"
        first.close()


@on_loop()
def test_server_without_metadata_version_1_negotiates():
    with ScriptedBroker(versions=dict(KAFKA_2_0, metadata=(4, 6))) as broker:
        assert (yield release_of(broker)) == "2.0"


@on_loop()
def test_close_during_the_second_probe_leaves_no_connection():
    with ScriptedBroker(versions=BEFORE_0_10) as broker:
        broker.on("version_probe", [HangUp(), Never()])
        producer = kiel.Producer(broker.address)
        connecting = failure(producer.connect())
        yield until(lambda: len(broker.probes) == 2)
        yield producer.close()
        assert isinstance((yield connecting), kiel.ClosedError)
        yield until(lambda: broker.open_connections == 0, 1)


@on_loop()
def test_upgrade_and_rollback_are_recognized():
    with ScriptedBroker() as broker:
        opener = attempts.Attempts(Settings())
        for versions, release in (BEFORE_0_10, "0.9"), (KAFKA_2_0, "2.0"), (BEFORE_0_10, "0.9"):
            broker.versions = dict(versions)
            assert (yield release_of(broker, opener)) == release


@on_loop()
def test_upgraded_broker_says_nothing_about_the_others():
    with ScriptedCluster(2, BEFORE_0_10) as kafka:
        upgraded, old = kafka.brokers
        upgraded.versions = dict(KAFKA_4_4)
        kafka.features.clear()
        opener = attempts.Attempts(Settings())
        first = yield opener.connect(upgraded.host, upgraded.port)
        assert (yield release_of(old, opener)) == "0.9"
        first.close()


@on_loop()
def test_modern_cluster_is_probed_once_per_client_until_a_connection_fails():
    with ScriptedCluster(3) as kafka:
        opener = attempts.Attempts(Settings())
        for broker in kafka.brokers:
            yield release_of(broker, opener)
        assert [len(broker.probes) for broker in kafka.brokers] == [1, 0, 0]
        broker.down()
        yield failure(release_of(broker, opener))
        broker.versions = dict(BEFORE_0_10)
        broker.up()
        assert (yield release_of(broker, opener)) == "0.9"


@on_loop()
def test_sasl_needs_no_probe():
    with ScriptedBroker() as broker:
        broker.accounts = Accounts({"clerk": PASSWORD})
        yield release_of(broker, attempts.Attempts(Settings(sasl=Plain("clerk", PASSWORD))))
        assert (broker.probes, len(broker.connections)) == ([], 1)


@on_loop()
def test_tls_client_sends_no_api_versions_to_an_old_plaintext_listener(logbook):
    with ScriptedBroker(versions=BEFORE_0_10) as broker:
        broker.on("connect", [HangUp()])
        producer = kiel.Producer(broker.address, ssl_options=True)
        assert "does not use TLS" in str((yield failure(producer.connect())))
        yield producer.close()
    logbook.allow_tls_failures()
    logbook.allow("does not use TLS")


@on_loop()
def test_fetch_probe_is_outside_the_applications_quota():
    with ScriptedBroker(versions=BEFORE_0_10) as broker:
        producer = yield connected(kiel.Producer(broker.address, client_id="billing"))
        yield producer.close()
        assert [call.client_id for call in broker.probes] == ["billing", version_probe.FETCH_CLIENT_ID]
        assert {call.client_id for call in broker.seen()} == {"billing"}


@on_loop()
def test_round_trip_covers_one_request():
    with ScriptedBroker(versions=BEFORE_0_10) as broker:
        broker.on("version_probe", Late(0.2))
        connection = yield attempts.connect(broker.host, broker.port, Settings(), set())
        assert connection.round_trip == pytest.approx(0.2, abs=0.05)
        connection.close()


@on_loop()
def test_embedded_cluster_hides_the_probe_from_tests():
    with EmbeddedCluster() as cluster:
        cluster.set_api_versions("metadata", 4, 12)
        cluster.track_requests()
        producer = yield connected(kiel.Producer(cluster.brokers))
        yield producer.close()
        assert [each.api for each in cluster.requests()][:2] == ["api_versions", "metadata"]


@on_loop()
def test_doctor_recognizes_an_old_broker():
    with ScriptedBroker(versions=BEFORE_0_10) as broker:
        document, text = yield doctor([broker.address])
    assert document["ok"] and "Kafka 0.9" in text


@pytest.mark.parametrize("name", ["broker_version_fallback", "api_version"])
def test_version_setting_of_another_client_is_refused_with_advice(name):
    with pytest.raises(kiel.ConfigurationError, match="no setting %s; remove it: kiel detects" % name):
        kiel.GroupedConsumer("127.0.0.1:1", "g", "127.0.0.1:1", **{name: "0.9"})
