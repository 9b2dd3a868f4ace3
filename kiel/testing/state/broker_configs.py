"""The broker configs that the embedded cluster applies, and their precedence (KIP-226).

A config is listed here only if the brokers act on it. Any other is refused, so that none is silently ignored.
"""

import collections
import difflib
import re
from collections.abc import Iterable, Mapping

from kiel import settings
from kiel.exc import ConfigurationError
from kiel.testing.state import configs
from kiel.testing.state.configs import MAX_INT, boolean, int32
from kiel.testing.state.errors import ApiError, codes

DEFAULT_PARTITIONS = 4
DEFAULT_REPLICATION = 3
MAX_PARTITIONS = 10000

# Config sources in DescribeConfigs
TOPIC_SOURCE = 1
BROKER_SOURCE = 2
CLUSTER_SOURCE = 3
STATIC_SOURCE = 4
DEFAULT_SOURCE = 5
GROUP_SOURCE = 8

# One of the values that a config has. The first in the order of precedence applies.
Synonym = collections.namedtuple("Synonym", ("name", "value", "source"))

# {topic config: the broker config that sets its default}. Only these can change while a broker runs.
TOPIC_SYNONYMS = {
    "cleanup.policy": "log.cleanup.policy",
    "delete.retention.ms": "log.cleaner.delete.retention.ms",
    "max.message.bytes": "message.max.bytes",
    "message.timestamp.after.max.ms": "log.message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms": "log.message.timestamp.before.max.ms",
    "message.timestamp.type": "log.message.timestamp.type",
    "min.compaction.lag.ms": "log.cleaner.min.compaction.lag.ms",
    "min.insync.replicas": "min.insync.replicas",
}
DYNAMIC = {synonym: name for name, synonym in TOPIC_SYNONYMS.items()}

# {group config: the broker configs with its minimum and maximum}
_GROUP_LIMITS = {
    "%s.%s" % (protocol, name): ("group.%s.min.%s" % (protocol, name), "group.%s.max.%s" % (protocol, name))
    for protocol, name in (
        ("consumer", "heartbeat.interval.ms"),
        ("consumer", "session.timeout.ms"),
        ("share", "delivery.count.limit"),
        ("share", "heartbeat.interval.ms"),
        ("share", "partition.max.record.locks"),
        ("share", "record.lock.duration.ms"),
        ("share", "session.timeout.ms"),
    )
}
# {group config: the broker config that sets its default}
GROUP_SYNONYMS = {name: "group." + name for name in _GROUP_LIMITS}

BROKER = {
    "auto.create.topics.enable": boolean(True),
    "default.replication.factor": int32(DEFAULT_REPLICATION, 1),
    "delete.topic.enable": boolean(True),
    "fetch.max.bytes": int32(55 * 1024 * 1024, 1024),
    "group.consumer.max.size": int32(MAX_INT, 1),
    "group.initial.rebalance.delay.ms": int32(0, 0),
    "group.max.session.timeout.ms": int32(1800000, 1),
    "group.max.size": int32(MAX_INT, 1),
    # Kafka's default is 6,000 ms, which would slow every test of an expired session.
    "group.min.session.timeout.ms": int32(1, 1),
    "max.request.partition.size.limit": int32(2000, 1),
    "num.partitions": int32(DEFAULT_PARTITIONS, 1, MAX_PARTITIONS),
    "offset.metadata.max.bytes": int32(4096, 0),
    "socket.request.max.bytes": int32(100 * 1024 * 1024, 1),
    "transaction.max.timeout.ms": int32(900000, 1),
    "transaction.partition.verification.enable": boolean(True),
}
BROKER.update((synonym, configs.TOPIC[name]) for name, synonym in TOPIC_SYNONYMS.items())
BROKER.update((synonym, configs.GROUP[name]) for name, synonym in GROUP_SYNONYMS.items())
BROKER.update((minimum, int32(1, 1)) for minimum, _ in _GROUP_LIMITS.values())
BROKER.update((maximum, int32(MAX_INT, 1)) for _, maximum in _GROUP_LIMITS.values())

# Configs whose values must not decrease from left to right
_ORDERED = [("group.min.session.timeout.ms", "group.max.session.timeout.ms")] + [
    pair
    for name, (minimum, maximum) in sorted(_GROUP_LIMITS.items())
    for pair in ((minimum, GROUP_SYNONYMS[name]), (GROUP_SYNONYMS[name], maximum))
]


