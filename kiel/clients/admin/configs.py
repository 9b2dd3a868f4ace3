"""Admin operations for topic, broker and group configs."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from kiel import settings
from kiel.clients.admin.argument_validation import check_mapping, config_text, texts
from kiel.clients.admin.per_resource_results import checked, error_of, successes
from kiel.clients.admin.request_router import RequestRouter, Router, Routes
from kiel.exc import BrokerError, ConfigurationError
from kiel.protocol.describe_configs import DescribeConfigsResourceResult, DescribeConfigsResponse, all_configs_request
from kiel.protocol.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)

# Kafka's config resource type codes.
KINDS = {"topic": 2, "broker": 4, "broker-logger": 8, "client-metrics": 16, "group": 32}

# Config sources, by Kafka's code.
SOURCES = {
    1: "topic",
    2: "broker",
    3: "all brokers",
    4: "server.properties",
    5: "default",
    6: "broker-logger",
    7: "client-metrics",
    8: "group",
}
# The sources that count as overrides.
OWN = ("topic", "broker", "all brokers", "broker-logger", "client-metrics", "group")

# Kafka's config operation codes.
OPERATIONS = {"set": 0, "append": 2, "subtract": 3}
DELETE = 1


class Config(NamedTuple):
    """A config's ``value`` (None if sensitive) and ``source``.

    The source is "topic", "broker" or "group" for an override on that resource; otherwise "all brokers",
    "server.properties" or "default".
    """

    value: str | None
    source: str
    is_secret: bool
    is_read_only: bool


class ConfigAdmin(RequestRouter):
    """Describes and alters configs. `kind` is "topic", "broker", "group", "broker-logger" or "client-metrics"."""

    async def describe_configs(
        self, kind: str, names: str | int | Iterable[str | int], keys: Iterable[str] | None = None
    ) -> dict[str, dict[str, Config]]:
        """Return {resource name: {config name: :class:`Config`}}.

        :param kind: "topic", "broker", "group", "broker-logger" or "client-metrics"
        :param names: one resource name or several. For brokers, pass ids, or "" for the cluster-wide defaults
        :param keys: one config name or several; all by default
        """
        resource_type = _kind(kind)
        wanted = None if keys is None else texts("keys", keys)
        resources = _names(names)
        results = await self._request_each(
            resources, self._router_for(kind, resources), lambda these: all_configs_request(resource_type, these)
        )
        if wanted:
            for name, configs in successes(results).items():
                results[name] = {key: config for key, config in configs.items() if key in wanted}
        return checked(results)

    def handle_describe_configs_response(self, response: DescribeConfigsResponse) -> dict[str, Any]:
        """Return {name: {setting: Config} or BrokerError}."""
        return {
            each.resource_name: error_of(each, each.resource_name)
            or {
                config.name: _config(config, each.resource_type)
                for config in sorted(each.configs, key=lambda one: one.name)
            }
            for each in response.results
        }

    async def alter_configs(
        self,
        kind: str,
        changes: Mapping[str | int, Mapping[str, Any]],
        validate_only: bool = False,
        operation: str = "set",
    ) -> None:
        """Apply {resource name: {config name: value}}, leaving other configs unchanged. Requires Kafka 2.3.

        None resets a config to its default. `validate_only` checks the request without applying it.

        :param operation: "set", or "append" or "subtract" to add or remove items of a list, such as cleanup.policy
        """
        resource_type = _kind(kind)
        code = OPERATIONS[settings.one_of("operation", operation, list(OPERATIONS))]
        check_mapping("changes", changes, "{resource name: {config name: value}}", Mapping)
        if operation != "set" and any(None in configs.values() for configs in changes.values()):
            raise ConfigurationError('cannot %s None; use operation="set" to reset a config' % operation)
        wanted = {str(name): configs for name, configs in changes.items()}

        def request(these: list[str]) -> IncrementalAlterConfigsRequest:
            return IncrementalAlterConfigsRequest(
                resources=[
                    AlterConfigsResource(
                        resource_type=resource_type,
                        resource_name=name,
                        configs=[
                            AlterableConfig(
                                name=key, config_operation=DELETE if value is None else code, value=config_text(value)
                            )
                            for key, value in wanted[name].items()
                        ],
                    )
                    for name in these
                ],
                validate_only=validate_only,
            )

        checked(
            await self._request_each(
                texts("changes", wanted), self._router_for(kind, wanted, True), request, not validate_only
            )
        )

    def handle_incremental_alter_configs_response(
        self, response: IncrementalAlterConfigsResponse
    ) -> dict[str, BrokerError | None]:
        """Return {name: None or BrokerError}."""
        return {each.resource_name: error_of(each, each.resource_name) for each in response.responses}

    def _router_for(self, kind: str, names: Iterable[str], is_change: bool = False) -> Router:
        """Return the routing function for `kind`. Requests for a broker's own configs must go to that broker."""
        if kind.startswith("broker") and not all(re.fullmatch("[0-9]*", name) for name in names):
            raise ConfigurationError('specify a broker by its numeric id, or "" for the cluster-wide defaults')
        others = self._at_controller if is_change else self._at_any

        async def route(names: list[str]) -> Routes:
            if not kind.startswith("broker"):
                return await others(names)
            ids = {name: int(name) for name in names if name}
            found = await self._at_brokers(list(ids.values()))
            # The name "" selects the cluster-wide defaults.
            return dict(await others(names), **{name: found[number] for name, number in ids.items()})

        return route


def _kind(kind: str) -> int:
    return KINDS[settings.one_of("kind", kind, sorted(KINDS))]


def _names(given: Any) -> list[str]:
    several = [given] if isinstance(given, (str, int)) else given
    return texts("names", [str(name) for name in several])


def _config(entry: DescribeConfigsResourceResult, resource_type: int) -> Config:
    source = SOURCES.get(entry.config_source)
    if source is None:
        # Before Kafka 1.1, brokers report only is_default.
        source = "default" if entry.is_default else {2: "topic", 4: "server.properties"}.get(resource_type, "unknown")
    return Config(entry.value, source, entry.is_sensitive, entry.read_only)
