"""Which setting applies to a position that retention, a log truncation or a seek has made invalid.

A rewind does not repeat a reset. If a batch has expired, ``give_back()``, an aborted transaction and a cancelled
``process()`` resume at the reset's offset. From Kafka 2.8, so does a member with ``autocommit=False`` that gets its
partition back in a rebalance.
"""

from kiel.consuming.offsets.offsets import RESETS, OffsetAndTimestamp
from kiel.exc import NoOffsetsError
from kiel.protocol.list_offsets import LATEST
lazy from kiel.consuming.consumer_interface import Consumer


class OutOfRangePolicy:
    """The consumer's `out_of_range_reset`, or else its current `auto_offset_reset`."""

    def __init__(self, consumer: Consumer, out_of_range_reset: str | None) -> None:
        self._consumer = consumer
        self._out_of_range_reset = out_of_range_reset

    @property
    def value(self) -> str:
        return self._out_of_range_reset or self._consumer.auto_offset_reset or "earliest"

    @property
    def timestamp(self) -> int:
        """What a reset looks up. The log start offset is looked up after LATEST, and "nearest" needs both."""
        return LATEST if self.value == "nearest" else RESETS[self.value]

    def describe(self) -> str:
        """Name the setting that applies, and its value."""
        is_inherited = self._out_of_range_reset is None and self._consumer.auto_offset_reset is not None
        return '%s is "%s"' % ("auto_offset_reset" if is_inherited else "out_of_range_reset", self.value)

    def error(self, problem: str) -> NoOffsetsError:
        """Return the error of the value "none"."""
        error = NoOffsetsError("%s, and %s; call seek()" % (problem, self.describe()))
        error.permanent = True
        return error


def nearest(position: int, oldest: OffsetAndTimestamp, end: OffsetAndTimestamp) -> OffsetAndTimestamp:
    """Return the valid offset that is closest to `position`. Retention may have passed `end` since its lookup."""
    if min(position, end.offset) < oldest.offset:
        return oldest
    if position > end.offset:
        return end
    return OffsetAndTimestamp(position, -1)
