"""Commits the start positions that ``starts/`` has chosen. Until that succeeds, a partition is urgent in Commits.

If the broker denies such a commit, ``wait_until_ready()`` raises the error, except for a pattern's topic. Under
``"earliest"``, a topic that is not in use gets no offsets.
"""

import logging
from collections.abc import Collection, Iterator
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.coordination.offsets.commits import Committed
from kiel.coordination.partition_lists import describe, sort
from kiel.exc import BrokerError, KielError, UnknownTopicError
from kiel.protocol.list_offsets import LATEST
from kiel.runtime import escaping, futures
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.group_offsets import GroupOffsets
lazy from kiel.coordination.offsets.offset_fetcher import Fetched
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

# How long commit_offsets() waits for each request about start positions
MANUAL_COMMIT_SECONDS = 0.5


class StartCommits:
    def __init__(self, group: GroupContext, offsets: GroupOffsets) -> None:
        self._group = group
        self._consumer = group.client
        self._assignment = group.assignment
        self._offsets = offsets
        self._commits = offsets.commits
        self._probe = futures.resolved(None)  # the latest offset fetch of commit_manually()

    def commit(self, tp: TP, offset: int, is_first: bool, is_reset: bool) -> None:
        """Have a start position or a reset committed. `is_first`: the partition has no committed offset."""
        if is_reset:
            # The application may have committed part of its unacknowledged batch.
            committed = self._commits.committed([tp]).get(tp, 0)
            offset = min(offset, max(committed, self._assignment.positions.committable_after_reset(tp, offset)))
        if self._group.autocommits:
            self._commits.acknowledge(tp, offset)
            self._offsets.automatic.commit_now(tp)
        elif is_first:
            # process() or commit_offsets() commits it: a separate commit could undo a later transaction.
            self._commits.set_urgent([tp], True)

    def commit_remaining(self) -> None:
        """With autocommit, commit the start positions that an ended process() has left."""
        if not self._group.autocommits or self._consumer.closing:
            return
        for tp in sort(self._commits.urgent()):
            offset = self._group.starts.chosen(tp)
            if not (offset is None or self._commits.is_left(tp) or self._commits.has_committed(tp)):
                self._group.starts.started(tp, offset, LATEST)

    def _awaiting_manual_commit(self) -> dict[TP, int]:
        """Return the start positions that ``commit_offsets()`` stores in addition to the acknowledged offsets."""
        if self._consumer.auto_offset_reset == "none":
            return {}
        starts = {}
        for tp in self._commits.urgent():
            reader = self._assignment.reader(tp)
            if reader is None or not reader.is_in_use or tp[0] not in self._consumer.cluster.topics:
                continue
            offset = self._group.starts.chosen(tp)
            is_in_flight = self._offsets.refresh.is_in_transaction(tp) or self._offsets.explicit.running([tp])
            if offset is not None and not is_in_flight:
                starts[tp] = offset
        return starts

    @gen.coroutine
    def commit_manually(self, metadata: str | None) -> Any:
        """Commit those positions. The application's own commit neither fails nor waits long for that.

        It first fetches their offsets, because another client may have set one. That also spares an unresponsive
        coordinator the commit, for which a revocation would wait.
        """
        tps = list(self._awaiting_manual_commit()) if self._probe.done() else []
        if not tps:
            return
        self._probe = self._offsets.fetcher.fetch_once(tps, skips_overrides=True)
        # It continues in the background if a response is late.
        attempt = self._attempt_manual_commit(self._probe, metadata)
        self._group.tasks.spawn(attempt)
        try:
            yield futures.within(MANUAL_COMMIT_SECONDS, self._probe)
            yield futures.within(MANUAL_COMMIT_SECONDS, attempt)
        except gen.TimeoutError:
            log.info("group %s: the coordinator is slow, so start positions are not committed yet", self._group.name)

    @gen.coroutine
    def _attempt_manual_commit(self, probe: Future[Fetched], metadata: str | None) -> Any:
        stored = yield probe
        self._commits.set_urgent([tp for tp in stored if isinstance(stored[tp], Committed)], False)
        missing = {tp for tp in stored if stored[tp] is None}
        starts = {tp: offset for tp, offset in self._awaiting_manual_commit().items() if tp in missing}
        if not starts:
            return
        try:
            # An automatic commit never replaces one that the application has requested.
            yield self._offsets.explicit.commit(starts, metadata, MANUAL_COMMIT_SECONDS, is_automatic=True)
        except KielError as error:
            failed = self._commits.urgent().intersection(starts)
            level = logging.INFO
            if isinstance(error, BrokerError) and not isinstance(error, UnknownTopicError):
                # The broker would refuse every later commit too.
                self._commits.set_urgent(failed, False)
                level = logging.WARNING
            if failed:
                text = "group %s: could not commit the start position of %s; a new owner may start elsewhere: %s"
                log.log(level, text, self._group.name, describe(failed), error)

    def uncommitted(self) -> Iterator[TP]:
        """Yield the partitions whose start position kiel has yet to commit. A consumer is not ready with any."""
        gone = self._assignment.fetcher.gone
        return (tp for tp in self._commits.urgent() if tp[0] not in gone and self._will_commit(tp))

    def _will_commit(self, tp: TP) -> bool:
        if self._assignment.engine.is_exclusive:
            return True
        if self._commits.refusal(tp) is not None:
            # A pattern may match a topic that was never meant for this group.
            return not self._group.subscription.is_open
        return bool(self._consumer.autocommit and self._commits.is_left(tp))

    def exclude_unreadable(self, topics: Collection[str]) -> None:
        """process() continues without these topics, so readiness must not wait for their commits."""
        self._commits.set_urgent([tp for tp in self._commits.urgent() if tp[0] in topics], False)
