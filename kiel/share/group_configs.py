"""Reads a share group's configs, and replaces the two broker defaults that skip records or deliver aborted ones.

The consumer waits until the reachable brokers have the new values. Without the ACLs it does not join, and
``consume()``, ``process()`` and ``wait_until_ready()`` raise ConfigurationError. The next call checks again.

A broker whose defaults are already those values needs no change. If a broker rejects DescribeConfigs for groups with
``INVALID_REQUEST``, the consumer logs a warning and joins. If it accepts the change but has not applied it after
``api_timeout_ms``, the consumer logs a warning and retries.
"""

import shlex
from collections.abc import Generator, Iterable, Mapping
from typing import Any

from tornado import gen

from kiel.exc import AuthorizationError, ConfigurationError, DeadlineError, KielError
from kiel.protocol import errors
from kiel.protocol.describe_configs import all_configs_request
from kiel.protocol.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from kiel.runtime import clock, escaping
from kiel.runtime.log_once import LogOnce
from kiel.share.session_handler import is_retriable_error
lazy from kiel.protocol.describe_configs import DescribeConfigsResourceResult, DescribeConfigsResponse
lazy from kiel.protocol.incremental_alter_configs import IncrementalAlterConfigsResponse
lazy from kiel.protocol.schema import Request
lazy from kiel.runtime.background_tasks import BackgroundTasks
lazy from kiel.share.consumer import ShareConsumer

log = escaping.logger(__name__)

type Configs = dict[str, DescribeConfigsResourceResult]
type Steps[T] = Generator[Any, Any, T]

# Kafka's codes for a config resource type, a config source and a config operation
GROUP = 32
DEFAULT_SOURCE = 5
SET = 0

SAFE_VALUES = {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}

CANNOT_READ = (
    "share group %s: cannot check %s, whose defaults skip existing records and deliver aborted ones: %s. Run `kiel "
    "acls add --principal PRINCIPAL --operation describe-configs --resource group --name %s`"
)
CANNOT_SET = (
    "share group %s: cannot replace the broker's defaults, which skip existing records or deliver aborted ones: %s. "
    "Run `kiel configs set group %s %s`, or grant AlterConfigs on the group"
)
NOT_APPLIED = (
    "share group %s: a broker has not applied the group's configs within %d ms (api_timeout_ms), so this member has "
    "not joined; retrying. Check `kiel configs describe group %s`"
)
UNSUPPORTED = (
    "share group %s: the broker does not describe group configs, so its defaults may skip existing records or deliver "
    "aborted ones: %s"
)

# Kafka's error for a resource type that it does not know
_INVALID_REQUEST = errors.named("INVALID_REQUEST").code


def read_configs(response: DescribeConfigsResponse) -> Configs | KielError:
    """Return the configs of the one resource in a DescribeConfigs response, or its error."""
    for result in response.results:
        if result.error_code:
            return errors.exception(result.error_code, result.resource_name, result.error_message)
    return {config.name: config for result in response.results for config in result.configs}


def read_alteration(response: IncrementalAlterConfigsResponse) -> KielError | None:
    """Return the error of an IncrementalAlterConfigs response, or None."""
    for result in response.responses:
        if result.error_code:
            return errors.exception(result.error_code, result.resource_name, result.error_message)
    return None


def _defaults(configs: Configs) -> set[str]:
    """Return those of the two configs that have an unsafe default. A broker that omits one has no such config."""
    unset = [each for each in configs.values() if each.name in SAFE_VALUES and each.config_source == DEFAULT_SOURCE]
    return {each.name for each in unset if each.value != SAFE_VALUES[each.name]}


class SafeDefaults:
    """``is_done`` means that the group has no unsafe default left that can be replaced.

    :param timeout_ms: the timeout of one request
    """

    def __init__(self, client: ShareConsumer, tasks: BackgroundTasks, timeout_ms: float) -> None:
        self._client = client
        self._tasks = tasks
        self._timeout_ms = timeout_ms
        self._group = client.group_name
        self._log_once = LogOnce(log)
        self.is_done = False

    @gen.coroutine
    def apply(self) -> Any:
        """Make one attempt, and return its error or None."""
        try:
            if (yield from self._describe(self._next_broker()))[0]:
                yield from self._replace_defaults()
        except KielError as error:
            return error
        self.is_done = True
        return None

    def _replace_defaults(self) -> Steps[None]:
        """Brokers apply a config one by one, and a partition's leader reads its own copy at the first fetch.

        So every reachable broker must have the new values before the member joins. Before the change, any of them may
        be the only one to know a value that an operator has just set.
        """
        client = self._client
        deadline = clock.now() + client.api_timeout_ms / 1000.0
        defaults = yield from self._describe(client.cluster.brokers)
        unset = set.intersection(*defaults)
        if unset:
            yield from self._set({name: SAFE_VALUES[name] for name in sorted(unset)})
        attempt = 0
        while any(defaults) and not client.closing:
            if clock.now() >= deadline:
                # The member retries this error without reporting it.
                text = NOT_APPLIED % (self._group, client.api_timeout_ms, shlex.quote(self._group))
                self._log_once.warning("%s", text)
                raise DeadlineError(text)
            if attempt:
                yield self._tasks.sleep_unless_closing(self._tasks.backoff(attempt - 1))
            attempt += 1
            defaults = yield from self._describe(client.cluster.brokers)

    def _describe(self, broker_ids: Iterable[int]) -> Steps[list[set[str]]]:
        """Return the `_defaults` of each broker that responds. Raise if none does."""
        results = yield from self._send({each: all_configs_request(GROUP, [self._group]) for each in broker_ids})
        found = [_defaults(each) for each in results if not isinstance(each, KielError)]
        if found:
            return found
        error = results[0]
        if getattr(error, "code", None) == _INVALID_REQUEST:
            # Nobody can set the configs either, so a refusal to join would be permanent.
            self._log_once.warning(UNSUPPORTED, self._group, error)
            return [set()]
        if isinstance(error, AuthorizationError):
            details = self._group, " and ".join(SAFE_VALUES), error, shlex.quote(self._group)
            raise ConfigurationError(CANNOT_READ % details) from error
        raise error

    def _set(self, values: dict[str, str]) -> Steps[None]:
        configs = [AlterableConfig(name=name, config_operation=SET, value=value) for name, value in values.items()]
        resource = AlterConfigsResource(resource_type=GROUP, resource_name=self._group, configs=configs)
        requests = {each: IncrementalAlterConfigsRequest(resources=[resource]) for each in self._next_broker()}
        (error,) = yield from self._send(requests)
        assignments = " ".join("%s=%s" % each for each in values.items())
        if error is None:
            log.info("share group %s: replaced the broker's defaults with %s", self._group, assignments)
        elif is_retriable_error(error):
            raise error
        else:
            raise ConfigurationError(
                CANNOT_SET % (self._group, error, shlex.quote(self._group), assignments)
            ) from error

    def _next_broker(self) -> list[int]:
        """Return one broker, unless the metadata lists none. A retry gets another one."""
        chosen = self._client.cluster.in_turn("group configs")[:1]
        for each in chosen:
            self._client.cluster.was_asked("group configs", each)
        return chosen

    def _send(self, requests: Mapping[int, Request]) -> Steps[list[Any]]:
        if not requests:
            raise errors.exception(errors.named("LEADER_NOT_AVAILABLE").code, "the metadata lists no broker")
        results = yield self._client.send(requests, self._timeout_ms)
        return list(results.values())
