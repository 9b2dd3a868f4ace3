"""Tracks the records delivered since a transaction began or since the last offset commit."""
from kiel.consuming.batch_task_tracker import BatchOwners

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Dict, Iterable, Sequence, Set, Tuple  # noqa: F401

    TP = Tuple[str, int]


class DeliveredOffsets(object):
    """The records delivered in a transaction.

    ``first`` is {(topic, partition): first delivered offset}. Revoked or recreated partitions move to ``gone``.
    ``delivered`` has the topics that were delivered since it was last cleared.
    """

    def __init__(self):
        # type: () -> None
        self.first = {}  # type: Dict[TP, int]
        self.delivered = set()  # type: Set[str]
        self.gone = set()  # type: Set[TP]

    def note(self, topic, runs):
        # type: (str, Iterable[Tuple[int, Sequence[int]]]) -> None
        """Record a delivery of [(partition, offsets)]."""
        for partition, offsets in runs:
            if offsets:
                self.first.setdefault((topic, partition), offsets[0])
                self.delivered.add(topic)

    def lose(self, tps):
        # type: (Iterable[TP]) -> None
        """Mark partitions as revoked or recreated."""
        for tp in tps:
            if self.first.pop(tp, None) is not None:
                self.gone.add(tp)


class Uncommitted(object):
    """Delivered records, acknowledged or not, whose offsets are not committed.

    ``first`` is {(topic, partition): first such offset}. Revoked or recreated partitions move to ``gone``, with their
    last delivered offset. ``rewound`` has the topics whose last batch will be redelivered because the previous
    transaction failed. ``owners`` tracks which task requested each batch.
    """

    def __init__(self):
        # type: () -> None
        self.first, self.gone = {}, {}  # type: Dict[TP, int], Dict[TP, int]
        self._last = {}  # type: Dict[TP, int]
        self.rewound = set()  # type: Set[str]
        self.owners = BatchOwners()

    def note(self, topic, runs):
        # type: (str, Iterable[Tuple[int, Sequence[int]]]) -> None
        """Record a delivery of [(partition, offsets)]."""
        self.rewound.discard(topic)
        for partition, offsets in runs:
            tp = topic, partition
            # The position may have moved back, for example after log truncation.
            if tp not in self.first or offsets[0] < self.first[tp]:
                self.first[tp] = offsets[0]
            self._last[tp] = offsets[-1]

    def committed(self, offsets):
        # type: (Dict[TP, int]) -> None
        """Record a commit of {(topic, partition): next offset}."""
        for tp, offset in offsets.items():
            if tp in self.first:
                self.first[tp] = max(self.first[tp], offset)
                if self._last[tp] < offset:
                    del self.first[tp], self._last[tp]
            if tp in self.gone and self.gone[tp] < offset:
                del self.gone[tp]

    def mark_for_redelivery(self, tp, offset):
        # type: (TP, int) -> None
        """Record a rewind to `offset`. Earlier records still count as delivered."""
        if tp in self.first:
            self._last[tp] = min(self._last[tp], offset - 1)
            if self._last[tp] < self.first[tp]:
                del self.first[tp], self._last[tp]

    def lose(self, tps):
        # type: (Iterable[TP]) -> None
        """Mark partitions as revoked or recreated."""
        for tp in tps:
            if self.first.pop(tp, None) is not None:
                self.gone[tp] = self._last.pop(tp)

    def forget(self):
        # type: () -> None
        """Discard all tracked offsets."""
        for each in self.first, self._last, self.gone:
            each.clear()
