"""Applies rebalances to ``process()``: starts assigned partitions, drains revoked ones and drops lost ones."""

import asyncio
from collections.abc import Callable, Collection

from kiel.coordination.offsets.commits import Committed
from kiel.exc import KielError
from kiel.handlers.process.committer import LAST_SECONDS, Committer, TransactionalCommitter
from kiel.handlers.process.context import LOADED, LOADING, GroupProcessingContext, Source
from kiel.handlers.process.failure_policy import FailurePolicy
from kiel.handlers.process.handler_calls import CANCELLED_SECONDS, HandlerCalls, drain, wait_for_cancelled
from kiel.handlers.process.record_feeder import RETRY_SECONDS, RecordFeeder, is_final
from kiel.handlers.process.retry_consumer import RetryConsumer
from kiel.runtime import clock, futures
from kiel.type_aliases import TP

_STEP = "determining the starting offsets of newly assigned partitions"

# How often an offset fetch checks for close(), and how much longer it may then take
_CLOSE_SECONDS = 0.5

# Why handlers are cancelled
TOPIC_CHANGED = "their topic was deleted, recreated or truncated"
REWOUND = "a seek has rewound their partitions"
LOST = "the member has lost their partitions"
_CLOSING = "close() could not wait for them; raise rebalance_drain_ms and the timeout_ms of close()"
_REVOKED = "a rebalance waited %g s for them; raise rebalance_drain_ms"


