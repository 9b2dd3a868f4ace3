"""Applies rebalances to ``process()``: starts assigned partitions, drains revoked ones and drops lost ones."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Callable, Collection, List, Set

from kiel import clock, escaping, futures
from kiel.exc import KielError
from kiel.processing.committer import LAST_SECONDS, Committer, TransactionalCommitter
from kiel.processing.failure_policy import FailurePolicy
from kiel.processing.handler_calls import CANCELLED_SECONDS, HandlerCalls
from kiel.processing.record_feeder import FINAL, RETRY_SECONDS, RecordFeeder
from kiel.processing.record_tracker import RecordTracker
from kiel.processing.retry_consumer import RetryConsumer
from kiel.type_aliases import TP

if TYPE_CHECKING:
    from kiel.coordination.group_context import GroupContext

log = escaping.logger(__name__)

# How often a drain checks whether close() has shortened it
CHECK_SECONDS = 0.5


class RebalanceListener:
    """:param group: the consumer's GroupContext
    :param drain: seconds that a revocation waits for running handlers
    :param start_soon: called when more records may be able to start
    :param stop: called with the error that ends ``process()``
    """

    def __init__(
        self,
        group: GroupContext,
        tracker: RecordTracker,
        feeder: RecordFeeder,
        retry_consumer: RetryConsumer,
        handlers: HandlerCalls,
        failure_policy: FailurePolicy,
        committer: Committer,
        drain: float,
        start_soon: Callable[[], None],
        stop: Callable[[BaseException], None],
    ) -> None:
        self._group = group
        self._tracker = tracker
        self._feeder = feeder
        self._retry_consumer = retry_consumer
        self._handlers = handlers
        self._failure_policy = failure_policy
        self._committer = committer
        self._drain = drain
        self._start_soon = start_soon
        self._stop = stop
        self._revoked: Set[TP] = set()  # revoked and not assigned again
        self._offset_loads: Set[asyncio.Future[None]] = set()
        self._generation = 0  # counts assignments. Each one takes over the unfinished offset loads of the last
        self._is_over = False
        self._dropped = asyncio.Event()

    def close(self) -> List[asyncio.Future[None]]:
        """Start no more partitions. Return the background jobs, which the caller must cancel."""
        self._is_over = True
        return list(self._offset_loads)

    def is_owned(self, tp: TP) -> bool:
        return tp in self._group.ownership.tps and tp not in self._revoked and not self._is_over

    async def own(self, tps: Collection[TP]) -> None:
        """Make `tps` the complete assignment."""
        feeder = self._feeder
        generation = self._generation + 1
        self._generation = generation
        previous = feeder.begun.union(feeder.known)
        await self._lose(previous.union(self._tracker.sources()).difference(tps))
        gained = set(tps) - previous
        if not gained:
            return
        self._revoked.difference_update(gained)
        feeder.unready.update(gained)
        pending = await self._load_offsets(gained, generation)
        if pending:
            # The rebalance does not wait for the retries.
            job = asyncio.ensure_future(self._retry_load_offsets(pending, generation))
            self._offset_loads.add(job)
            job.add_done_callback(self._offset_loads.discard)

    async def _retry_load_offsets(self, tps: Set[TP], generation: int) -> None:
        while tps and not self._is_over:
            await self._retry_consumer.wait_for_scan(RETRY_SECONDS)
            tps = await self._load_offsets(tps, generation)

    async def _load_offsets(self, tps: Set[TP], generation: int) -> Set[TP]:
        """Fetch committed offsets and scan the retry topics. Return the partitions that need another attempt."""
        if generation != self._generation:
            return set()
        # Some may have been revoked meanwhile.
        owned = {tp for tp in tps if self.is_owned(tp)}
        pending = set(owned)
        try:
            known = await futures.shielded(self._group.offsets.fetch(owned, self._group.client.api_timeout_ms / 1000.0))
            pending = await self._retry_consumer.begin(known)
        except KielError as error:
            if self._is_over:
                # A rebalance callback can outlive process() and its internal clients.
                return set()
            if isinstance(error, FINAL):
                self._stop(error)
                return set()
            text = "group %s: cannot determine the starting offsets of newly assigned partitions; retrying: %s"
            log.warning(text, self._group.name, error)
        if generation != self._generation:
            return set()
        self._feeder.known.update({tp: known[tp] for tp in owned - pending if self.is_owned(tp)})
        self._feeder.unready.difference_update(tps - pending)
        self._start_soon()
        return pending

    async def revoke(self, tps: Collection[TP]) -> None:
        """Revoke partitions gracefully: drain their handlers and commit the finished records."""
        self._revoked.update(tps)
        owned = self._tracker.of(tps)
        tasks = self._tracker.close(owned)
        self._handlers.cancel_waiting(tasks)
        # The drain and the later stages must all fit within the rebalance callback's timeout.
        stages = 3 if isinstance(self._committer, TransactionalCommitter) else 2
        limit = self._group.ownership.callback_seconds - stages * LAST_SECONDS - CANCELLED_SECONDS
        await self._wait(lambda: self._handlers.handling(tasks, has_returned=False), min(self._drain, limit))
        # Output in flight gets as long as the final commit.
        await self._wait(lambda: self._handlers.handling(tasks, has_returned=True), LAST_SECONDS)
        await self._handlers.end(tasks)
        await self._wait(lambda: self._failure_policy.of(owned), LAST_SECONDS)
        await self._committer.commit_final()
        if self._group.client.closing and self._group.offsets.are_in_zookeeper:
            # These offsets have no metadata, so a later consume() cannot detect waiting retries.
            self._retry_consumer.warn_if_stranded()
        self.drop({*tps, *self._tracker.of(tps)})

    async def _wait(self, find: Callable[[], Collection[asyncio.Future[None]]], seconds: float) -> None:
        """Wait up to `seconds` until `find` returns no jobs. Closing the consumer may shorten the wait."""
        end = clock.now() + seconds
        jobs = find()
        while jobs:
            left = min(end, self._group.ownership.commits_end) - clock.now()
            if left <= 0:
                return
            await asyncio.wait(jobs, timeout=min(left, CHECK_SECONDS))
            jobs = find()

    async def _lose(self, tps: Collection[TP]) -> None:
        """Drop lost partitions without committing, because another member may already own them."""
        handling = self.abandon({*tps, *self._tracker.of(tps)})
        if handling:
            await asyncio.wait(handling, timeout=CANCELLED_SECONDS)

    def topic_recreated(self, topic: str) -> None:
        """Discard the topic's state and running records, and commit offset 0.

        Otherwise the next owner would skip records because of the old topic's committed offsets.
        """
        feeder = self._feeder
        tps = {tp for tp in feeder.begun.union(feeder.known) if tp[0] == topic}
        self.abandon(tps)
        feeder.known.update(dict.fromkeys(tps))
        for tp in tps:
            # Brokers reject commits for partitions that the new topic does not have.
            if tp[1] in self._group.client.cluster.topics.get(topic, ()):
                feeder.begin(tp, 0)
        self._start_soon()

    def abandon(self, tps: Collection[TP]) -> List[asyncio.Future[None]]:
        """Drop the partitions, cancel their handlers and ignore the outcomes. Return the handlers' Futures."""
        begun = [tp for tp in tps if self._tracker.has(tp)]
        tasks = self._tracker.close(begun)
        self.drop(tps)
        return self._handlers.cancel(tasks)

    def drop(self, tps: Collection[TP]) -> None:
        """Forget these partitions."""
        self._tracker.drop([tp for tp in tps if self._tracker.has(tp)])
        self._retry_consumer.drop(tps)
        self._feeder.drop(tps)
        self._dropped.set()

    async def until_all_dropped(self) -> None:
        """Wait until no partition is tracked."""
        while self._tracker.sources():
            self._dropped.clear()
            await self._dropped.wait()
