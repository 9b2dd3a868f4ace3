"""Reads the number of deliveries after which the broker drops a record. No share group response reports it."""

from collections.abc import Callable
from typing import Any

from tornado import gen

from kiel.exc import KielError
from kiel.protocol import errors
from kiel.protocol.describe_configs import all_configs_request
from kiel.runtime import clock, escaping
from kiel.share.group_configs import GROUP, Configs
from kiel.share.session_handler import is_retriable_error
lazy from kiel.runtime.background_tasks import BackgroundTasks
lazy from kiel.share.consumer import ShareConsumer

log = escaping.logger(__name__)

# Kafka's default, and its minimum
DEFAULT_LIMIT = 5
MIN_LIMIT = 2
DEFAULT_WINDOW = 2000

# Kafka's code for a config resource type
BROKER = 4

GROUP_CONFIG = "share.delivery.count.limit"
BROKER_CONFIG = "group.share.delivery.count.limit"
WINDOW_CONFIG = "share.partition.max.record.locks"


def _integer(configs: Configs, *names: str) -> int | None:
    """Return the value of the first of these configs that the broker reports."""
    values = [configs[name].value or "" for name in names if name in configs]
    return next((int(value) for value in values if value.isdecimal()), None)


class DeliveryLimit:
    """``value`` is the group's limit, or Kafka's default. ``is_ready`` means that the first lookup has ended.

    The same lookup reads ``window``, the number of offsets that a partition delivers from its oldest unfinished one.
    """

    def __init__(self, client: ShareConsumer, tasks: BackgroundTasks, ready: Callable[[], None]) -> None:
        self._client = client
        self._tasks = tasks
        self._ready = ready
        self.value = DEFAULT_LIMIT
        self.window = DEFAULT_WINDOW
        self.is_ready = False

    def _read(self, configs: Configs) -> int | None:
        """Store the window, and return the limit, or None if the broker does not report it."""
        self.window = _integer(configs, WINDOW_CONFIG, "group." + WINDOW_CONFIG) or self.window
        limit = _integer(configs, GROUP_CONFIG, BROKER_CONFIG)
        return None if limit is None else max(MIN_LIMIT, limit)

    def is_last(self, delivery_count: int) -> bool:
        return delivery_count >= self.value

    def is_among_last(self, deliveries: int, delivery_count: int) -> bool:
        """Whether this is a redelivery, and one of the record's last `deliveries`."""
        return delivery_count > max(1, self.value - deliveries)

    @gen.coroutine
    def follow(self) -> Any:
        """Read the limit now and every `metadata_max_age_ms`, until the client closes."""
        client = self._client
        failures = 0
        deadline = clock.now() + client.api_timeout_ms / 1000.0
        while not client.closing:
            result = yield self._describe(GROUP)
            if result is None:
                # Kafka 4.2.0 has only the broker config.
                result = yield self._describe(BROKER)
            failures = failures + 1 if is_retriable_error(result) else 0
            if isinstance(result, int):
                self.value = result
            if not self.is_ready and (not failures or clock.now() >= deadline):
                self._become_ready(result)
            pause = self._tasks.backoff(failures - 1) if failures else client.metadata_max_age_ms / 1000.0
            yield self._tasks.sleep_unless_closing(pause)

    def _become_ready(self, result: int | Exception | None) -> None:
        if not isinstance(result, int):
            text = "share group %s: cannot read %s; assuming %d: %s"
            log.info(text, self._client.group_name, GROUP_CONFIG, self.value, result or "the broker does not report it")
        self.is_ready = True
        self._ready()

    @gen.coroutine
    def _describe(self, kind: int) -> Any:
        cluster = self._client.cluster
        if not cluster.brokers:
            return errors.exception(errors.named("LEADER_NOT_AVAILABLE").code, "the metadata lists no broker")
        broker_id = cluster.in_turn(GROUP_CONFIG)[0]
        cluster.was_asked(GROUP_CONFIG, broker_id)
        name = self._client.group_name if kind == GROUP else str(broker_id)
        try:
            results = yield self._client.send({broker_id: all_configs_request(kind, [name])})
        except KielError as error:
            return error
        result = results[broker_id]
        return result if isinstance(result, KielError) else self._read(result)
