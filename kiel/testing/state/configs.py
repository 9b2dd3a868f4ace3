"""Kafka 4.4's topic and group configs: names, types, defaults and valid values."""

import re
from collections.abc import Mapping

from kiel.testing.state.errors import ApiError, codes

# Config types in DescribeConfigs
BOOLEAN = 1
STRING = 2
INT = 3
LONG = 5
DOUBLE = 6
LIST = 7

MAX_INT = 2**31 - 1
MAX_LONG = 2**63 - 1


class ConfigDefinition:
    """A config's type and default. `pattern` matches a valid value, or each item of a valid list."""

    def __init__(self, config_type: int, default: str, pattern: str) -> None:
        self.config_type = config_type
        self.default = default
        self._pattern = pattern

    def parse(self, name: str, value: str) -> str:
        """Return the normalized value, or raise ApiError."""
        value = value.lower() if self.config_type == BOOLEAN else value
        parts = items(value) if self.config_type == LIST else [value]
        if not all(re.match(r"(%s)\Z" % self._pattern, part) for part in parts):
            raise ApiError(codes.INVALID_CONFIG, '%s must match %s, not "%s".' % (name, self._pattern, value))
        return value


class IntegerDefinition(ConfigDefinition):
    def __init__(self, config_type: int, default: int, minimum: int, maximum: int) -> None:
        super().__init__(config_type, str(default), r"-?[0-9]{1,19}\Z")
        self._minimum = minimum
        self._maximum = maximum

    def parse(self, name: str, value: str) -> str:
        if not re.match(self._pattern, value) or int(value) < self._minimum:
            text = '%s must be an integer of at least %d, not "%s".'
            raise ApiError(codes.INVALID_CONFIG, text % (name, self._minimum, value))
        if int(value) > self._maximum:
            raise ApiError(codes.INVALID_CONFIG, "%s must be at most %d." % (name, self._maximum))
        return str(int(value))


def int32(default: int, minimum: int, maximum: int = MAX_INT) -> ConfigDefinition:
    return IntegerDefinition(INT, default, minimum, maximum)


def int64(default: int, minimum: int) -> ConfigDefinition:
    return IntegerDefinition(LONG, default, minimum, MAX_LONG)


def boolean(default: bool) -> ConfigDefinition:
    return ConfigDefinition(BOOLEAN, str(default).lower(), "true|false")


def _choice(default: str, *others: str) -> ConfigDefinition:
    return ConfigDefinition(STRING, default, "|".join((default,) + others))


_REPLICAS = ConfigDefinition(LIST, "", r"\*|\d+:\d+")

TOPIC = {
    "cleanup.policy": ConfigDefinition(LIST, "delete", "delete|compact"),
    "compression.gzip.level": int32(-1, -1),
    "compression.lz4.level": int32(9, 1),
    "compression.type": _choice("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"),
    "compression.zstd.level": int32(3, -131072),
    "delete.retention.ms": int64(86400000, 0),
    "errors.deadletterqueue.group.enable": boolean(False),
    "file.delete.delay.ms": int64(60000, 0),
    "flush.messages": int64(MAX_LONG, 1),
    "flush.ms": int64(MAX_LONG, 0),
    "follower.replication.throttled.replicas": _REPLICAS,
    "index.interval.bytes": int32(4096, 0),
    "leader.replication.throttled.replicas": _REPLICAS,
    "local.retention.bytes": int64(-2, -2),
    "local.retention.ms": int64(-2, -2),
    "max.compaction.lag.ms": int64(MAX_LONG, 1),
    "max.decompressed.message.bytes": int32(2147483639, 1),
    "max.message.bytes": int32(1048588, 0),
    "message.timestamp.after.max.ms": int64(3600000, 0),
    "message.timestamp.before.max.ms": int64(MAX_LONG, 0),
    "message.timestamp.type": _choice("CreateTime", "LogAppendTime"),
    "min.cleanable.dirty.ratio": ConfigDefinition(DOUBLE, "0.5", r"0|0?\.\d+|1(\.0*)?|\d(\.\d+)?[eE]-\d+"),
    "min.compaction.lag.ms": int64(0, 0),
    "min.insync.replicas": int32(1, 1),
    "preallocate": boolean(False),
    "remote.copy.lag.bytes": int64(-1, -1),
    "remote.copy.lag.ms": int64(0, -1),
    "remote.log.copy.disable": boolean(False),
    "remote.log.delete.on.disable": boolean(False),
    "remote.storage.enable": boolean(False),
    "retention.bytes": int64(-1, -MAX_LONG),
    "retention.ms": int64(604800000, -1),
    "segment.bytes": int32(1073741824, 1048576),
    "segment.index.bytes": int32(10485760, 4),
    "segment.jitter.ms": int64(0, 0),
    "segment.ms": int64(604800000, 1),
    "unclean.leader.election.enable": boolean(False),
}

# Unlike Kafka, any positive time is allowed by default, so that tests can be quick.
GROUP = {
    "consumer.assignment.interval.ms": int32(1000, 0),
    # Kafka's default is 5,000 ms, which would slow every test with two members.
    "consumer.heartbeat.interval.ms": int32(200, 1),
    "consumer.session.timeout.ms": int32(45000, 1),
    "share.assignment.interval.ms": int32(1000, 0),
    "share.auto.offset.reset": _choice("latest", "earliest"),
    "share.delivery.count.limit": int32(5, 2),
    "share.heartbeat.interval.ms": int32(5000, 1),
    "share.isolation.level": _choice("read_uncommitted", "read_committed"),
    "share.partition.max.record.locks": int32(2000, 100),
    "share.record.lock.duration.ms": int32(30000, 1),
    "share.renew.acknowledge.enable": boolean(True),
    "share.session.timeout.ms": int32(45000, 1),
}


def items(value: str) -> list[str]:
    return [item.strip() for item in value.split(",") if item.strip()]


def validate(
    overrides: Mapping[str, str | None], definitions: Mapping[str, ConfigDefinition], kind: str
) -> dict[str, str]:
    """Return the normalized configs of a `kind` of resource, or raise ApiError."""
    result = {}
    for name, value in overrides.items():
        if name not in definitions:
            raise ApiError(codes.INVALID_CONFIG, "%s is not a %s config." % (name, kind))
        if value is None:
            raise ApiError(codes.INVALID_CONFIG, "%s needs a value." % name)
        result[name] = definitions[name].parse(name, value.strip())
    return result
