"""Commits the RecordTracker's offsets and metadata when they change."""

import asyncio
from collections.abc import Callable

from kiel.consuming.partitions.leader_epochs import UNKNOWN
from kiel.coordination.offsets.commits import Committed
from kiel.exc import ClosedError, CommitFailedError, FencedError, KielError, TransactionAbortedError
from kiel.handlers.process.context import GroupProcessingContext
from kiel.handlers.process.transactional_output import Outbox
from kiel.handlers.tracker import commit_metadata
from kiel.handlers.tracker.commit_metadata import CommitMetadata
from kiel.handlers.tracker.partition_state import Commit
from kiel.runtime import clock, escaping, futures
from kiel.runtime.stored_errors import reset_traceback
from kiel.type_aliases import TP
lazy from kiel.coordination.offsets.group_offsets import GroupOffsets

log = escaping.logger(__name__)

# The timeout of one commit. It is short because the offsets may become stale and a rebalance may await the next commit.
COMMIT_SECONDS = 1.0

# The longest commit interval while something waits for the commit: a transaction's output, or a partition's records
AWAITED_INTERVAL_SECONDS = 0.1

# The backoff after a failed commit
RETRY_SECONDS = 0.2

_STEP = "offset commit"
_METADATA_TOO_LARGE = "OFFSET_METADATA_TOO_LARGE"

# How long the final commit before a revocation is retried
LAST_SECONDS = 3.0

# How long to wait for metadata that exceeds the brokers' limit to shrink as records finish
TOO_LONG_SECONDS = 30.0

# Metadata of this length lists a few finished ranges, and half of it lists none. Halving the limit stops here.
SHORT_CHARACTERS = 40


