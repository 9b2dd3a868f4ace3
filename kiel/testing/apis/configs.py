"""Topic, broker and group configs: DescribeConfigs, AlterConfigs, IncrementalAlterConfigs and ListConfigResources."""

import collections
from collections.abc import Callable, Mapping
from typing import Any

from kiel.protocol import alter_configs, describe_configs, incremental_alter_configs, list_config_resources
from kiel.testing.state import broker_configs, configs
from kiel.testing.state.broker_configs import CLUSTER_SOURCE, DEFAULT_SOURCE, STATIC_SOURCE, Synonym
from kiel.testing.state.errors import ApiError, attempt, codes
lazy from kiel.protocol.alter_configs import AlterConfigsRequest, AlterConfigsResponse
lazy from kiel.protocol.describe_configs import DescribeConfigsRequest, DescribeConfigsResponse
lazy from kiel.protocol.incremental_alter_configs import (
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
lazy from kiel.protocol.list_config_resources import (
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode
lazy from kiel.testing.state.errors import InjectedError

type AlterRequest = AlterConfigsRequest | IncrementalAlterConfigsRequest
type AlterResource = alter_configs.AlterConfigsResource | incremental_alter_configs.AlterConfigsResource

# Resource types
TOPIC = 2
BROKER = 4
BROKER_LOGGER = 8
CLIENT_METRICS = 16
GROUP = 32

# Operations of IncrementalAlterConfigs
SET, DELETE, APPEND, SUBTRACT = range(4)

# `synonyms` holds the config's values in order of precedence.
ConfigEntry = collections.namedtuple("ConfigEntry", ("config_type", "read_only", "synonyms"))


class ConfigResource:
    """A topic, broker or group as one broker sees it. ``overrides`` holds the configs that requests have set."""

    def __init__(self, broker: BrokerNode, name: str, overrides: Mapping[str, str]) -> None:
        self.overrides = overrides
        self._broker = broker
        self._cluster = broker.cluster
        self._name = name

    def entries(self) -> dict[str, ConfigEntry]:
        raise NotImplementedError

    def replace(self, overrides: Mapping[str, str | None], validate_only: bool) -> None:
        """Replace all overrides, or raise ApiError."""
        raise NotImplementedError

    def changeable(self) -> dict[str, ConfigEntry]:
        """Return the entries whose values APPEND and SUBTRACT start from."""
        return self.entries()


class TopicResource(ConfigResource):
    def entries(self) -> dict[str, ConfigEntry]:
        return {
            name: ConfigEntry(
                definition.config_type, False, self._cluster.topic_synonyms(self.overrides, name, self._broker.node_id)
            )
            for name, definition in configs.TOPIC.items()
        }

    def replace(self, overrides: Mapping[str, str | None], validate_only: bool) -> None:
        valid = configs.validate(overrides, configs.TOPIC, "topic")
        if not validate_only:
            self._cluster.topic_configs[self._name] = valid


class GroupResource(ConfigResource):
    def entries(self) -> dict[str, ConfigEntry]:
        return {
            name: ConfigEntry(definition.config_type, False, self._cluster.group_synonyms(self._name, name))
            for name, definition in configs.GROUP.items()
        }

    def replace(self, overrides: Mapping[str, str | None], validate_only: bool) -> None:
        valid = self._cluster.broker_configs.validate_group(overrides)
        if not validate_only:
            self._cluster.group_configs[self._name] = valid


class BrokerResource(ConfigResource):
    """The broker itself, or the cluster-wide defaults if the name is empty."""

    def __init__(self, broker: BrokerNode, name: str) -> None:
        if name not in ("", str(broker.node_id)):
            raise ApiError(codes.INVALID_REQUEST, "Broker %d cannot respond for broker %s." % (broker.node_id, name))
        self._id = broker.node_id if name else None
        super().__init__(broker, name, broker.cluster.broker_configs.dynamic.get(self._id, {}))

    def entries(self) -> dict[str, ConfigEntry]:
        if self._id is not None:
            return dict(self.changeable(), **self._identity())
        return {
            name: ConfigEntry(broker_configs.BROKER[name].config_type, False, [Synonym(name, value, CLUSTER_SOURCE)])
            for name, value in self.overrides.items()
        }

    def changeable(self) -> dict[str, ConfigEntry]:
        return {
            name: ConfigEntry(
                each.config_type, name not in broker_configs.DYNAMIC, self._cluster.broker_synonyms(name, self._id)
            )
            for name, each in broker_configs.BROKER.items()
        }

    def _identity(self) -> dict[str, ConfigEntry]:
        broker = self._broker
        values = (
            ("advertised.listeners", configs.LIST, _listener(*broker.endpoint)),
            ("broker.id", configs.INT, str(broker.node_id)),
            ("broker.rack", configs.STRING, broker.rack),
            ("listeners", configs.LIST, _listener(broker.host, broker.port)),
            ("node.id", configs.INT, str(broker.node_id)),
        )
        return {
            name: ConfigEntry(kind, True, [Synonym(name, value, DEFAULT_SOURCE if value is None else STATIC_SOURCE)])
            for name, kind, value in values
        }

    def replace(self, overrides: Mapping[str, str | None], validate_only: bool) -> None:
        valid = broker_configs.validate_dynamic(overrides)
        if not validate_only:
            self._cluster.broker_configs.dynamic[self._id] = valid


def _listener(host: str, port: int) -> str:
    return "PLAINTEXT://%s:%d" % ("[%s]" % host if ":" in host else host, port)


def _resource(broker: BrokerNode, resource_type: int, name: str) -> ConfigResource:
    cluster = broker.cluster
    if resource_type == BROKER:
        return BrokerResource(broker, name)
    if resource_type == TOPIC:
        cluster.require(name)
        return TopicResource(broker, name, cluster.topic_configs.get(name, {}))
    if resource_type == GROUP and name:
        return GroupResource(broker, name, cluster.group_configs.get(name, {}))
    raise ApiError(codes.INVALID_REQUEST, "EmbeddedCluster has configs only for brokers, topics and named groups.")


def handle_describe_configs(
    broker: BrokerNode, call: Call[DescribeConfigsRequest], error: InjectedError
) -> DescribeConfigsResponse:
    results = []
    for each in call.body.resources:
        fields = attempt(error.code_for(each.resource_name), _describe, broker, call, each)
        fields.update(resource_type=each.resource_type, resource_name=each.resource_name)
        results.append(describe_configs.DescribeConfigsResult(**fields))
    return describe_configs.DescribeConfigsResponse(results=results)


def _describe(
    broker: BrokerNode, call: Call[DescribeConfigsRequest], wanted: describe_configs.DescribeConfigsResource
) -> dict[str, Any]:
    results = []
    for name, entry in sorted(_resource(broker, wanted.resource_type, wanted.resource_name).entries().items()):
        if wanted.configuration_keys and name not in wanted.configuration_keys:
            continue
        _, value, source = entry.synonyms[0]
        synonyms = entry.synonyms if call.body.include_synonyms and value is not None else []
        results.append(
            describe_configs.DescribeConfigsResourceResult(
                name=name,
                value=value,
                read_only=entry.read_only,
                is_default=call.version == 0 and source == DEFAULT_SOURCE,
                config_source=source,
                config_type=entry.config_type,
                synonyms=[describe_configs.DescribeConfigsSynonym(**each._asdict()) for each in synonyms],
                documentation=None,
            )
        )
    return {"configs": results}


def handle_alter_configs(
    broker: BrokerNode, call: Call[AlterConfigsRequest], error: InjectedError
) -> AlterConfigsResponse:
    return alter_configs.AlterConfigsResponse(responses=_alter_each(broker, call.body, error, _replaced))


def handle_incremental_alter_configs(
    broker: BrokerNode, call: Call[IncrementalAlterConfigsRequest], error: InjectedError
) -> IncrementalAlterConfigsResponse:
    responses = _alter_each(broker, call.body, error, _updated)
    return incremental_alter_configs.IncrementalAlterConfigsResponse(responses=responses)


def _alter_each(
    broker: BrokerNode,
    request: AlterRequest,
    error: InjectedError,
    new_overrides: Callable[[ConfigResource, AlterResource], dict[str, str]],
) -> list[incremental_alter_configs.AlterConfigsResourceResponse]:
    def alter(wanted: AlterResource) -> None:
        if len({change.name for change in wanted.configs}) < len(wanted.configs):
            raise ApiError(codes.INVALID_REQUEST, "A request must name each config of a resource only once.")
        resource = _resource(broker, wanted.resource_type, wanted.resource_name)
        resource.replace(new_overrides(resource, wanted), request.validate_only)

    results = []
    for each in request.resources:
        fields = attempt(error.code_for(each.resource_name), alter, each)
        fields.update(resource_type=each.resource_type, resource_name=each.resource_name)
        results.append(incremental_alter_configs.AlterConfigsResourceResponse(**fields))
    return results


def _value(name: str, value: str | None) -> str:
    if value is None:
        raise ApiError(codes.INVALID_REQUEST, "%s needs a value." % name)
    return value


def _replaced(resource: ConfigResource, wanted: AlterResource) -> dict[str, str]:
    return {change.name: _value(change.name, change.value) for change in wanted.configs}


def _updated(resource: ConfigResource, wanted: AlterResource) -> dict[str, str]:
    overrides = dict(resource.overrides)
    for change in wanted.configs:
        name = change.name
        operation = change.config_operation
        if operation == DELETE:
            overrides.pop(name, None)
        elif operation == SET:
            overrides[name] = _value(name, change.value)
        else:
            entry = resource.changeable().get(name)
            if operation not in (APPEND, SUBTRACT):
                raise ApiError(codes.INVALID_CONFIG, "Operation %d for %s is unknown." % (operation, name))
            if entry is None or entry.config_type != configs.LIST:
                raise ApiError(codes.INVALID_CONFIG, "APPEND and SUBTRACT require a list config; %s is not one." % name)
            old = configs.items(entry.synonyms[0].value)
            given = configs.items(_value(name, change.value))
            if operation == APPEND:
                overrides[name] = ",".join(old + [item for item in given if item not in old])
            else:
                overrides[name] = ",".join(item for item in old if item not in given)
    return overrides


def handle_list_config_resources(
    broker: BrokerNode, call: Call[ListConfigResourcesRequest], error: InjectedError
) -> ListConfigResourcesResponse:
    cluster = broker.cluster
    names = {
        TOPIC: sorted(cluster.topics),
        BROKER: [str(each.node_id) for each in cluster.live_brokers()],
        GROUP: sorted(name for name, overrides in cluster.group_configs.items() if overrides),
        BROKER_LOGGER: [],
        CLIENT_METRICS: [],
    }
    types = set(call.body.resource_types or names) if call.version else {CLIENT_METRICS}
    code = error.code or (0 if types.issubset(names) else codes.UNSUPPORTED_VERSION)
    resources = [
        list_config_resources.ConfigResource(resource_name=name, resource_type=resource_type)
        for resource_type in ([] if code else sorted(types))
        for name in names[resource_type]
    ]
    return list_config_resources.ListConfigResourcesResponse(error_code=code, config_resources=resources)


APIS = (
    (describe_configs.DescribeConfigsRequest, 4, handle_describe_configs),
    (alter_configs.AlterConfigsRequest, 2, handle_alter_configs),
    (incremental_alter_configs.IncrementalAlterConfigsRequest, 1, handle_incremental_alter_configs),
    (list_config_resources.ListConfigResourcesRequest, 1, handle_list_config_resources),
)
