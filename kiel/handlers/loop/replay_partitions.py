"""The partitions of ``retry.GROUP.TOPIC.0s`` that a member reads, because it owns the same ones of the source topic."""

import asyncio
from collections.abc import Iterable, Iterator

from kiel.clients.internal import internal_api
from kiel.coordination.partition_lists import PARTITIONS_PER_REQUEST, chunks, sort
from kiel.exc import KielError
from kiel.handlers.loop.replay_reader import ReplayReader
from kiel.handlers.loop.replayed_offsets import ReplayedOffsets
from kiel.handlers.process.retry_topic_reader import PARTITIONS_PER_STEP
from kiel.runtime import futures
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.commits import Commits
lazy from kiel.handlers.loop.consume_loop import ConsumeLoop
lazy from kiel.handlers.loop.loop_batch import LoopBatch
lazy from kiel.type_aliases import TP


class ReplayPartitions:
    """Follows the member's partitions of `topic` in the replay topic `name`. ``loop`` handles their records."""

    def __init__(self, group: GroupContext, topic: str, name: str) -> None:
        self.topic = topic
        self.name = name
        self.loop: ConsumeLoop | None = None
        self.reader: ReplayReader | None = None
        self.is_deleted = False  # whether the topic was deleted or recreated, until it is read again
        self._group = group
        self.assignment = group.assignment  # the member's
        # {replay partition: the reader of its source}. Each assignment of a partition has a new one.
        self.sources: dict[TP, PartitionReader] = {}
        self.changed = asyncio.Event()  # set when the member's partitions may have changed
        self.replayed = ReplayedOffsets()
        self.before_transaction: dict[TP, int] = {}  # the acknowledged offsets that the open transaction found
        self.lost: set[TP] = set()  # source partitions that were revoked with uncommitted replayed records

    @property
    def reading(self) -> Assignment:
        assert self.reader is not None
        return internal_api.assignment(self.reader)

    @property
    def _commits(self) -> Commits:
        return self._group.offsets.commits

    # -- starting

    def owned(self) -> dict[TP, PartitionReader]:
        """Return what ``sources`` would be if the replay topic had every partition."""
        readers = self.assignment.fetcher.readers
        withheld = self._group.ownership.withheld if self.topic in readers else ()
        sources = readers.get(self.topic, {}).items()
        return {(self.name, each): reader for each, reader in sources if (self.topic, each) not in withheld}

    async def begin(self) -> None:
        """Start to read the owned partitions that exist."""
        if self.reader is None:
            self.reader = ReplayReader(self._group, self.topic, self._may_commit, self.remember_batch)
            self.reader.on_topic_recreated(lambda _: self.forget_topic())
            self._group.tasks.on_close(self.reader.close)
        await self.reader.connect()
        # The topic may have gained partitions.
        await self.reader.cluster.heal()
        owned = self.owned()
        for tps in chunks(sort(owned.keys() - self.sources.keys()), PARTITIONS_PER_REQUEST):
            await self._begin(self.reader, {tp: owned[tp] for tp in tps})

    async def _begin(self, reader: ReplayReader, sources: dict[TP, PartitionReader]) -> None:
        """Commit the start offsets first, which proves to ``kiel replay`` that the group may read the topic."""
        found = await reader.committed_and_extents(sources)
        owned = self.owned()
        starts = {}
        for tp, (committed, _, end) in found.items():
            if owned.get(tp) is sources[tp]:
                self.sources[tp] = sources[tp]
                # An offset beyond the end is that of a deleted topic.
                starts[tp] = 0 if committed is None or committed.offset > end else committed.offset
        if not starts:
            return
        self.is_deleted = False
        self._commits.hold(starts)
        tenures = self._commits.tenures(starts)
        explicit = self._group.offsets.explicit
        try:
            await futures.shielded(explicit.commit(starts, None, reader.api_timeout_ms / 1000.0))
        except KielError, asyncio.CancelledError:
            self._drop(starts)
            raise
        await futures.shielded(futures.in_slices(self._assign(reader, starts, tenures)))

    def _assign(self, reader: ReplayReader, starts: dict[TP, int], tenures: dict[TP, int]) -> Iterator[None]:
        for some in chunks(sort(starts), PARTITIONS_PER_STEP):
            held = {tp: starts[tp] for tp in some if self._commits.stands(tp, tenures)}
            reader.assign(held)
            self.follow([(self.topic, partition) for _, partition in held])
            yield None

    def _may_commit(self, tp: TP) -> bool:
        return tp in self.sources and self._group.may_commit((self.topic, tp[1]))

    # -- following the source partitions

    def follow(self, tps: Iterable[TP]) -> None:
        """These partitions of the member were assigned, revoked, withheld, paused or resumed."""
        self.changed.set()
        if self.reader is None:
            return
        gone = []
        partitions: dict[bool, list[int]] = {True: [], False: []}  # by whether they are paused
        for topic, partition in tps:
            source = self.sources.get((self.name, partition))
            if topic != self.topic or source is None:
                continue
            if self.assignment.reader((topic, partition)) is source:
                partitions[not self.assignment.fetcher.may_deliver((topic, partition))].append(partition)
            else:
                gone.append((self.name, partition))
        self._drop(gone)
        for is_paused, each in partitions.items():
            if each:
                self.reader.set_paused(self.name, each, is_paused)

    def _drop(self, tps: Iterable[TP]) -> None:
        gone = [tp for tp in tps if tp in self.sources]
        if self.reader is None or not gone:
            return
        self.lost.update((self.topic, partition) for _, partition in filter(self._commits.is_queued, gone))
        for tp in gone:
            del self.sources[tp]
        self.reader.unassign(gone)

    def release(self) -> None:
        """Stop reading and committing. A running loop resumes at the committed offsets."""
        self._drop(self.sources)

    def forget_topic(self) -> None:
        """The replay topic was deleted or recreated."""
        self.is_deleted = True
        self.release()
        self.replayed = ReplayedOffsets()
        if self.reader is not None and not self.reader.closing:
            self.reader.forget(self.name)

    # -- their batches and offsets

    @property
    def running_batch(self) -> LoopBatch | None:
        return self.loop.batch if self.loop is not None and self.loop.batch.is_running else None

    def remember_batch(self) -> None:
        if self.loop is not None and self.loop.options.wants_records:
            self.replayed.add(self.loop.batch)

    def unacknowledged(self) -> set[TP]:
        """Return the source partitions of the delivered batch."""
        unacked = self.reading.batches.unacked(self.name) if self.sources else ()
        return {(self.topic, partition) for partition in unacked}

    def uncommitted(self) -> dict[TP, int]:
        """Return the acknowledged offsets of the replay partitions that await a commit."""
        pending = self._commits.uncommitted() if self.sources else {}
        return {tp: offset for tp, offset in pending.items() if tp in self.sources}

    def stored(self, tp: TP) -> int:
        """Return the committed offset of a replay or source partition, or 0."""
        stored = self._commits.stored(tp)
        return 0 if stored is None else int(stored.offset)
