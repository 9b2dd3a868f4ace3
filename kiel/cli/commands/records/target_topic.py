"""What the target of ``kiel copy`` or ``kiel produce --restore`` would do with a record, according to its configs."""

import argparse
import math
import time
from collections.abc import Iterable, Mapping
from typing import Any

from kiel import Admin, Record
from kiel.cli.commands import output
from kiel.exc import KielError, UnsupportedVersionError, UsageError

# The lowest default of max.message.bytes in any Kafka version
DEFAULT_MAX_BYTES = 1000000

# Upper bounds for the encoding of a batch with one record, and of one header
BATCH_OVERHEAD = 128
HEADER_OVERHEAD = 10


def add_to(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--write-expired",
        action="store_true",
        help="copy or restore records that are older than the target's retention.ms, which Kafka then deletes",
    )


async def read_configs(client_settings: dict[str, Any], topic: str) -> dict[str, str]:
    """Return the topic's configs, or {} if the broker is too old to describe them or denies that."""
    try:
        async with Admin(**client_settings) as admin:
            configs = (await admin.describe_configs("topic", topic))[topic]
    except UnsupportedVersionError:
        return {}
    except KielError as error:
        output.warn("cannot check the retention of topic %s: %s" % (topic, error))
        return {}
    return {name: each.value for name, each in configs.items() if each.value is not None}


def retention_ms(configs: Mapping[str, str]) -> float:
    """Return how long after its own timestamp a topic keeps a record. An unknown retention counts as unlimited."""
    is_by_create_time = configs.get("message.timestamp.type") != "LogAppendTime"
    milliseconds = int(configs.get("retention.ms", -1))
    if is_by_create_time and milliseconds >= 0 and "delete" in configs.get("cleanup.policy", ""):
        return milliseconds
    return math.inf


def refuse_expired(topic: str, retention: float, timestamps: Iterable[int | None]) -> None:
    """Raise UsageError if Kafka would delete one of these records at its next retention check."""
    oldest = min((each for each in timestamps if each is not None and each >= 0), default=None)
    if oldest is not None and oldest < time.time() * 1000 - retention:
        raise UsageError(
            "a record from %s is older than the retention of target topic %s, so Kafka would delete it within "
            "minutes; run `kiel configs set topic %s retention.ms=-1` on the target's cluster, or pass --write-expired"
            % (output.time_text(oldest), topic, topic)
        )


class RejectionRisk:
    """Finds the records that a topic may reject. A copy sends each of them alone, so that no later one overtakes it."""

    def __init__(self, configs: Mapping[str, str]) -> None:
        self._max_bytes = int(configs.get("max.message.bytes", DEFAULT_MAX_BYTES))
        # Kafka 3.6 added a limit for each direction.
        difference = float(configs.get("message.timestamp.difference.max.ms", math.inf))
        self._before_ms = min(difference, float(configs.get("message.timestamp.before.max.ms", math.inf)))
        self._after_ms = min(difference, float(configs.get("message.timestamp.after.max.ms", math.inf)))
        # A compacted topic requires a key, and the old message formats have no headers.
        self._accepted: set[tuple[bool, bool]] = set()

    def applies_to(self, record: Record, now_ms: float) -> bool:
        size = BATCH_OVERHEAD + len(record.key or b"") + len(record.value or b"")
        for name, value in record.headers or ():
            size += HEADER_OVERHEAD + len(name.encode("utf-8", "replace")) + len(value or b"")
        if size > self._max_bytes or _kind(record) not in self._accepted:
            return True
        return record.timestamp >= 0 and not -self._before_ms <= record.timestamp - now_ms <= self._after_ms

    def note_accepted(self, record: Record) -> None:
        self._accepted.add(_kind(record))


def _kind(record: Record) -> tuple[bool, bool]:
    return record.key is None, bool(record.headers)
