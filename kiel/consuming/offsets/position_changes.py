"""Moves a consumer's partitions, and applies each move to its delivered and acknowledged offsets."""

from collections.abc import Callable

lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.type_aliases import TP


class PositionChanges:
    """``sought`` is {tp: the offset of the application's last seek}. An engine may remove those that it has applied.

    The listeners in ``on_start`` get (tp, offset, timestamp) when a starting offset is resolved from a timestamp.
    """

    def __init__(self, assignment: Assignment) -> None:
        self._assignment = assignment
        self._fetcher = assignment.fetcher
        self.sought: dict[TP, int] = {}
        self.on_start: list[Callable[[TP, int, int | None], None]] = []
        self._rewinding: TP | None = None

    def needs_position(self, tp: TP) -> bool:
        """Whether the partition has no position and no pending offset reset."""
        reader = self._assignment.reader(tp)
        return reader is not None and reader.position is None and reader.progress.reset is None

    def start_at(self, tp: TP, offset: int, leader_epoch: int | None = None) -> None:
        """Start at `offset`. If the previous record's `leader_epoch` is known, check for log truncation first."""
        reader = self._assignment.assigned_reader(tp)
        reader.seek(offset, leader_epoch)
        reader.follow_leader(reader.leader.epoch)
        self._fetcher.wake()

    def start_by(self, tp: TP, timestamp: int) -> None:
        """Start at `timestamp`: milliseconds, EARLIEST or LATEST."""
        self._assignment.assigned_reader(tp).seek_by(timestamp)
        self._fetcher.wake()

    def started(self, tp: TP, offset: int, timestamp: int | None) -> None:
        """Notify listeners that `timestamp` resolved to the starting `offset`. It is None for an offset reset."""
        self._end_batch_at(tp, offset)
        if timestamp is None and self._assignment.batches.acknowledged.get(tp[0], {}).get(tp[1], 0) > offset:
            # An application that stores this offset would skip the records that are written up to it.
            self._assignment.acknowledge(tp[0], {tp[1]: offset})
        if not self._assignment.starting.postpone(self._assignment.assigned_reader(tp), offset, timestamp):
            for listener in self.on_start:
                listener(tp, offset, timestamp)

    def seek(self, reader: PartitionReader, offset: int) -> None:
        """Move a partition at the application's request. That ends its part of the batch, and acknowledges `offset`."""
        tp = reader.topic, reader.partition
        if tp != self._rewinding:
            offset = self._limit_seek(reader, offset)
            if reader.progress.is_starting:
                # The application restores a stored offset, so the engine keeps the finished records that follow it.
                self.sought.pop(tp, None)
            elif offset != reader.position:
                self._note_seek(reader, offset)
            elif self._assignment.engine.tracks_offsets:
                # Nothing moves, and the engine has no batch to end, so the prefetched records stay.
                return
        self._move(reader, offset)

    def seek_after_lookup(self, reader: PartitionReader, offset: int) -> None:
        """Like ``seek``, for an offset that the broker has reported."""
        offset = self._limit_seek(reader, offset)
        if offset != reader.position or reader.progress.taken_records:
            self._note_seek(reader, offset)
        self._move(reader, offset)

    def _limit_seek(self, reader: PartitionReader, offset: int) -> int:
        if reader.position is None:
            return offset
        return self._assignment.engine.limit_seek((reader.topic, reader.partition), reader.position, offset)

    def _note_seek(self, reader: PartitionReader, offset: int) -> None:
        """An engine that tracks offsets needs a forward seek only if it replaces a pending rewind."""
        tp = reader.topic, reader.partition
        is_forward = reader.position is not None and offset >= reader.position
        if not self._assignment.engine.tracks_offsets or tp in self.sought or not is_forward:
            self.sought[tp] = offset

    def forget_passed_seeks(self) -> None:
        """Keep only the seeks after which the application has received no record."""
        for (topic, partition), offset in list(self.sought.items()):
            # The application may have committed explicit offsets instead of acknowledging its batch.
            has_batch = partition in self._assignment.batches.unacked(topic)
            if has_batch or self._assignment.batches.acknowledged.get(topic, {}).get(partition) != offset:
                del self.sought[topic, partition]

    def _move(self, reader: PartitionReader, offset: int) -> None:
        topic, partition = reader.topic, reader.partition
        if (topic, partition) == self._rewinding:
            reader.rewind(offset)
            reader.progress.forget_skips()
        else:
            reader.seek(offset)
        self._fetcher.wake()
        self._assignment.batches.seek((topic, partition), offset)
        self._assignment.acknowledge(topic, {partition: offset})

    def rewind(self, tp: TP, offset: int) -> None:
        """Move an assigned partition for kiel's own reasons, through the consumer's ``seek``, which may be overridden.

        The partition moves to `offset` whatever an override does, or else records would be lost.
        """
        reader = self._assignment.assigned_reader(tp)
        moves = reader.progress.moves
        self._rewinding = tp
        try:
            self._assignment.overrides.seek(tp[0], tp[1], offset)
            if reader.progress.moves == moves or reader.position != offset:
                self._move(reader, offset)
        finally:
            self._rewinding = None

    def supersede_seeks(self, topic: str, partition: int) -> None:
        """The application has moved the partition, so its earlier seeks must not."""
        if (topic, partition) == self._rewinding:
            return
        self._fetcher.reset_gaps.discard(topic, partition)
        reader = self._assignment.reader((topic, partition))
        is_starting = reader is not None and reader.progress.is_starting
        for seek in self._fetcher.seeks:
            # A callback that restores stored offsets is part of the assignment that the seek awaits.
            if seek.topic == topic and not (is_starting and seek.awaits_assignment):
                seek.supersede(partition)

    def rewind_offsets(self, offsets: dict[TP, int]) -> dict[TP, int]:
        """Return where the assigned ones of these partitions resume when they are rewound to these offsets."""
        readers = {tp: self._assignment.reader(tp) for tp in offsets}
        return {tp: reader.progress.rewind_offset(offsets[tp]) for tp, reader in readers.items() if reader is not None}

    def skip_committed(self, tp: TP, offset: int) -> None:
        """The application has committed `offset` for a revoked batch, so the records before it are not redelivered."""
        reader = self._assignment.reader(tp)
        if reader is not None and reader.position is not None and reader.position < offset:
            reader.seek(offset)
            self._fetcher.wake()

    def committable_after_reset(self, tp: TP, offset: int) -> int:
        """Return the `offset` of a reset, or that of an earlier, retained and unacknowledged record."""
        topic, partition = tp
        if partition not in self._assignment.batches.unacked(topic):
            return offset
        first = self._assignment.batches.open[topic].first_offset(partition)
        if first is None:
            return offset
        return min(offset, self._assignment.assigned_reader(tp).progress.rewind_offset(first))

    def resume_after_truncation(self, tp: TP, offset: int, leader_epoch: int) -> None:
        """Move back to the truncation `offset`. It may be committed only if the records before it are acknowledged."""
        reader = self._assignment.assigned_reader(tp)
        handled = self._assignment.batches.acknowledged.get(tp[0], {}).get(tp[1], reader.progress.origin)
        reader.progress.note_reset(reader.position, offset)
        reader.seek(offset, leader_epoch)
        reader.trust_leader()
        self._end_batch_at(tp, offset)
        self._assignment.acknowledge(tp[0], {tp[1]: min(handled, offset)})

    def _end_batch_at(self, tp: TP, offset: int) -> None:
        if tp in self.sought:
            self.sought[tp] = offset
        self._assignment.batches.truncate(tp, offset)

    def epoch_before(self, tp: TP, offset: int) -> int:
        """Return the leader epoch of the record before `offset`, to be committed with it (KIP-320).

        It is -1 if this consumer did not deliver that record, or the record has no epoch.
        """
        reader = self._assignment.reader(tp)
        return -1 if reader is None else reader.progress.epoch_before(offset)
