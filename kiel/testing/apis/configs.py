"""DescribeConfigs and IncrementalAlterConfigs. Topic and group configs can change; a few broker configs can be read."""

from kiel.protocol import describe_configs, incremental_alter_configs
from kiel.testing.state import configs
from kiel.testing.state.cluster import DEFAULT_PARTITIONS
from kiel.testing.state.errors import ApiError, attempt, codes
from kiel.testing.state.transactions import MAX_TIMEOUT_MS

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, List  # noqa: F401

    from kiel.testing.framing import Call  # noqa: F401
    from kiel.testing.state.cluster import BrokerNode, ClusterState  # noqa: F401
    from kiel.testing.state.errors import InjectedError  # noqa: F401

# resource types
TOPIC = 2
BROKER = 4
GROUP = 32
TOPIC_SOURCE = 1
DEFAULT_SOURCE = 5
GROUP_SOURCE = 8
SET, DELETE, APPEND, SUBTRACT = range(4)


def topic_configs(cluster, overrides):
    # type: (ClusterState, Dict[str, str]) -> List[Dict[str, Any]]
    return _entries(cluster.default_configs, overrides, TOPIC_SOURCE)


def _entries(defaults, overrides, source):
    # type: (Dict[str, str], Dict[str, str], int) -> List[Dict[str, Any]]
    return [
        dict(name=name, value=value, config_source=source if name in overrides else DEFAULT_SOURCE)
        for name, value in sorted(dict(defaults, **overrides).items())
    ]


def _broker_configs(cluster):
    # type: (ClusterState) -> List[Dict[str, Any]]
    values = (
        ("auto.create.topics.enable", "true" if cluster.auto_create else "false"),
        ("default.replication.factor", len(cluster.place_replicas(1)[0])),
        ("group.initial.rebalance.delay.ms", cluster.rebalance_delay_ms),
        ("message.max.bytes", cluster.default_configs["max.message.bytes"]),
        ("num.partitions", DEFAULT_PARTITIONS),
        ("transaction.max.timeout.ms", MAX_TIMEOUT_MS),
    )
    return [dict(name=name, value=str(value), config_source=DEFAULT_SOURCE, read_only=True) for name, value in values]


def _overrides(cluster, resource):
    # type: (ClusterState, Any) -> Dict[str, str]
    if resource.resource_type == GROUP:
        return dict(cluster.group_configs.get(resource.resource_name, {}))
    if resource.resource_type != TOPIC:
        raise ApiError(codes.INVALID_REQUEST, "EmbeddedCluster supports this request only for topic and group configs.")
    cluster.require(resource.resource_name)
    return dict(cluster.topic_configs.get(resource.resource_name, {}))


def _for_each_resource(broker, call, error, operation, result_class):
    # type: (BrokerNode, Call, InjectedError, Any, Any) -> List[Any]
    results = []
    for each in call.body.resources:
        fields = attempt(error.code_for(each.resource_name), operation, broker.cluster, call, each)
        results.append(result_class(resource_type=each.resource_type, resource_name=each.resource_name, **fields))
    return results


def handle_describe_configs(broker, call, error):
    # type: (BrokerNode, Call, InjectedError) -> Any
    results = _for_each_resource(broker, call, error, _describe, describe_configs.DescribeConfigsResult)
    return describe_configs.DescribeConfigsResponse(results=results)


def _describe(cluster, call, resource):
    # type: (ClusterState, Call, Any) -> Dict[str, Any]
    if resource.resource_type == BROKER:
        entries = _broker_configs(cluster) if resource.resource_name else []
    elif resource.resource_type == GROUP:
        entries = _entries(configs.GROUP_DEFAULTS, _overrides(cluster, resource), GROUP_SOURCE)
    else:
        entries = topic_configs(cluster, _overrides(cluster, resource))
    results = [
        describe_configs.DescribeConfigsResourceResult(
            is_default=call.version == 0 and entry["config_source"] == DEFAULT_SOURCE, **entry
        )
        for entry in entries
        if not resource.configuration_keys or entry["name"] in resource.configuration_keys
    ]
    return {"configs": results}


def handle_incremental_alter_configs(broker, call, error):
    # type: (BrokerNode, Call, InjectedError) -> Any
    results = _for_each_resource(broker, call, error, _alter, incremental_alter_configs.AlterConfigsResourceResponse)
    return incremental_alter_configs.IncrementalAlterConfigsResponse(responses=results)


def _alter(cluster, call, resource):
    # type: (ClusterState, Call, Any) -> None
    overrides = _overrides(cluster, resource)
    for change in resource.configs:
        name = change.name
        operation = change.config_operation
        if operation == SET:
            overrides[name] = change.value
        elif operation == DELETE:
            overrides.pop(name, None)
        elif operation in (APPEND, SUBTRACT) and name in configs.LISTS:
            old = configs.items(cluster.config(resource.resource_name, name))
            given = configs.items(change.value or "")
            if operation == APPEND:
                overrides[name] = ",".join(old + [item for item in given if item not in old])
            else:
                overrides[name] = ",".join(item for item in old if item not in given)
        else:
            raise ApiError(codes.INVALID_CONFIG, "Operation %d does not apply to %s." % (operation, name))
    is_group = resource.resource_type == GROUP
    overrides = configs.validate(overrides, "group" if is_group else "topic")
    if not call.body.validate_only:
        (cluster.group_configs if is_group else cluster.topic_configs)[resource.resource_name] = overrides


APIS = (
    (describe_configs.DescribeConfigsRequest, 4, handle_describe_configs),
    (incremental_alter_configs.IncrementalAlterConfigsRequest, 1, handle_incremental_alter_configs),
)
