"""Which of a consume loop's errors are retried, and how they appear in the log and in ``health()``."""

import collections
import logging

from kiel import clock, escaping, exc
from kiel.clients import internal_api
from kiel.clients.group import GroupConsumer
from kiel.log_once import INTERVAL_SECONDS, LogOnce

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, Optional  # noqa: F401

    from kiel.clients.consumer import BaseConsumer  # noqa: F401

log = escaping.logger("kiel.clients.consume_loop")

# Only a change to the program or its installation fixes these. An operator can create a topic or grant an ACL.
NON_RETRIABLE = (
    exc.ConfigurationError,
    exc.DecompressionLimitError,
    exc.InvalidTopicError,
    exc.MissingDependencyError,
    exc.UnsupportedCodecError,
    exc.UnsupportedVersionError,
    exc.UsageError,
    NotImplementedError,
)

# A lasting error is raised about once a second, and the calls in between succeed.
QUIET_SECONDS = 3.0

_Failure = collections.namedtuple("_Failure", "since partition offset attempts error")


class Failures(object):
    """Keeps a failure per partition, because the other partitions' records succeed between its attempts."""

    def __init__(self, consumer, topic):
        # type: (BaseConsumer, str) -> None
        self._consumer = consumer
        self._assignment = internal_api.assignment(consumer)
        self._topic = topic
        self._by_partition = {}  # type: Dict[Optional[int], _Failure]  # None is the consumer's own call
        self._call_failed_at = 0.0
        self._log = LogOnce(log, INTERVAL_SECONDS)

    def is_retriable(self, error):
        # type: (Exception) -> bool
        """Judge an error of the consumer's call. A handler's errors are all retried."""
        consumer = self._consumer
        if isinstance(consumer, GroupConsumer) and internal_api.is_fenced_member(consumer):
            return False
        if isinstance(error, exc.DeserializationError) and consumer.on_error == "raise":
            # During a deserializer's outage, the call has not moved past the record.
            return not self._assignment.has_unacked(self._topic)
        if isinstance(error, exc.NoOffsetsError):
            # An override of determine_offsets() raises it to be called again.
            return consumer.auto_offset_reset != "none"
        cause = error.cause if isinstance(error, exc.CorruptRecordError) else error
        return not isinstance(cause, NON_RETRIABLE)

    def add(self, error, partition=None, offset=None):
        # type: (Exception, Optional[int], Optional[int]) -> int
        """Log the error that is being handled, and return the number of earlier failures at that position."""
        before = self._by_partition.get(partition)
        if before is None or before.offset != offset:
            before = _Failure(clock.now(), partition, offset, 0, None)
        cause = "%s: %s" % (type(error).__name__, exc.text_of(error))
        attempts = before.attempts + 1
        self._by_partition[partition] = before._replace(attempts=attempts, error=cause)
        if partition is None:
            self._call_failed_at = clock.now()
            text = "consuming topic %s failed (attempt %d); retrying: %s"
            self._log.warning(text, self._topic, attempts, cause, exc_info=not isinstance(error, exc.KielError))
        else:
            text = "the handler failed for %s[%d] at offset %d (attempt %d); retrying: %s"
            self._log.log(logging.ERROR, text, self._topic, partition, offset, attempts, cause, exc_info=True)
        return int(before.attempts)

    def discard_resolved(self):
        # type: () -> None
        """Call this between batches, when a failing record is at its partition's position."""
        for partition, failure in list(self._by_partition.items()):
            if partition is None:
                is_resolved = clock.now() > self._call_failed_at + QUIET_SECONDS
            else:
                reader = self._assignment.reader((self._topic, partition))
                is_resolved = reader is None or reader.position != failure.offset
            if is_resolved:
                del self._by_partition[partition]

    @property
    def has_failing_record(self):
        # type: () -> bool
        return any(partition is not None for partition in self._by_partition)

    def health(self):
        # type: () -> Optional[Dict[str, Any]]
        """Describe the oldest failure, or return None."""
        if not self._by_partition:
            return None
        found = dict(min(self._by_partition.values(), key=lambda each: each.since)._asdict())
        found["retrying_ms"] = (clock.now() - found.pop("since")) * 1000
        return found
