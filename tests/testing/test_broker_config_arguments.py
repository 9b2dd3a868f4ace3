"""The `configs` argument of EmbeddedCluster, the pytest plugin and the standalone cluster."""

import pytest

from kiel.exc import ConfigurationError
from kiel.protocol.metadata import MetadataRequest, MetadataRequestTopic
from kiel.testing import EmbeddedCluster, remote
from kiel.testing.apis.configs import BROKER, GROUP
from tests.support.embedded import ROOT
from tests.testing.scenarios.config_requests import describe_configs, update_configs
from tests.testing.scenarios.raw_requests import error_of
from tests.testing.wire import Wire, batch_of

pytest_plugins = "pytester"

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


@pytest.mark.parametrize(
    "configs, message",
    [
        (["num.partitions"], "must be a dict"),
        ({1: 2}, "does not support these broker configs: 1"),
        ({"num.partition": 2}, r"did you mean num\.partitions\?"),
        ({"KAFKA_NUM_PARTITIONS": 2}, r"did you mean num\.partitions\?"),
        ({"cleanup.policy": "compact"}, r"did you mean log\.cleanup\.policy\?"),
        ({"log.retention.ms": 1, "log.dirs": "/"}, r"configs: log\.dirs, log\.retention\.ms\. Remove them"),
        ({"num.partitions": 0}, "integer of at least 1"),
        ({"num.partitions": 1.5}, 'integer of at least 1, not "1.5"'),
        ({"group.consumer.session.timeout.ms": 200}, r"heartbeat\.interval\.ms \(200\) must be less than"),
        ({"group.share.session.timeout.ms": 1000}, r"heartbeat\.interval\.ms \(5000\) must be less than"),
        ({"num.partitions": 10001}, "at most 10000"),
        ({"num.partitions": None}, "needs a value"),
        ({"delete.topic.enable": "no"}, r"true\|false"),
        ({"default.replication.factor": 2}, "number of brokers"),
        ({"group.min.session.timeout.ms": 2000000}, r"must not exceed group\.max\.session"),
        ({"group.share.max.record.lock.duration.ms": 1000}, r"\(30000\) must not exceed"),
    ],
)
def test_invalid_config_is_refused(configs, message):
    with pytest.raises(ConfigurationError, match=message):
        EmbeddedCluster(configs=configs)


def test_list_config_accepts_a_list():
    name = "log.cleanup.policy"
    with EmbeddedCluster(configs={name: ["compact", "delete"]}) as cluster, Wire(cluster.brokers[0]) as wire:
        assert describe_configs(wire, BROKER, "1")[name].value == "compact,delete"


def test_rebalance_delay_has_one_source():
    name = "group.initial.rebalance.delay.ms"
    with pytest.raises(ConfigurationError, match="not both"):
        EmbeddedCluster(group_rebalance_delay_ms=5, configs={name: 6})
    for options in {"group_rebalance_delay_ms": 5}, {"configs": {name: 5}}:
        with EmbeddedCluster(**options) as cluster, Wire(cluster.brokers[0]) as wire:
            assert describe_configs(wire, BROKER, "1")[name].value == "5"


def test_auto_created_topic_uses_the_configured_defaults():
    configs = {"num.partitions": 2, "default.replication.factor": 2}
    with EmbeddedCluster(3, configs=configs) as cluster, Wire(cluster.brokers[0]) as wire:
        (topic,) = wire.ask(MetadataRequest(topics=[MetadataRequestTopic(name="events")]), 8).topics
        assert [len(each.replica_nodes) for each in topic.partitions] == [2, 2]


def test_helpers_create_and_delete_topics_that_clients_cannot():
    with EmbeddedCluster(configs={"auto.create.topics.enable": False, "delete.topic.enable": False}) as cluster:
        cluster.produce("events", 1)
        assert cluster.values("events") == [1]
        cluster.delete_topic("events")
        with Wire(cluster.brokers[0]) as wire:
            assert error_of(wire.metadata("events").topics[0]) == "UNKNOWN_TOPIC_OR_PARTITION"