class Committer:
    """Commits offsets without transactions. It leaves out unreadable topics, whose commits the broker would deny."""

    def __init__(self, context: GroupProcessingContext) -> None:
        self._consumer = context.consumer
        self._group = context.group
        self._tracker = context.tracker
        self._errors = context.errors
        self._lock = asyncio.Lock()
        self._changed = asyncio.Event()
        self._hurried = asyncio.Event()
        self._awaited = asyncio.Event()

    @property
    def _offsets(self) -> GroupOffsets:
        """The consumer has them only once it is connected."""
        return self._group.offsets

    def wake(self) -> None:
        """Signal that there may be something to commit."""
        self._changed.set()

    def shorten_interval(self) -> None:
        """Signal that something waits for the next commit."""
        self._awaited.set()

    def hurry(self) -> None:
        """Skip the commit interval: a start position must be stored, or a transaction must be aborted."""
        self._hurried.set()
        self.shorten_interval()
        self.wake()

    async def run(self, committed: Callable[[], None]) -> None:
        """Commit changes at the commit interval. Call `committed` afterwards to start waiting records."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            self._hurried.clear()
            self._awaited.clear()
            interval = self._consumer.auto_commit_interval_ms / 1000.0
            shortest = min(interval, AWAITED_INTERVAL_SECONDS)
            started_at = clock.now()
            try:
                await self._commit()
                self._errors.succeeded(_STEP)
            except KielError as error:
                # A rebalance is no fault, also if it has aborted the commit's transaction.
                cause = error.cause if isinstance(error, TransactionAbortedError) else error
                if not isinstance(cause, CommitFailedError):
                    self._errors.request_failed(_STEP, error, started_at, shortest)
                self._changed.set()
                self.shorten_interval()
                await asyncio.sleep(RETRY_SECONDS)
                if any(self._offsets.start_commits.uncommitted()):
                    self.hurry()
            committed()
            await futures.until_set(self._hurried, shortest)
            if not self._is_awaited():
                await futures.until_set(self._awaited, interval - shortest)

    def _is_awaited(self) -> bool:
        return self._tracker.needs_early_commit

    async def commit_final(self) -> None:
        """Commit finished records before their partitions are revoked."""
        end = clock.now() + LAST_SECONDS
        while True:
            try:
                return await self._commit()
            except KielError as error:
                if isinstance(error, (ClosedError, CommitFailedError, FencedError)) or clock.now() > end:
                    text = "group %s: the final offset commit failed; uncommitted records will be redelivered: %s"
                    log.warning(text, self._group.name, error)
                    return
                await asyncio.sleep(RETRY_SECONDS)

    async def commit_dropped(self, progress: dict[TP, CommitMetadata]) -> None:
        """Commit partitions that are still assigned but no longer tracked. This uses no transaction."""
        limit = self._tracker.max_characters
        texts = {
            tp: self._metadata(tp, each.offset, commit_metadata.write(each, limit)) for tp, each in progress.items()
        }
        offsets = {tp: each.offset for tp, each in progress.items()}
        await futures.shielded(self._offsets.explicit.commit(offsets, texts, LAST_SECONDS))

    async def _commit(self) -> None:
        async with self._lock:
            await self._commit_now()

    def _pending(self) -> dict[TP, Commit]:
        unreadable = self._errors.unreadable()
        if unreadable:
            self._offsets.start_commits.exclude_unreadable(unreadable)
        return self._tracker.commits(unreadable)

    def _metadata(self, tp: TP, offset: int, text: str) -> str:
        """Return the metadata to send for the tracker's `text`. Finished records take precedence over the tags."""
        return self._offsets.metadata.tagged(tp, offset, text, self._tracker.max_characters)

    async def _commit_now(self) -> None:
        pending = self._pending()
        if not pending:
            return
        # Without topic ids, a deleted topic's commit could succeed for its replacement and skip the new records.
        errors = {tp: self._group.assignment.vanished(tp[0]) for tp in pending}
        pending = {tp: commit for tp, commit in pending.items() if errors[tp] is None}
        texts = {tp: self._metadata(tp, commit.offset, commit.text) for tp, commit in pending.items()}
        offsets = {tp: commit.offset for tp, commit in pending.items()}
        done: set[TP] = set()
        try:
            await self._offsets.explicit.commit(offsets, texts, COMMIT_SECONDS, done)
        finally:
            # A failed partition does not block the others.
            self._confirm({tp: pending[tp] for tp in done}, texts)
        for error in filter(None, errors.values()):
            raise reset_traceback(error)

    def _confirm(self, pending: dict[TP, Commit], texts: dict[TP, str]) -> None:
        refused = self._offsets.refused_metadata_length
        if refused is not None and refused <= self._tracker.max_characters:
            # The brokers' metadata limit is below the default, so the offset was committed without metadata.
            self._tracker.limit_metadata(max(refused // 2, min(refused - 1, SHORT_CHARACTERS)))
            self._changed.set()
        for tp, commit in pending.items():
            if refused is None or not commit.text or len(texts[tp]) < refused:
                self._tracker.confirm(tp, commit)


class TransactionalCommitter(Committer):
    """Commits offsets in the same transaction as the records' output in `outbox`.

    The metadata must therefore list every finished record. The first commit, before any handler starts, is padded to
    the maximum length to discover the brokers' limit.
    """

    def __init__(self, context: GroupProcessingContext, outbox: Outbox) -> None:
        super().__init__(context)
        self._outbox = outbox
        self._is_known = False  # whether the brokers' metadata limit is known
        self._refused_since: float | None = None

    def _is_awaited(self) -> bool:
        """Consumers see the output only after the commit."""
        return True

    async def commit_final(self) -> None:
        try:
            # A commit in flight continues after the timeout; see _commit.
            await asyncio.wait_for(super().commit_final(), LAST_SECONDS)
        except TimeoutError:
            text = "group %s: the outcome of the final transaction is unknown; uncommitted records will be redelivered"
            log.warning(text, self._group.name)

    async def _commit(self) -> None:
        # A cancelled commit could still take effect, so it runs to completion.
        await futures.shielded(asyncio.ensure_future(super()._commit()))

    async def _commit_now(self) -> None:
        offsets = self._offsets
        pending: dict[TP, Commit] = {}
        sent: dict[TP, Commit] = {}
        tenures: dict[TP, int] = {}

        def make() -> dict[TP, Commit]:
            nonlocal pending, sent, tenures
            pending = self._pending()
            tenures = offsets.commits.tenures(pending)
            sent = {tp: Commit(offset, self._metadata(tp, offset, text)) for tp, (offset, text) in pending.items()}
            if pending and not self._is_known:
                tp = next(iter(pending))
                sent[tp] = self._padded(tp, pending[tp])
            return sent

        while True:
            try:
                await self._outbox.commit(make)
                break
            except TransactionAbortedError as error:
                if getattr(error.cause, "name", None) != _METADATA_TOO_LARGE:
                    raise
                if not self._lower_limit(max(len(commit.text) for commit in pending.values())):
                    raise
            finally:
                offsets.refresh.end_transaction(pending)
        if pending:
            self._is_known = True
            self._refused_since = None
        commits = {tp: Committed(commit.offset, UNKNOWN, commit.text) for tp, commit in sent.items()}
        offsets.transaction_committed(commits, stale={tp for tp in commits if not offsets.commits.stands(tp, tenures)})
        for tp, commit in pending.items():
            self._tracker.confirm(tp, commit)

    def _padded(self, tp: TP, commit: Commit) -> Commit:
        """Return the commit with its metadata padded to the maximum length."""
        offset = commit.offset
        limit = self._tracker.max_characters
        text = commit.text or commit_metadata.write(CommitMetadata(offset, 0, [], {}), limit, is_required=True)
        metadata = self._metadata(tp, offset, text)
        return Commit(offset, commit_metadata.padded(metadata, limit) if text else metadata)

    def _lower_limit(self, longest: int) -> bool:
        """Lower the metadata limit and return whether to retry immediately. `longest` is the unpadded length."""
        limit = self._tracker.max_characters
        if not self._is_known and longest < limit:
            self._tracker.limit_metadata(limit // 2)
            return True
        # Finished records cannot be omitted. The lower limit blocks records that would lengthen the metadata, and
        # running ones may shorten it.
        self._tracker.limit_metadata(min(limit, longest // 2))
        now = clock.now()
        if self._refused_since is None:
            self._refused_since = now
        elif now - self._refused_since > TOO_LONG_SECONDS:
            text = "group %s: process() needs %d characters of commit metadata, more than the brokers accept; "
            text += "raise their offset.metadata.max.bytes (default 4096)"
            self._outbox.fail(KielError(text % (self._group.name, longest)))
        return False
