"""A seek whose offsets must be looked up first."""

from collections.abc import Callable, Iterator
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.runtime import escaping, futures
from kiel.runtime.handover import Handover
lazy from kiel.consuming.partition_source import PartitionSource
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.runtime.background_tasks import BackgroundTasks

type LookUp = Callable[[list[int]], Future[dict[int, int]]]

log = escaping.logger(__name__)


class PendingSeek:
    """Pauses its partitions until it has their offsets, so a failed or cancelled seek leaves the positions unchanged.

    It is in ``fetcher.seeks`` until ``done`` completes. This class is for a consumer without a group.

    :param partitions: None for all of the topic
    """

    def __init__(self, source: PartitionSource, topic: str, partitions: set[int] | None) -> None:
        self.topic = topic
        self.done = Handover()
        self.awaits_assignment = True
        self._source = source
        self._assignment = source.assignment
        self._fetcher = source.assignment.fetcher
        self._partitions = partitions
        self._superseded: set[int] = set()
        self._held: dict[int, PartitionReader] = {}

    def start(self, tasks: BackgroundTasks, assigned: Future[Any], look_up: LookUp) -> Future[None]:
        """Await `assigned`, then seek to the offsets that `look_up` finds. Returns ``done``."""
        self._fetcher.seeks.append(self)
        for reader in self._fetcher.readers.get(self.topic, {}).values():
            self.hold(reader)
        self.done.add_done_callback(lambda _: self._end())
        tasks.when_ended(self._run(assigned, look_up), lambda ended: futures.pass_on(ended, self.done))
        return self.done

    def hold(self, reader: PartitionReader) -> None:
        """Pause the reader if this seek will move it."""
        if reader.topic == self.topic and self._covers(reader.partition):
            self._held[reader.partition] = reader
            reader.set_paused(self, True)

    def supersede(self, partition: int) -> None:
        """A later seek has moved the partition."""
        self._superseded.add(partition)
        self._release(partition)

    def _covers(self, partition: int) -> bool:
        return partition not in self._superseded and (self._partitions is None or partition in self._partitions)

    @gen.coroutine
    def _run(self, assigned: Future[Any], look_up: LookUp) -> Any:
        yield assigned
        self.awaits_assignment = False
        if not self.done.done():
            partitions = [each for each in self._source.wanted(self.topic) if self._covers(each)]
            offsets = yield look_up(partitions)
            if not (partitions or self._superseded or self.done.done()):
                self._report_no_partitions()
            yield futures.in_slices(self._apply(offsets))

    def _report_no_partitions(self) -> None:
        """Without a group, the application has chosen the partitions itself, so it needs no warning."""

    def _apply(self, offsets: dict[int, int]) -> Iterator[None]:
        unassigned = []
        for partition, offset in sorted(offsets.items()):
            if self.done.done():
                return
            if self._covers(partition) and not self._move(partition, offset):
                unassigned.append(partition)
            yield None
        if unassigned:
            log.warning("the seek did not move %s%r, which were revoked during its lookup", self.topic, unassigned)

    def _move(self, partition: int, offset: int) -> bool:
        """Return False if the partition was revoked."""
        reader = self._assignment.reader((self.topic, partition))
        if reader is not None and reader is self._held.get(partition):
            self._assignment.positions.seek_after_lookup(reader, offset)
        elif not self._source.seek_unassigned(self.topic, partition, offset):
            return False
        self._fetcher.reset_gaps.discard(self.topic, partition)
        seeks = self._fetcher.seeks
        for earlier in seeks[: seeks.index(self)]:
            if earlier.topic == self.topic:
                earlier.supersede(partition)
        return True

    def _release(self, partition: int) -> None:
        if partition in self._held:
            self._held.pop(partition).set_paused(self, False)

    def _end(self) -> None:
        self._fetcher.seeks.remove(self)
        for partition in list(self._held):
            self._release(partition)
        self._fetcher.wake()
        self._fetcher.bells.ring(self.topic)


class MemberSeek(PendingSeek):
    """Leaves out a partition that is assigned during the lookup, because another member may have consumed it.

    :param is_in_callback: the caller runs for each assignment, so an empty one is no mistake
    """

    def __init__(self, source: PartitionSource, topic: str, partitions: set[int] | None, is_in_callback: bool) -> None:
        super().__init__(source, topic, partitions)
        self._is_in_callback = is_in_callback

    def _report_no_partitions(self) -> None:
        if not self._is_in_callback:
            log.warning(
                "the seek in topic %s moved nothing, because this member is assigned none of the requested partitions. "
                "Seek in post_rebalance_callback to move partitions as they are assigned, or move the whole group "
                "with `kiel groups reset`",
                self.topic,
            )

    def hold(self, reader: PartitionReader) -> None:
        if self.awaits_assignment:
            super().hold(reader)