def test_dynamic_config_of_one_broker_applies_to_the_partitions_it_leads():
    with EmbeddedCluster(2) as cluster, Wire(cluster.brokers[0]) as first, Wire(cluster.brokers[1]) as second:
        cluster.create_topic("events", 2)
        assert update_configs(second, BROKER, "2", {"message.max.bytes": "100"}) == "NONE"
        assert error_of(first.produce("events", batch_of(b"x" * 100), 0)) == "NONE"
        assert error_of(second.produce("events", batch_of(b"x" * 100), 1)) == "MESSAGE_TOO_LARGE"
        assert update_configs(second, BROKER, "2", {"log.retention.ms": "1"}) == "INVALID_REQUEST"


def test_group_configs_default_to_broker_configs():
    with EmbeddedCluster(configs={"group.share.delivery.count.limit": 3}) as cluster, Wire(cluster.brokers[0]) as wire:
        found = describe_configs(wire, GROUP, "workers")
        assert found["share.delivery.count.limit"].value == "3"
        assert found["consumer.heartbeat.interval.ms"].value == "200"


@pytest.mark.parametrize("option, message", [("num.partitions", "NAME=VALUE"), ("num.partitions=x", "an integer")])
def test_invalid_config_option_ends_the_standalone_cluster(capsys, option, message):
    with pytest.raises(SystemExit):
        remote.main(["--config", option])
    assert message in capsys.readouterr().err


@pytest.fixture
def suite(testdir, pytestconfig, monkeypatch):
    options = "" if pytestconfig.pluginmanager.hasplugin("kiel") else "-p kiel.testing.pytest_plugin"
    monkeypatch.setenv("PYTEST_ADDOPTS", options)
    monkeypatch.setenv("PYTHONPATH", ROOT)
    testdir.makeini("[pytest]\nkiel_broker_configs =\n  num.partitions = 2\n  log.cleanup.policy=compact\n")
    testdir.makepyfile(
        """
        import pytest

        def partitions(cluster):
            topic = cluster.unique_name("table")
            cluster.produce_many(topic, range(50), key=str)
            return len({record.partition for record in cluster.records(topic)})

        def test_ini(kiel_cluster):
            assert partitions(kiel_cluster) == 2

        @pytest.mark.kiel_cluster(configs={"num.partitions": 3})
        def test_marker(kiel_cluster):
            assert partitions(kiel_cluster) == 3

        @pytest.mark.kiel_cluster(configs={"delete.topic.enable": True})
        def test_compact(kiel_cluster):
            kiel_cluster.produce_many("table", [1, 1], key=str)
            kiel_cluster.compact("table")
            assert kiel_cluster.values("table") == [1]
        """
    )
    return testdir


def test_marker_configs_extend_the_ini_option(suite):
    suite.runpytest_subprocess().assert_outcomes(passed=3)


def test_method_marker_extends_the_configs_of_the_class_marker(suite):
    path = suite.makepyfile(
        test_stacked="""
        import pytest

        @pytest.mark.kiel_cluster(configs={"num.partitions": 3, "group.initial.rebalance.delay.ms": 5})
        class TestStacked:
            @pytest.mark.kiel_cluster(brokers=2, group_rebalance_delay_ms=7)
            def test_partitions(self, kiel_cluster):
                kiel_cluster.produce_many("table", range(50), key=str)
                assert len({record.partition for record in kiel_cluster.records("table")}) == 3
                assert len(kiel_cluster.brokers) == 2
        """
    )
    suite.runpytest_subprocess(path).assert_outcomes(passed=1)


def test_real_cluster_skips_compaction_and_other_configs(suite):
    with EmbeddedCluster(configs={"num.partitions": 2, "log.cleanup.policy": "compact"}) as target:
        result = suite.runpytest_subprocess("-rs", "--kiel-brokers", target.bootstrap)
    result.assert_outcomes(passed=1, skipped=2)
    result.stdout.fnmatch_lines_random(["*num.partitions is 2, not 3*", "*compact() requires the embedded cluster*"])