def parse_static(given: object) -> dict[str, str]:
    """Return the normalized form of a test's `configs` argument, or raise ConfigurationError."""
    if given is None:
        return {}
    if not isinstance(given, Mapping):
        raise ConfigurationError("configs must be a dict of broker configs by name, not %s" % settings.describe(given))
    try:
        static = _validate(
            {_as_text(name): None if value is None else _as_text(value) for name, value in given.items()}
        )
    except ApiError as error:
        raise ConfigurationError(error.args[0]) from None
    value = BrokerConfigs(static).integer
    for lower, higher in _ORDERED:
        if value(lower) > value(higher):
            raise ConfigurationError("%s (%d) must not exceed %s (%d)." % (lower, value(lower), higher, value(higher)))
    for protocol in "consumer", "share":
        heartbeat = "group.%s.heartbeat.interval.ms" % protocol
        session = "group.%s.session.timeout.ms" % protocol
        if value(heartbeat) >= value(session):
            text = "%s (%d) must be less than %s (%d)."
            raise ConfigurationError(text % (heartbeat, value(heartbeat), session, value(session)))
    return static


def _as_text(value: object) -> str:
    return ",".join(map(str, value)) if isinstance(value, (list, tuple)) else str(value)


def parse_assignments(lines: Iterable[str], option: str) -> dict[str, str]:
    """Return the configs in the NAME=VALUE strings that a command-line or ini `option` received."""
    pairs = [line.partition("=") for line in lines]
    for name, separator, _ in pairs:
        if not separator:
            raise ConfigurationError("%s must have the form NAME=VALUE, not %s" % (option, name))
    return {name.strip(): value for name, _, value in pairs}


def validate_dynamic(overrides: Mapping[str, str | None]) -> dict[str, str]:
    """Return the normalized dynamic configs of a broker, or raise ApiError."""
    refused = sorted(set(overrides) - set(DYNAMIC))
    if refused:
        text = "Cannot update %s dynamically. EmbeddedCluster's dynamic broker configs are %s."
        raise ApiError(codes.INVALID_REQUEST, text % (", ".join(refused), ", ".join(sorted(DYNAMIC))))
    try:
        return _validate(overrides)
    except ApiError as error:
        raise ApiError(codes.INVALID_REQUEST, error.message)


def _validate(overrides: Mapping[str, str | None]) -> dict[str, str]:
    unsupported = [_with_suggestion(name) for name in sorted(set(overrides) - set(BROKER))]
    if unsupported:
        text = "EmbeddedCluster does not support these broker configs: %s. Remove them; the supported ones are in "
        raise ApiError(codes.INVALID_CONFIG, text % ", ".join(unsupported) + "docs/api_testing.rst.")
    return configs.validate(overrides, BROKER, "broker")


def _with_suggestion(name: str) -> str:
    """Add the supported config that `name` may stand for, for example as a Docker environment variable."""
    dotted = re.sub(r"^kafka\.(cfg\.)?", "", name.lower().replace("_", "."))
    synonym = TOPIC_SYNONYMS.get(dotted) or GROUP_SYNONYMS.get(dotted)
    similar = [synonym] if synonym else difflib.get_close_matches(dotted, list(BROKER), 1, 0.85)
    return "%s (did you mean %s?)" % (name, similar[0]) if similar else name


class BrokerConfigs:
    """``static`` applies to all brokers. ``dynamic`` is {broker id, or None for the cluster-wide default: configs}."""

    def __init__(self, static: Mapping[str, str]) -> None:
        self.static = dict(static)
        self.dynamic: dict[int | None, dict[str, str]] = {}

    def integer(self, name: str) -> int:
        """Return the value of a config that is not dynamic."""
        return int(self.static.get(name, BROKER[name].default))

    def is_enabled(self, name: str) -> bool:
        return self.static.get(name, BROKER[name].default) == "true"

    def overrides(self, name: str, broker_id: int | None = None) -> list[Synonym]:
        """Return the values that were set for a config, in order of precedence."""
        layers = [(self.dynamic.get(None), CLUSTER_SOURCE), (self.static, STATIC_SOURCE)]
        if broker_id is not None:
            layers.insert(0, (self.dynamic.get(broker_id), BROKER_SOURCE))
        return [Synonym(name, values[name], source) for values, source in layers if values and name in values]

    def validate_group(self, overrides: Mapping[str, str | None]) -> dict[str, str]:
        """Return a group's normalized configs, or raise ApiError."""
        result = configs.validate(overrides, configs.GROUP, "group")
        for name in set(result).intersection(_GROUP_LIMITS):
            minimum, maximum = map(self.integer, _GROUP_LIMITS[name])
            if not minimum <= int(result[name]) <= maximum:
                raise ApiError(codes.INVALID_CONFIG, "%s must be from %d to %d." % (name, minimum, maximum))
        return result
