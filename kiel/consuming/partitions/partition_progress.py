"""The position of one partition, and how it got there."""

from typing import Any

from kiel.consuming.partitions.leader_epochs import LeaderEpochs
lazy from kiel.consuming.partitions.partition import Piece


class PartitionProgress:
    """Only its methods change it. Seek through the PartitionReader, which also discards the buffer."""

    def __init__(self) -> None:
        self.position: int | None = None  # the next offset to deliver, once it is known
        self.origin: int | None = None  # the position after the last seek
        self.reset: int | None = None  # the timestamp in ms, EARLIEST or LATEST that must be looked up
        self.reset_from: int | None = None  # the out-of-range offset that `reset` replaces
        self.is_starting = False  # the application may still choose the position, so nothing is fetched
        self.moves = 0  # the number of seeks
        self.taken_records = 0
        self.moved_at: float | None = None  # the time of the last delivery
        # (invalid offset, new offset, taken_records at that time)
        self._last_reset: tuple[int, int, int] | None = None
        self._epochs = LeaderEpochs()
        self.skipped: set[int] = set()  # the offsets that `on_error` has handled and a rewind may reach again

    # -- seeks and resets

    def set_starting(self, is_starting: bool) -> None:
        self.is_starting = is_starting

    def move(self, position: int | None, reset: int | None, epoch: int | None) -> None:
        """Seek to `position`, whose preceding record has `epoch`, or to the timestamp `reset`."""
        if reset is not None:
            self._last_reset = None
        self.moves += 1
        self.skipped.clear()
        self._epochs.move(self.position, position, epoch)
        self.position = position
        self.origin = position
        self.reset = reset
        self.reset_from = None

    def rewind(self, position: int) -> None:
        """Move back within the fetched records. That is not one of the ``moves``: a fetch in flight stays valid."""
        self._epochs.move(self.position, position)
        self.position = position
        self.origin = position

    def note_out_of_range(self, offset: int) -> None:
        """The pending ``reset`` replaces this offset."""
        self.reset_from = offset

    def note_reset(self, invalid: int, offset: int) -> None:
        """An offset reset or a log truncation replaces the position `invalid` with `offset`."""
        self._last_reset = invalid, offset, self.taken_records

    @property
    def expired_position(self) -> int | None:
        """The position that the last reset replaced with a later one, or None."""
        if self._last_reset is None:
            return None
        invalid, new, _ = self._last_reset
        return invalid if invalid < new else None

    @property
    def is_at_backward_reset(self) -> bool:
        """Whether the last reset moved the position back to where it is now."""
        if self._last_reset is None:
            return False
        invalid, new, _ = self._last_reset
        return self.position == new < invalid

    @property
    def has_lost_records(self) -> bool:
        """Whether the last reset was for a truncated or recreated log, whose offsets now belong to other records."""
        if self._last_reset is None:
            return False
        invalid, new, _ = self._last_reset
        return new <= invalid

    def forget_lost_records(self) -> None:
        """End ``has_lost_records`` if records of the new log have been delivered: later commits describe that log."""
        if self._last_reset is not None and self.has_lost_records and self.taken_records > self._last_reset[2]:
            self._last_reset = None

    def rewind_offset(self, offset: int) -> int:
        """Return where a rewind to a delivered `offset` resumes. Every rewind that can follow a reset asks this.

        An offset that the last reset left behind would cause another one, and "latest" would then skip more records.
        """
        if self._last_reset is None:
            return offset
        invalid, new, taken = self._last_reset
        has_expired = offset <= invalid < new
        is_truncated = new < offset <= invalid and self.taken_records == taken
        return new if has_expired or is_truncated else offset

    # -- delivery

    def take(self, piece: Piece, count: int) -> None:
        """Move past the next `count` records of the reader's current piece."""
        piece.start += count
        self.taken_records += count
        self.advance(piece.columns.offset(piece.start - 1) + 1, piece.batch.leader_epoch)

    def take_ahead(self, piece: Piece) -> Any:
        """Return the next Record of ``piece.ahead``, after at least one ``take`` from that piece."""
        record = piece.ahead.pop()
        piece.start += 1
        self.taken_records += 1
        self.position = record.offset + 1
        return record

    def advance(self, position: int, epoch: int) -> None:
        """Move forward to `position`, past records of this leader epoch."""
        if epoch != self._epochs.last:
            assert self.position is not None
            self._epochs.advance(self.position, epoch)
        self.position = position

    def note_skip(self, offset: int) -> None:
        self.skipped.add(offset)

    def forget_skips(self) -> None:
        """Call `on_error` again after a rewind, because a transaction may have undone its work."""
        self.skipped.clear()

    def forget_passed_skips(self) -> None:
        if self.skipped and self.position is not None:
            self.skipped = {each for each in self.skipped if each >= self.position}

    def note_delivery(self, now: float) -> None:
        self.moved_at = now

    # -- leader epochs

    @property
    def epoch(self) -> int:
        """The leader epoch of the record before the position, or UNKNOWN."""
        return self._epochs.last

    def epoch_before(self, offset: int) -> int:
        """Return the leader epoch of the record before `offset`, or UNKNOWN if that record was not delivered."""
        return self._epochs.before(offset, self.position)

    def note_truncation(self, end: int) -> None:
        """The leader lacks the records that were read from offset `end` on."""
        assert self.position is not None
        self._epochs.truncate(self.position, end)
