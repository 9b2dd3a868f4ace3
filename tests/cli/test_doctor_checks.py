"""The doctor's checks of the group coordinator and of ZooKeeper."""

import json

import pytest

from kiel.testing import EmbeddedCluster
from tests.support import virtual_time
from tests.support.consulting import doctor
from tests.support.loop import on_loop
from tests.support.secrets import PASSWORD

UNAVAILABLE = "COORDINATOR_NOT_AVAILABLE"


def test_doctor_waits_for_a_starting_coordinator(kiel_cluster, kiel_cli):
    kiel_cluster.push_errors("find_coordinator", [UNAVAILABLE])
    status, out, _ = kiel_cli(kiel_cluster, "doctor", "--json")
    assert status == 0
    assert json.loads(out)["coordinator"] == {"ok": True, "broker": 1}


@pytest.mark.parametrize(
    "error, expected_status, text",
    [
        ("GROUP_AUTHORIZATION_FAILED", 0, "The group coordinator was not checked"),
        ("UNKNOWN_SERVER_ERROR", 1, "The group coordinator lookup failed: UNKNOWN_SERVER_ERROR"),
    ],
)
def test_non_retriable_lookup_error_is_reported(kiel_cluster, kiel_cli, error, expected_status, text):
    kiel_cluster.push_errors("find_coordinator", [error])
    status, out, _ = kiel_cli(kiel_cluster, "doctor")
    assert status == expected_status and text in out


@pytest.fixture
def virtual_timeouts():
    with virtual_time.installed():
        yield


@on_loop()
def test_missing_coordinator_fails_and_names_the_broker_config(virtual_timeouts):
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.push_errors("find_coordinator", [UNAVAILABLE] * 1000)
        document, text = yield doctor(cluster.brokers)
    assert not document["ok"]
    assert UNAVAILABLE in text and "offsets.topic.replication.factor" in text
    assert "All brokers are usable" not in text


def test_doctor_checks_every_zookeeper_server(kiel_cluster, kiel_zookeeper, kiel_cli, refusing_address):
    (running,) = kiel_zookeeper.hosts
    usable = "ZooKeeper at %s/apps is usable, with 0 readable group(s)." % running
    status, out, _ = kiel_cli(kiel_cluster, "doctor", "--zookeeper", running + "/apps")
    assert status == 0 and usable in out
    status, out, _ = kiel_cli(kiel_cluster, "doctor", "--zookeeper", "%s,%s/apps" % (running, refusing_address))
    assert status == 1 and usable in out
    assert "ZooKeeper at %s: connection refused; check --zookeeper" % refusing_address in out


@pytest.mark.parametrize(
    "lines, message",
    [
        ("zookeeper = {host}\nzookeeper-auth = {password}", "must be USER:PASSWORD"),
        ("zookeeper = {host}\n  zookeeper-auth: ann:{password}", "runs into another option"),
        ("zookeeper = {host} zookeeper-auth = ann:{password}", "runs into another option"),
        ("zookeeper = ann:{password}", "kiel.ini must be"),
    ],
)
def test_invalid_zookeeper_options_are_not_quoted(kiel_cluster, kiel_cli, ini, refusing_address, lines, message):
    ini.write("[DEFAULT]\n" + lines.format(host=refusing_address, password=PASSWORD))
    status, out, err = kiel_cli(kiel_cluster, "doctor")
    assert status == 1 and message in err
    assert PASSWORD not in out + err


@pytest.mark.parametrize(
    "replication, min_isr, stopped, fetch_version, is_ok",
    [
        (2, 2, False, 16, True),
        (2, 2, True, 16, False),
        (1, 2, False, 15, False),
        # Since Kafka 3.7, a partition's replicas are always enough.
        (1, 2, False, 16, True),
    ],
)
@on_loop()
def test_offsets_topic_needs_enough_in_sync_replicas(replication, min_isr, stopped, fetch_version, is_ok):
    with EmbeddedCluster(2, threaded=False) as cluster:
        cluster.create_topic("__consumer_offsets", 2, replication, {"min.insync.replicas": min_isr})
        cluster.set_coordinator("group", "kiel-doctor", 1)
        cluster.set_api_versions("fetch", 4, fetch_version)
        if stopped:
            cluster.broker_down(2)
        document, text = yield doctor(cluster.brokers[:1])
    assert document["ok"] == is_ok
    problem = "2 of 2 partitions of __consumer_offsets have fewer in-sync replicas than its min.insync.replicas (2)"
    assert (problem in text) != is_ok


@on_loop()
def test_broker_without_describe_configs_gets_advice_instead_of_the_replica_check():
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.set_api_versions("describe_configs", None, None)
        document, text = yield doctor(cluster.brokers)
    assert document["ok"] and "does not report min.insync.replicas" in text
