"""Warns once when offset commits get no response from the coordinator."""

from collections.abc import Mapping

from kiel.cluster.refusal_tracker import ABANDONED_SECONDS, COUNTED_PAUSE_SECONDS
from kiel.coordination.offsets import log
from kiel.coordination.offsets.commits import is_passing
from kiel.exc import BrokerConnectionError, BrokerError, RequestTimeoutError
from kiel.runtime import clock
from kiel.runtime.log_once import WARN_AFTER_SECONDS
lazy from kiel.connection import Connection
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.commits import Commits, Results
lazy from kiel.type_aliases import TP

UNANSWERED = (
    "group %s: offset commits have had no response from the coordinator, broker %d, for %d s, so a restart or "
    "rebalance would redeliver records; check that broker and the network. Retrying: %s"
)


class CommitOutage:
    """Counts the time between the signs of an outage: failed attempts, and the SilenceMonitor's reports.

    It has no timer, which would mistake a blocked event loop for a silent coordinator.
    """

    def __init__(self, group: GroupContext, commits: Commits) -> None:
        self._group = group
        self._commits = commits
        self._broker_id: int | None = None  # of the commit in flight
        self._tenures: Mapping[TP, int] = {}
        self._seconds = 0.0
        self._counted_at = float("-inf")
        self._has_warned = False
        group.client.cluster.on_silence.append(self._on_silence)

    def attempt_began(self, tenures: Mapping[TP, int]) -> None:
        self._broker_id = self._group.member.coordinator_id
        self._tenures = tenures
        now = clock.now()
        if now - self._counted_at > ABANDONED_SECONDS:
            self._seconds = 0.0
        if not self._seconds:
            self._counted_at = now

    def attempt_ended(self, results: Results) -> None:
        # Without a response, every partition has the same result.
        result = next(iter(results.values()))
        if result is None or isinstance(result, BrokerError):
            self._seconds = 0.0
        elif isinstance(result, BrokerConnectionError) and is_passing(result):
            self._count(result)
        if self._has_warned and None in results.values():
            self._has_warned = False
            log.info("group %s: offset commits succeed again", self._group.name)
        self._broker_id = None

    def _on_silence(self, silent: dict[int, Connection]) -> None:
        if self._broker_id is not None and self._broker_id in silent:
            self._count(RequestTimeoutError(silent[self._broker_id].address, "read", "the broker does not respond"))

    def _count(self, error: BrokerConnectionError) -> None:
        if self._broker_id is None:
            # No request was sent. A failing coordinator lookup has its own warning.
            return
        now = clock.now()
        self._seconds += min(now - self._counted_at, COUNTED_PAUSE_SECONDS)
        self._counted_at = now
        if self._seconds < WARN_AFTER_SECONDS:
            return
        self._commits.note_unanswered(now - self._seconds, self._tenures, error)
        # An engine that makes the commits has its own warning of failing commits.
        if not self._has_warned and not self._group.assignment.engine.is_exclusive:
            self._has_warned = True
            log.warning(UNANSWERED, self._group.name, self._broker_id, self._seconds, error)
