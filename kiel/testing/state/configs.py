"""Kafka 4.4's topic configs: names, defaults and valid values."""
import re

from kiel.testing.state.errors import ApiError, codes

if False:  # Python 2.7 has no typing module.
    from typing import Dict, List, Mapping, Optional  # noqa: F401

_UNLIMITED = 2 ** 63 - 1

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
DEFAULTS = {name: str(default) for name, (default, _) in _INTEGERS.items()}
DEFAULTS.update((name, default) for name, (default, _) in _STRINGS.items())


def items(value):
    # type: (str) -> List[str]
    return [item.strip() for item in value.split(",") if item.strip()]


def validate(overrides):
    # type: (Mapping[str, Optional[str]]) -> Dict[str, str]
    """Return the normalized configs, or raise ApiError."""
    return {name: _validate(name, value) for name, value in overrides.items()}


def _validate(name, value):
    # type: (str, Optional[str]) -> str
    if name not in DEFAULTS:
        raise ApiError(codes.INVALID_CONFIG, "%s is not a topic config." % name)
    if value is None:
        raise ApiError(codes.INVALID_CONFIG, "%s needs a value." % name)
    value = value.strip().lower() if _STRINGS.get(name) is _FLAG else value.strip()
    if name in _INTEGERS:
        minimum = _INTEGERS[name][1]
        if not re.match(r"-?[0-9]{1,19}\Z", value) or not minimum <= int(value) <= _UNLIMITED:
            raise ApiError(codes.INVALID_CONFIG, "%s must be an integer of at least %d." % (name, minimum))
    else:
        pattern = _STRINGS[name][1]
        if not all(re.match(r"(%s)\Z" % pattern, item) for item in (items(value) if name in LISTS else [value])):
            raise ApiError(codes.INVALID_CONFIG, "%s must match %s." % (name, pattern))
    return value
