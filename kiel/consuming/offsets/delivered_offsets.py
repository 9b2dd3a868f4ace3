"""Tracks the records delivered since a transaction began or since the last offset commit."""

from collections.abc import Iterable, Sequence

lazy from kiel.type_aliases import TP

# The (partition, offsets) of a batch, in delivery order
type Runs = Sequence[tuple[int, Sequence[int]]]


class DeliveredOffsets:
    """The records delivered in a transaction.

    ``first`` is {(topic, partition): first delivered offset}. Revoked or recreated partitions move to ``gone``.
    ``delivered`` has the topics that were delivered since it was last cleared.
    """

    def __init__(self) -> None:
        self.first: dict[TP, int] = {}
        self.delivered: set[str] = set()
        self.gone: set[TP] = set()

    def note(self, topic: str, runs: Runs) -> None:
        """Record a delivery of [(partition, offsets)]."""
        for partition, offsets in runs:
            if offsets:
                # The position may have moved back, for example after log truncation.
                self.first[topic, partition] = min(offsets[0], self.first.get((topic, partition), offsets[0]))
                self.delivered.add(topic)

    def lose(self, tps: Iterable[TP]) -> None:
        """Mark partitions as revoked or recreated."""
        for tp in tps:
            if self.first.pop(tp, None) is not None:
                self.gone.add(tp)


class UncommittedOffsets:
    """Delivered records, acknowledged or not, whose offsets are not committed.

    ``first`` is {(topic, partition): first such offset}. Revoked or recreated partitions move to ``gone``, with their
    last delivered offset. ``rewound`` has the topics whose last batch will be redelivered because the previous
    transaction failed.
    """

    def __init__(self) -> None:
        self.first: dict[TP, int] = {}
        self.gone: dict[TP, int] = {}
        self._last: dict[TP, int] = {}
        self.rewound: set[str] = set()
        self.has_committed = False  # whether the application has ever committed a delivered record

    def note(self, topic: str, runs: Runs) -> None:
        """Record a delivery of [(partition, offsets)]."""
        self.rewound.discard(topic)
        for partition, offsets in runs:
            tp = topic, partition
            # The position may have moved back, for example after log truncation.
            if tp not in self.first or offsets[0] < self.first[tp]:
                self.first[tp] = offsets[0]
            self._last[tp] = offsets[-1]

    def committed(self, offsets: dict[TP, int]) -> None:
        """Record a commit of {(topic, partition): next offset}."""
        for tp, offset in offsets.items():
            if tp in self.first:
                self.has_committed = self.has_committed or offset > self.first[tp]
                self.first[tp] = max(self.first[tp], offset)
                if self._last[tp] < offset:
                    del self.first[tp], self._last[tp]
            if tp in self.gone and self.gone[tp] < offset:
                del self.gone[tp]

    def mark_for_redelivery(self, tp: TP, offset: int) -> None:
        """Record a rewind to `offset`. Earlier records still count as delivered."""
        if tp in self.first:
            self._last[tp] = min(self._last[tp], offset - 1)
            if self._last[tp] < self.first[tp]:
                del self.first[tp], self._last[tp]

    def lose(self, tps: Iterable[TP]) -> None:
        """Mark partitions as revoked or recreated."""
        for tp in tps:
            if self.first.pop(tp, None) is not None:
                self.gone[tp] = self._last.pop(tp)

    def revoke_batch(self, tps: Iterable[TP]) -> dict[TP, int]:
        """Mark the last batch of these partitions as revoked. Earlier records can still be committed.

        Returns ``first`` for those that have uncommitted records.
        """
        first = {tp: self.first[tp] for tp in tps if tp in self.first}
        self.gone.update((tp, self._last[tp]) for tp in first)
        return first

    def forget(self) -> None:
        """Discard all tracked offsets."""
        for each in self.first, self._last, self.gone:
            each.clear()
