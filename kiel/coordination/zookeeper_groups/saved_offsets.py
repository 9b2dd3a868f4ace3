"""Keeps a visitor's commits from skipping the records of a ZooKeeper group.

A visitor is a client that joins the group through Kafka without being the application, such as ``kcat -G``. Kafka then
accepts its commits, and rejects those of the GroupedConsumers.

1. When its commit is rejected, a member saves the application's last commit of each partition in ZooKeeper.
2. A member loads the saved commits of the partitions that it claims.
3. A saved commit replaces a fetched one that is a visitor's, unless that would skip records.
4. The partition's next successful commit deletes it.

Nothing is saved without a rejection. Other tools reset a stopped group with commits that look like a visitor's.

The committed offset stands if it has the metadata of the application's kiel consumer, ``kiel groups reset``, ``kiel
groups skip`` or Admin. It also stands with other non-empty metadata, if the GroupedConsumer passed its own too. After
any other commit, including those of ``kiel consume`` and ``kafka-consumer-groups.sh``, the partition resumes at the
lower of the two offsets, with a warning if that is the saved one.

Until the saved commit is deleted, also by a recommit, ``kiel groups lag`` and ``reset --by`` use the other client's
offset. A visitor can still take records from a stopped group, or from a member that stops without having tried to
commit since that client joined. kiel 0.20 ignores the saved commits.
"""

import json
from collections.abc import Collection, Iterable
from typing import Any, NamedTuple

from tornado import gen

from kiel.consuming.partitions.leader_epochs import UNKNOWN
from kiel.coordination.offsets import commit_tags
from kiel.coordination.offsets.commits import Committed
from kiel.runtime import escaping, futures
from kiel.runtime.log_once import LogOnce
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.type_aliases import TP
lazy from kiel.zookeeper.allocator import PartitionAllocator

log = escaping.logger(__name__)

RETRY_SECONDS = 1.0

# How long a revocation or close() waits for the writes
FLUSH_SECONDS = 2.0

IGNORED = (
    "group %s: ignoring offset %d of %s[%d], which a client other than the application has committed, and resuming at "
    "offset %d (further partitions are not logged). To skip these records, use `kiel groups reset`"
)

MALFORMED = "group %s: ignoring the malformed znode %s, and resuming at the committed offset. Delete the znode"


class SavedCommit(NamedTuple):
    """`custom_metadata`: the application passes its own commit metadata, so kiel's cannot identify its commits."""

    committed: Committed
    custom_metadata: bool

    def replaces(self, fetched: Committed) -> bool:
        metadata = fetched.metadata or ""
        if commit_tags.is_from_application(metadata) or metadata.startswith(commit_tags.SET_BY):
            return False
        if self.custom_metadata and commit_tags.is_custom(metadata):
            return False
        return bool(self.committed.offset <= fetched.offset)

    def encode(self) -> bytes:
        return json.dumps({**self.committed._asdict(), "custom_metadata": self.custom_metadata}).encode("ascii")


def decode(data: bytes) -> SavedCommit | None:
    """Return None for malformed data. Unknown fields are ignored."""
    try:
        fields = json.loads(data)
    except ValueError:
        return None
    match fields:
        case {"offset": int(offset), "leader_epoch": int(epoch), "metadata": str(text), "custom_metadata": bool(flag)}:
            return SavedCommit(Committed(offset, epoch, text), flag) if offset >= 0 else None
    return None


class SavedOffsets:
    """The saved commits of the partitions whose owner znodes this member has."""

    def __init__(self, group: GroupContext, allocator: PartitionAllocator) -> None:
        self._group = group
        self._allocator = allocator
        self._saved: dict[TP, SavedCommit] = {}
        self._unwritten: dict[TP, bytes | None] = {}  # None deletes the znode
        self._writing = futures.resolved(None)
        self._log_once = LogOnce(log)

    def save(self, tps: Iterable[TP]) -> None:
        """Kafka has rejected a commit. Call this before the partitions lose their commit state."""
        self._log_once.discard(IGNORED)
        for tp in tps:
            committed = self._last_commit(tp)
            if committed is not None:
                is_custom = self._group.offsets.has_custom_metadata or commit_tags.is_custom(committed.metadata)
                self._saved[tp] = SavedCommit(committed, is_custom)
                self._unwritten[tp] = self._saved[tp].encode()
        self._start_writing()

    def _last_commit(self, tp: TP) -> Committed | None:
        """A partition's start position stands in for a first commit that has not succeeded."""
        committed = self._group.offsets.commits.own(tp)
        if committed is not None:
            return committed._replace(metadata=committed.metadata or "")
        start = self._group.starts.chosen(tp) if self._group.used.includes(tp[0]) else None
        return None if start is None else Committed(start, UNKNOWN, "")

    @gen.coroutine
    def load(self, tps: Collection[TP]) -> Any:
        """Read the saved commits of newly claimed partitions. Return False if ZooKeeper has not responded."""
        # A write from before this member's session expired may still be pending.
        pending = {tp: self._unwritten[tp] for tp in tps if tp in self._unwritten}
        found = yield self._allocator._read_saved_offsets(tps)  # noqa: SLF001
        if found is None:
            return False
        self.forget(tps)
        for tp, data in (found | pending).items():
            saved = None if data is None else decode(data)
            if saved is not None:
                self._saved[tp] = saved
            elif data is not None:
                self._log_once.warning(MALFORMED, self._group.name, self._allocator.offset_store.path_of(tp))
        return True

    def effective(self, tp: TP, fetched: Committed) -> Committed:
        """Return the commit at which the application resumes, given the one that the coordinator has."""
        saved = self._saved.get(tp)
        if saved is None or not saved.replaces(fetched):
            return fetched
        if saved.committed.offset < fetched.offset:
            self._log_once.warning(IGNORED, self._group.name, fetched.offset, *tp, saved.committed.offset)
        return saved.committed

    def delete(self, tps: Iterable[TP]) -> None:
        """Kafka has stored this member's commit of these partitions."""
        if self._saved:
            for tp in tps:
                if self._saved.pop(tp, None) is not None:
                    self._unwritten[tp] = None
            self._start_writing()

    def forget(self, tps: Iterable[TP]) -> None:
        """Leave these partitions to their next owner. A late write can repeat records, but a late deletion skips."""
        for tp in tps:
            self._saved.pop(tp, None)
            if self._unwritten.get(tp) is None:
                self._unwritten.pop(tp, None)

    @gen.coroutine
    def flush(self, seconds: float = FLUSH_SECONDS) -> Any:
        """Wait for the pending writes, which the next owner must see."""
        if self._writing.done():
            return
        try:
            yield futures.within(min(seconds, FLUSH_SECONDS), self._writing)
        except gen.TimeoutError:
            text = "group %s: could not update the saved offsets in ZooKeeper in time; the next owner may not see them"
            log.warning(text, self._group.name)

    def _start_writing(self) -> None:
        if self._unwritten and self._writing.done():
            self._writing = self._write()
            self._group.tasks.spawn(self._writing)

    @gen.coroutine
    def _write(self) -> Any:
        while self._unwritten and not self._group.tasks.has_closed:
            changes = dict(self._unwritten)
            if (yield self._allocator._write_saved_offsets(changes)):  # noqa: SLF001
                self._unwritten = {
                    tp: data for tp, data in self._unwritten.items() if tp not in changes or changes[tp] != data
                }
            else:
                yield self._group.tasks.sleep_unless_closed(RETRY_SECONDS)
