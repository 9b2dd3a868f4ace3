"""What the target of ``kiel copy`` or ``kiel produce --restore`` would do with a record, according to its configs."""

import argparse
import math
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kiel.cli.commands import output
from kiel.exc import KielError, UnsupportedVersionError, UsageError
from kiel.protocol.records import Record, record_size
lazy from kiel import Admin

# The lowest default of max.message.bytes in any Kafka version
DEFAULT_MAX_BYTES = 1000000

# An upper bound for the bytes of a batch besides its record
BATCH_OVERHEAD = 92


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
    if retention == math.inf:
        return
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
        self._max_record_bytes = int(configs.get("max.message.bytes", DEFAULT_MAX_BYTES)) - BATCH_OVERHEAD
        # Kafka 3.6 added a limit for each direction.
        difference = float(configs.get("message.timestamp.difference.max.ms", math.inf))
        self._before_ms = min(difference, float(configs.get("message.timestamp.before.max.ms", math.inf)))
        self._after_ms = min(difference, float(configs.get("message.timestamp.after.max.ms", math.inf)))
        # A compacted topic requires a key, and the old message formats have no headers.
        self._accepted: set[tuple[bool, bool]] = set()

    def find(self, records: Iterable[Record]) -> Iterator[int]:
        """Yield the index of each such record. The caller may continue only once the topic has accepted it."""
        now_ms = time.time() * 1000
        earliest = now_ms - self._before_ms
        latest = now_ms + self._after_ms
        for index, record in enumerate(records):
            kind = record.key is None, not record.headers
            if (
                kind not in self._accepted
                or record_size(record.key, record.value, record.headers) > self._max_record_bytes
                or (record.timestamp >= 0 and not earliest <= record.timestamp <= latest)
            ):
                yield index
                self._accepted.add(kind)
