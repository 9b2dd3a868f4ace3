"""DescribeConfigs, AlterConfigs and ListConfigResources."""

import pytest

from kiel.protocol import alter_configs
from kiel.protocol.list_config_resources import ListConfigResourcesRequest
from kiel.testing.apis.configs import BROKER, GROUP, TOPIC
from kiel.testing.state import configs
from tests.testing.scenarios.config_requests import await_config, describe_configs, replace_configs, update_configs
from tests.testing.scenarios.raw_requests import error_of, repeat


def test_topic_and_group_configs_have_kafkas_types(wire, topic, group):
    for resource_type, name, definitions in (TOPIC, topic, configs.TOPIC), (GROUP, group, configs.GROUP):
        found = describe_configs(wire, resource_type, name, synonyms=False)
        for config, definition in definitions.items():
            assert (found[config].config_type, found[config].synonyms) == (definition.config_type, []), config


@pytest.mark.parametrize(
    "config, default", [("share.auto.offset.reset", "latest"), ("share.isolation.level", "read_uncommitted")]
)
def test_share_group_config_has_the_default_source_until_it_is_set(wire, group, config, default):
    def described():
        found = describe_configs(wire, GROUP, group)[config]
        return found.value, found.config_source

    assert described() == (default, 5)
    assert update_configs(wire, GROUP, group, {config: default}) == "NONE"
    assert repeat(described, lambda found: found != (default, 5)) == (default, 8)


def test_broker_reports_its_listeners(cluster, wire):
    found = describe_configs(wire, BROKER, "1")
    listener = "PLAINTEXT://" + cluster.brokers[0]
    advertised = found["advertised.listeners"]
    assert (advertised.value, advertised.config_type, advertised.config_source) == (listener, configs.LIST, 4)
    assert listener in found["listeners"].value.split(",")
    assert (found["node.id"].value, found["broker.rack"].value) == ("1", None)


def test_alter_configs_resets_omitted_configs(wire, topic):
    assert replace_configs(wire, TOPIC, topic, {"retention.bytes": "5", "segment.ms": "6"}) == "NONE"
    assert replace_configs(wire, TOPIC, topic, {"segment.ms": "7"}) == "NONE"
    assert replace_configs(wire, TOPIC, topic, {"segment.ms": "8"}, validate_only=True) == "NONE"
    assert update_configs(wire, TOPIC, topic, {"flush.ms": "9"}) == "NONE"
    await_config(wire, TOPIC, topic, "flush.ms", "9")
    found = describe_configs(wire, TOPIC, topic)
    assert (found["retention.bytes"].value, found["segment.ms"].value) == ("-1", "7")


@pytest.mark.parametrize("alter", [replace_configs, update_configs])
def test_invalid_changes_are_refused(wire, topic, alter):
    for resource_type, name, values, error in [
        (TOPIC, topic, {"retention": "1"}, "INVALID_CONFIG"),
        (TOPIC, topic, {"max.message.bytes": str(2**31)}, "INVALID_CONFIG"),
        (TOPIC, topic, {"retention.ms": None}, "INVALID_REQUEST"),
        (TOPIC, topic + "-missing", {"retention.ms": "1"}, "UNKNOWN_TOPIC_OR_PARTITION"),
        (BROKER, "", {"num.partitions": "2"}, "INVALID_REQUEST"),
        (BROKER, "1", {"auto.create.topics.enable": "false"}, "INVALID_REQUEST"),
        (BROKER, "1", {"message.max.bytes": "many"}, "INVALID_REQUEST"),
        (BROKER, "2", {"message.max.bytes": "5000"}, "INVALID_REQUEST"),
        (GROUP, "", {"consumer.session.timeout.ms": "50000"}, "INVALID_REQUEST"),
    ]:
        assert alter(wire, resource_type, name, values) == error, values


def test_duplicate_configs_are_refused(wire, topic):
    config = alter_configs.AlterableConfig(name="retention.ms", value="1")
    resource = alter_configs.AlterConfigsResource(resource_type=TOPIC, resource_name=topic, configs=[config] * 2)
    response = wire.ask(alter_configs.AlterConfigsRequest(resources=[resource]), 2)
    assert error_of(response.responses[0]) == "INVALID_REQUEST"


def test_list_config_resources_filters_by_type(wire, topic, group):
    def listed(*types):
        response = wire.ask(ListConfigResourcesRequest(resource_types=list(types)), 1)
        return {(each.resource_type, each.resource_name) for each in response.config_resources}

    replace_configs(wire, GROUP, group, {"share.auto.offset.reset": "earliest"})
    await_config(wire, GROUP, group, "share.auto.offset.reset", "earliest")
    assert listed() >= {(TOPIC, topic), (GROUP, group), (BROKER, "1")}
    assert listed(BROKER) == {(BROKER, "1")}
    assert error_of(wire.ask(ListConfigResourcesRequest(resource_types=[1]), 1)) == "UNSUPPORTED_VERSION"
