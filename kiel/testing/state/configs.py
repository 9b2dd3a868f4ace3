"""Kafka 4.4's topic and group configs: names, defaults and valid values."""

import re

from kiel.testing.state.errors import ApiError, codes

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, List, Mapping, Optional  # noqa: F401

_UNLIMITED = 2**63 - 1

# name: (default, minimum)
_INTEGERS = {
    "compression.gzip.level": (-1, -1),
    "compression.lz4.level": (9, 1),
    "compression.zstd.level": (3, -131072),
    "delete.retention.ms": (86400000, 0),
    "file.delete.delay.ms": (60000, 0),
    "flush.messages": (_UNLIMITED, 1),
    "flush.ms": (_UNLIMITED, 0),
    "index.interval.bytes": (4096, 0),
    "local.retention.bytes": (-2, -2),
    "local.retention.ms": (-2, -2),
    "max.compaction.lag.ms": (_UNLIMITED, 1),
    "max.decompressed.message.bytes": (2147483639, 1),
    "max.message.bytes": (1048588, 0),
    "message.timestamp.after.max.ms": (3600000, 0),
    "message.timestamp.before.max.ms": (_UNLIMITED, 0),
    "min.compaction.lag.ms": (0, 0),
    "min.insync.replicas": (1, 1),
    "remote.copy.lag.bytes": (-1, -1),
    "remote.copy.lag.ms": (0, -1),
    "retention.bytes": (-1, -_UNLIMITED),
    "retention.ms": (604800000, -1),
    "segment.bytes": (1073741824, 1048576),
    "segment.index.bytes": (10485760, 4),
    "segment.jitter.ms": (0, 0),
    "segment.ms": (604800000, 1),
}

# name: (default, pattern of a value, or of each item of a list)
_FLAG = "false", "true|false"
_REPLICAS = "", r"\*|\d+:\d+"
_STRINGS = {
    "cleanup.policy": ("delete", "delete|compact"),
    "compression.type": ("producer", "producer|uncompressed|gzip|snappy|lz4|zstd"),
    "errors.deadletterqueue.group.enable": _FLAG,
    "follower.replication.throttled.replicas": _REPLICAS,
    "leader.replication.throttled.replicas": _REPLICAS,
    "message.timestamp.type": ("CreateTime", "CreateTime|LogAppendTime"),
    "min.cleanable.dirty.ratio": ("0.5", r"0|0?\.\d+|1(\.0*)?|\d(\.\d+)?[eE]-\d+"),
    "preallocate": _FLAG,
    "remote.log.copy.disable": _FLAG,
    "remote.log.delete.on.disable": _FLAG,
    "remote.storage.enable": _FLAG,
    "unclean.leader.election.enable": _FLAG,
}

LISTS = "cleanup.policy", "follower.replication.throttled.replicas", "leader.replication.throttled.replicas"

# Unlike Kafka, any positive time is allowed, so that tests can be quick.
_GROUP_INTEGERS = {
    "consumer.assignment.interval.ms": (1000, 0),
    "consumer.heartbeat.interval.ms": (5000, 1),
    "consumer.session.timeout.ms": (45000, 1),
    "share.assignment.interval.ms": (1000, 0),
    "share.delivery.count.limit": (5, 2),
    "share.heartbeat.interval.ms": (5000, 1),
    "share.partition.max.record.locks": (2000, 100),
    "share.record.lock.duration.ms": (30000, 1),
    "share.session.timeout.ms": (45000, 1),
}
_GROUP_STRINGS = {
    "share.auto.offset.reset": ("latest", "latest|earliest"),
    "share.isolation.level": ("read_uncommitted", "read_uncommitted|read_committed"),
    "share.renew.acknowledge.enable": ("true", "true|false"),
}


def _defaults(*tables):
    # type: (*Mapping[str, Any]) -> Dict[str, str]
    return {name: str(default) for table in tables for name, (default, _) in table.items()}


DEFAULTS = _defaults(_INTEGERS, _STRINGS)
GROUP_DEFAULTS = _defaults(_GROUP_INTEGERS, _GROUP_STRINGS)
_RULES = {"topic": (_INTEGERS, _STRINGS), "group": (_GROUP_INTEGERS, _GROUP_STRINGS)}


def items(value):
    # type: (str) -> List[str]
    return [item.strip() for item in value.split(",") if item.strip()]


def validate(overrides, kind="topic"):
    # type: (Mapping[str, Optional[str]], str) -> Dict[str, str]
    """Return the normalized configs, or raise ApiError."""
    return {name: _validate(kind, name, value) for name, value in overrides.items()}


def _validate(kind, name, value):
    # type: (str, str, Optional[str]) -> str
    integers, strings = _RULES[kind]
    if name not in integers and name not in strings:
        raise ApiError(codes.INVALID_CONFIG, "%s is not a %s config." % (name, kind))
    if value is None:
        raise ApiError(codes.INVALID_CONFIG, "%s needs a value." % name)
    value = value.strip().lower() if strings.get(name) is _FLAG else value.strip()
    if name in integers:
        minimum = integers[name][1]
        if not re.match(r"-?[0-9]{1,19}\Z", value) or not minimum <= int(value) <= _UNLIMITED:
            raise ApiError(codes.INVALID_CONFIG, "%s must be an integer of at least %d." % (name, minimum))
    else:
        pattern = strings[name][1]
        if not all(re.match(r"(%s)\Z" % pattern, item) for item in (items(value) if name in LISTS else [value])):
            raise ApiError(codes.INVALID_CONFIG, "%s must match %s." % (name, pattern))
    return value
