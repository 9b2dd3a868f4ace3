"""Raw requests that read and change configs. Those that change configs return the name of the error."""

from kiel.protocol import alter_configs, incremental_alter_configs
from kiel.protocol.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from kiel.testing.apis.configs import SET
from tests.testing.scenarios.raw_requests import error_of, repeat


def describe_configs(wire, resource_type, name, synonyms=True):
    resource = DescribeConfigsResource(resource_type=resource_type, resource_name=name, configuration_keys=None)
    (result,) = wire.ask(DescribeConfigsRequest(resources=[resource], include_synonyms=synonyms), 4).results
    return {each.name: each for each in result.configs}


def await_config(wire, resource_type, name, config, value):
    return repeat(lambda: describe_configs(wire, resource_type, name)[config], lambda found: found.value == value)


def replace_configs(wire, resource_type, name, values, validate_only=False):
    configs = [alter_configs.AlterableConfig(name=key, value=value) for key, value in values.items()]
    resource = alter_configs.AlterConfigsResource(resource_type=resource_type, resource_name=name, configs=configs)
    request = alter_configs.AlterConfigsRequest(resources=[resource], validate_only=validate_only)
    return error_of(wire.ask(request, 2).responses[0])


def update_configs(wire, resource_type, name, values, operation=SET):
    api = incremental_alter_configs
    configs = [api.AlterableConfig(name=key, value=value, config_operation=operation) for key, value in values.items()]
    resource = api.AlterConfigsResource(resource_type=resource_type, resource_name=name, configs=configs)
    return error_of(wire.ask(api.IncrementalAlterConfigsRequest(resources=[resource]), 1).responses[0])