class RebalanceListener:
    """Maintains the context's ownership table. The runner cancels ``offset_loads``, the background jobs."""

    def __init__(
        self,
        context: GroupProcessingContext,
        feeder: RecordFeeder,
        retry_consumer: RetryConsumer,
        handlers: HandlerCalls,
        failure_policy: FailurePolicy,
        committer: Committer,
    ) -> None:
        self._context = context
        self._group = context.group
        self._assignment = context.assignment
        self._tracker = context.tracker
        self._sources = context.sources
        self._feeder = feeder
        self._retry_consumer = retry_consumer
        self._handlers = handlers
        self._failure_policy = failure_policy
        self._committer = committer
        self.offset_loads: set[asyncio.Future[None]] = set()
        self._dropped = asyncio.Event()

    async def own(self, tps: Collection[TP]) -> None:
        """Make `tps` the complete assignment. It takes over the unfinished offset loads of the last one."""
        assigned = set(tps)
        # Another member may already own the others, so they are not committed. That includes an overdue revocation.
        lost = {tp for tp, source in self._sources.items() if source.is_revoked or tp not in assigned}
        handling = self.abandon({*lost, *self._tracker.of(lost)}, LOST)
        for tp in lost:
            del self._sources[tp]
        gained = {tp: Source() for tp in tps if self._sources.get(tp, Source()).state == LOADING}
        self._sources.update(gained)
        await wait_for_cancelled(handling)
        pending = await self._load_offsets(gained)
        if pending:
            # The rebalance does not wait for the retries.
            job = asyncio.create_task(self._retry_load_offsets(pending), eager_start=False)
            self.offset_loads.add(job)
            job.add_done_callback(self.offset_loads.discard)

    async def _retry_load_offsets(self, sources: dict[TP, Source]) -> None:
        while sources:
            await self._retry_consumer.wait_for_scan(RETRY_SECONDS)
            sources = await self._load_offsets(sources)

    def _current(self, sources: dict[TP, Source]) -> dict[TP, Source]:
        """Return those that have been neither revoked nor assigned again meanwhile."""
        return {tp: each for tp, each in sources.items() if self._context.is_owned(tp) and self._sources[tp] is each}

    async def _load_offsets(self, sources: dict[TP, Source]) -> dict[TP, Source]:
        """Fetch committed offsets and scan the retry topics. Return the partitions that need another attempt."""
        pending = set(self._current(sources))
        if not pending:
            return {}
        started_at = clock.now()
        try:
            known = await self._fetch_offsets(pending)
            if known is None:
                return {}
            unready = await self._retry_consumer.begin(known)
        except KielError as error:
            if self._context.is_halted:
                # A rebalance callback can outlive process() and its internal clients.
                return {}
            if is_final(error):
                self._context.stop(error)
                return {}
            self._context.errors.request_failed(_STEP, error, started_at)
            return self._current(sources)
        self._context.errors.succeeded(_STEP)
        for tp, source in self._current(sources).items():
            if tp in pending and tp not in unready:
                source.state = LOADED
                source.committed = known[tp]
                self._commit_start(tp)
                self._commit_backward_reset(tp)
        self._context.start_soon()
        return {tp: source for tp, source in self._current(sources).items() if source.state == LOADING}

    async def _fetch_offsets(self, tps: set[TP]) -> dict[TP, Committed | None] | None:
        """Return None if the consumer closes while the coordinator is unavailable. close() waits for this call."""
        client = self._group.client
        offsets = self._group.offsets
        fetching = futures.keep_quiet(offsets.fetcher.fetch(tps, client.api_timeout_ms / 1000.0))
        while not (fetching.done() or client.closing):
            await asyncio.wait([fetching], timeout=_CLOSE_SECONDS)
        if not fetching.done():
            # A start position that is already chosen can still be committed.
            await asyncio.wait([fetching], timeout=_CLOSE_SECONDS)
        return fetching.result() if fetching.done() else None

    def started(self, tp: TP, offset: int, timestamp: int | None) -> None:
        """StartPositions has chosen an offset. This listens to ``Assignment.positions.on_start``."""
        if tp in self._sources:
            self._commit_start(tp)
            self._commit_backward_reset(tp)

    def _commit_start(self, tp: TP) -> None:
        """Commit a loaded partition's start position without waiting for a fetch, because it may be paused."""
        source = self._sources[tp]
        start = self._group.starts.chosen(tp)
        reader = self._assignment.reader(tp)
        if source.state != LOADED or source.committed is not None or start is None:
            return
        if reader is None or reader.position is None or reader.progress.is_starting or not reader.is_in_use:
            return
        # A seek or a truncation may have moved the position back meanwhile.
        self._feeder.begin(tp, min(start, reader.position))
        self._committer.hurry()

    def _commit_backward_reset(self, tp: TP) -> None:
        """Commit a reset to the end without waiting for a record. The next owner would skip to the offset beyond it."""
        reader = self._assignment.reader(tp)
        if self._assignment.out_of_range.value != "nearest" or self._sources[tp].state == LOADING:
            return
        if reader is not None and reader.progress.is_at_backward_reset:
            self._feeder.move_back(tp, reader.position)
            self._committer.hurry()

    async def revoke(self, tps: Collection[TP]) -> None:
        """Revoke partitions gracefully: drain their handlers and commit the finished records."""
        revoked = {tp: self._sources.setdefault(tp, Source()) for tp in tps}
        seconds = self._drain_seconds()
        for source in revoked.values():
            source.is_revoked = True
            source.drain_end = clock.now() + seconds
        owned = self._tracker.of(revoked)
        tasks = self._tracker.close(owned)
        self._handlers.cancel_waiting(tasks)
        await self._drain(lambda: self._handlers.handling(tasks, has_returned=False), seconds)
        # Output in flight gets as long as the final commit.
        await self._drain(lambda: self._handlers.handling(tasks, has_returned=True), LAST_SECONDS)
        reason = _CLOSING if self._group.client.closing else _REVOKED % seconds
        await wait_for_cancelled(self._handlers.cancel(tasks, reason))
        for source in revoked.values():
            source.drain_end = clock.now() + LAST_SECONDS
        await self._drain(lambda: self._failure_policy.of(owned), LAST_SECONDS)
        self._tracker.leave_undecided(owned)
        await self._committer.commit_final()
        if self._group.client.closing and self._group.offsets.are_in_zookeeper:
            # These offsets have no metadata, so a later consume() cannot detect waiting retries.
            self._retry_consumer.warn_if_stranded()
        left = {tp for tp, source in revoked.items() if self._sources.get(tp) is source}
        self.drop({*left, *self._tracker.of(left)})
        for tp in left:
            del self._sources[tp]

    def _drain_seconds(self) -> float:
        """The drain and the later stages must all fit within the rebalance callback's timeout."""
        stages = 3 if isinstance(self._committer, TransactionalCommitter) else 2
        limit = self._group.ownership.callback_seconds - stages * LAST_SECONDS - CANCELLED_SECONDS
        return float(max(0.0, min(self._context.consumer.rebalance_drain_ms / 1000.0, limit)))

    def drain_seconds_left(self) -> float:
        """Return how long the current revocation, or one that starts now, waits for the calling handler or callback."""
        if self._failure_policy.may_be_caller:
            seconds = LAST_SECONDS
            tasks = [self._failure_policy.calling_task()]
        else:
            seconds = self._drain_seconds()
            tasks = [task for job in self._handlers.calling_jobs() for task in job.tasks]
        if any(task.partition.is_over for task in tasks):
            # The caller has outlasted its partition's revocation, and nothing waits for it any more.
            return 0.0
        tps = {task.partition.source for task in tasks}
        ends = [self._sources[tp].drain_end for tp in tps if tp in self._sources]
        end = min(clock.now() + seconds, self._group.ownership.commits_end, *ends)
        return float(end - clock.now())

    async def _drain(self, find: Callable[[], Collection[asyncio.Future[None]]], seconds: float) -> None:
        end = clock.now() + seconds
        await drain(find, lambda: min(end, self._group.ownership.commits_end))

    def topic_recreated(self, topic: str) -> None:
        """Discard the topic's state and running records, and commit offset 0.

        Otherwise the next owner would skip records because of the old topic's committed offsets.
        """
        sources = {tp: source for tp, source in self._sources.items() if tp[0] == topic and source.state != LOADING}
        self.abandon(sources, TOPIC_CHANGED)
        cluster = self._group.client.cluster
        for tp, source in sources.items():
            source.state = LOADED
            source.committed = None
            # Brokers reject commits for partitions that the new topic does not have.
            if tp[1] in cluster.topics.get(topic, ()):
                self._feeder.begin(tp, 0)
        self._context.start_soon()

    def abandon(self, tps: Collection[TP], reason: str) -> list[asyncio.Future[None]]:
        """Drop the partitions, cancel their handlers and ignore the outcomes. Return the handlers' Futures."""
        tasks = self._tracker.close([tp for tp in tps if self._tracker.has(tp)])
        self.drop(tps)
        return self._handlers.cancel(tasks, reason)

    def drop(self, tps: Collection[TP]) -> None:
        """Discard the records of these source or retry partitions."""
        self._tracker.drop([tp for tp in tps if self._tracker.has(tp)])
        self._retry_consumer.drop(tps)
        self._feeder.resume(tps)
        self._dropped.set()

    async def until_all_dropped(self) -> None:
        """Wait until no partition is tracked."""
        while self._tracker.sources():
            self._dropped.clear()
            await self._dropped.wait()
