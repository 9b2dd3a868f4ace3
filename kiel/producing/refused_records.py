"""The topics whose every record is being refused, for a producer's ``health()``.

The cluster's RefusalTracker reports the errors that kiel retries. This reports those that fail a record, and a missing
topic. An entry ends when the topic acknowledges a record, or when none has been refused for 30 s.
"""

import collections
from typing import Any

from kiel.cluster.refusal_tracker import ABANDONED_SECONDS
from kiel.exc import (
    BrokerConnectionError,
    ClosedError,
    DeadlineError,
    TransactionAbortedError,
    UncertainError,
    error_name,
    partition_name,
)
from kiel.runtime import clock
from kiel.runtime.log_once import WARN_AFTER_SECONDS

# Topic names can come from the application's input, so only the latest are kept.
MAX_TOPICS = 100

# These fail a record that nobody has refused.
_NOT_REFUSALS = BrokerConnectionError, ClosedError, DeadlineError, TransactionAbortedError, UncertainError

_REMEDIES = {
    "CLUSTER_AUTHORIZATION_FAILED": "Grant IdempotentWrite on the cluster",
    "TOPIC_AUTHORIZATION_FAILED": "Grant Write on the topic",
    "UNKNOWN_TOPIC_OR_PARTITION": "Create the topic, or correct its name or the partition",
}
# The error's text may quote a record.
_SEE_THE_LOG = "The log has the full error"


class _Streak:
    """The refusals of one topic since its last acknowledged record."""

    def __init__(self, now: float) -> None:
        self.since = now
        self.refused_at = now
        self.error = ""
        self.is_reported = False


class RefusedRecords:
    """``topics`` has the streaks, the most recently refused last."""

    def __init__(self) -> None:
        self.topics: collections.OrderedDict[str, _Streak] = collections.OrderedDict()

    def add(self, topic: str, cause: BaseException, may_be_isolated: bool) -> None:
        """Note a failed record.

        :param may_be_isolated: the next record may succeed, as after an invalid one. Such refusals are reported once
            they have lasted five seconds, and all others immediately
        """
        if isinstance(cause, _NOT_REFUSALS):
            return
        now = clock.now()
        self._expire(now)
        streak = self.topics.pop(topic, None) or _Streak(now)
        self.topics[topic] = streak
        streak.refused_at = now
        streak.error = error_name(cause)
        if not may_be_isolated or now - streak.since >= WARN_AFTER_SECONDS:
            streak.is_reported = True
        if len(self.topics) > MAX_TOPICS:
            self.topics.popitem(last=False)

    def _expire(self, now: float) -> None:
        while self.topics and now - next(iter(self.topics.values())).refused_at > ABANDONED_SECONDS:
            self.topics.popitem(last=False)

    def report(self) -> list[dict[str, Any]]:
        """Return the entries for ``health()["refused"]``."""
        now = clock.now()
        self._expire(now)
        return [
            {
                "request": "Produce",
                "resource": "topic %s" % partition_name(topic),
                "partitions": [],
                "error": streak.error,
                "refused_ms": 1000 * (now - streak.since),
                "remedy": _REMEDIES.get(streak.error, _SEE_THE_LOG),
            }
            for topic, streak in self.topics.items()
            if streak.is_reported
        ]
