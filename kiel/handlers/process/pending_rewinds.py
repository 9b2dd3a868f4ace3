"""Commits the rewinds that ``process()`` has not applied when it stops reading their partitions.

It applies a rewind when the first earlier record arrives, which a pause or a full buffer delays. Until then, the seek
stays in ``positions.sought``. These commits only move progress back, but retention can still overtake one before the
next owner fetches. That owner then resets the offset, and "latest" skips the whole backlog.

When it applies a rewind, kiel cancels the partition's handlers. It handles the earlier unfinished records, and every
record from the new position on. If a rebalance or ``close()`` comes first, kiel commits the rewind, unless it is to the
committed offset.

A forward seek is committed only after the buffered records finish, so a restart or a rewind can undo it. "Forward"
means beyond ``position()``, which moves back while kiel rereads a key's backlog.
"""

import asyncio
from collections.abc import Collection

from kiel.consuming.offsets import offsets
from kiel.coordination.group_context import GroupContext
from kiel.coordination.offsets.commits import Committed
from kiel.exc import KielError
from kiel.handlers.process.committer import Committer
from kiel.handlers.tracker import commit_metadata
from kiel.handlers.tracker.commit_metadata import CommitMetadata
from kiel.handlers.tracker.partition_state import NO_LIMIT
from kiel.protocol.list_offsets import EARLIEST
from kiel.runtime import escaping, futures
from kiel.type_aliases import TP

log = escaping.logger(__name__)

# How long their requests may take. A revocation still awaits a commit that was sent, like any other.
COMMIT_SECONDS = 2.0

_UNCONFIRMED = "group %s: the commit of the seek to %r timed out, so the next owner may not apply it"
_NOT_COMMITTED = "group %s: the seek to %r was not committed, so the next owner will not apply it: %s"


class PendingRewinds:
    def __init__(self, group: GroupContext, committer: Committer) -> None:
        self._group = group
        self._assignment = group.assignment
        self._committer = committer

    async def commit(self, tps: Collection[TP]) -> None:
        """Call this after the last ordinary commit of these partitions."""
        sought = self._assignment.positions.sought
        # The lookup of a log start offset can queue behind a fetch, which waits half of max_wait_time.
        seconds = COMMIT_SECONDS + self._group.client.max_wait_time / 2000.0
        # The application may seek again during a commit.
        while sought.keys() & tps:
            targets = {tp: sought.pop(tp) for tp in sought.keys() & tps}
            try:
                await asyncio.wait_for(self._commit(targets), seconds)
            except TimeoutError:
                log.warning(_UNCONFIRMED, self._group.name, targets)
                return
            except KielError as error:
                log.warning(_NOT_COMMITTED, self._group.name, targets, error)
                return

    async def _commit(self, targets: dict[TP, int]) -> None:
        offsets = self._group.offsets
        stored = await futures.shielded(offsets.fetcher.fetch(set(targets), COMMIT_SECONDS))
        rewinds = {}
        for tp, target in targets.items():
            progress = _rewound(stored[tp], target)
            if progress is not None:
                rewinds[tp] = progress
        if rewinds and self._assignment.out_of_range.value not in ("earliest", "nearest"):
            await self._discard_deleted(rewinds)
        # A later seek replaces this one.
        rewinds = {tp: progress for tp, progress in rewinds.items() if tp not in self._assignment.positions.sought}
        for tp, progress in rewinds.items():
            if not self._group.client.closing and self._assignment.reader(tp) is not None:
                self._assignment.positions.rewind(tp, progress.offset)
        if rewinds:
            await self._committer.commit_dropped(rewinds)

    async def _discard_deleted(self, rewinds: dict[TP, CommitMetadata]) -> None:
        """At an offset before the log start, the next owner would fail, or skip to the end."""
        lookup = offsets.ask(self._group.client, dict.fromkeys(rewinds, EARLIEST), False)
        starts, _ = await futures.shielded(lookup)
        for tp, start in starts.items():
            if isinstance(start, KielError):
                log.warning(_NOT_COMMITTED, self._group.name, {tp: rewinds.pop(tp).offset}, start)
            elif rewinds[tp].offset < start.offset:
                log.warning(_NOT_COMMITTED, self._group.name, {tp: rewinds.pop(tp).offset}, "it is out of range")


def _rewound(stored: Committed | None, target: int) -> CommitMetadata | None:
    """Return the stored progress before `target`, or None if no record from there on is finished."""
    if stored is None or target == stored.offset:
        # A program that restores the committed offset asks for no replay.
        return None
    progress = commit_metadata.read(stored.metadata or "", stored.offset, NO_LIMIT)
    if target >= max([progress.offset] + [stop for _, stop in progress.done]):
        return None
    return commit_metadata.truncated(progress, target)
