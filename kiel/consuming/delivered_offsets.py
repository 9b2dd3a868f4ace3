"""What the application was handed out since a transaction has begun, or since its group has committed."""
from kiel.consuming.batch_owners import BatchOwners

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Dict, Iterable, Sequence, Set, Tuple  # noqa: F401

    TP = Tuple[str, int]


class DeliveredOffsets(object):
    """``first`` is {(topic, partition): the offset of its first record}; ``gone`` has those instead that aren't this
    consumer's any more, or not what they were. ``delivered`` has the topics that were delivered since it was cleared.
    """

    def __init__(self):
        # type: () -> None
        self.first = {}  # type: Dict[TP, int]
        self.delivered = set()  # type: Set[str]
        self.gone = set()  # type: Set[TP]

    def note(self, topic, runs):
        # type: (str, Iterable[Tuple[int, Sequence[int]]]) -> None
        """These were handed out: [(partition, offsets)]."""
        for partition, offsets in runs:
            if offsets:
                self.first.setdefault((topic, partition), offsets[0])
                self.delivered.add(topic)

    def lose(self, tps):
        # type: (Iterable[TP]) -> None
        """These have gone."""
        for tp in tps:
            if self.first.pop(tp, None) is not None:
                self.gone.add(tp)


class Uncommitted(object):
    """What the application was handed out, acknowledged or not, that its group hasn't committed.

    ``first`` is {(topic, partition): the offset of the first such record}; ``gone`` has the offset of the last one
    instead for those that aren't this consumer's any more, or not what they were. ``rewound`` has the topics whose last
    batch will be redelivered because the transaction before it failed, and ``owners`` knows who requested each batch.
    """

    def __init__(self):
        # type: () -> None
        self.first, self.gone = {}, {}  # type: Dict[TP, int], Dict[TP, int]
        self._last = {}  # type: Dict[TP, int]
        self.rewound = set()  # type: Set[str]
        self.owners = BatchOwners()

    def note(self, topic, runs):
        # type: (str, Iterable[Tuple[int, Sequence[int]]]) -> None
        """These were handed out: [(partition, offsets)]."""
        self.rewound.discard(topic)
        for partition, offsets in runs:
            tp = topic, partition
            # (Reading may have gone back, as where a new leader lacks records.)
            if tp not in self.first or offsets[0] < self.first[tp]:
                self.first[tp] = offsets[0]
            self._last[tp] = offsets[-1]

    def committed(self, offsets):
        # type: (Dict[TP, int]) -> None
        """The group has these: {(topic, partition): offset of the next record}."""
        for tp, offset in offsets.items():
            if tp in self.first:
                self.first[tp] = max(self.first[tp], offset)
                if self._last[tp] < offset:
                    del self.first[tp], self._last[tp]
            if tp in self.gone and self.gone[tp] < offset:
                del self.gone[tp]

    def come_again(self, tp, offset):
        # type: (TP, int) -> None
        """Reading goes on at `offset`. What lies before that was handed out all the same."""
        if tp in self.first:
            self._last[tp] = min(self._last[tp], offset - 1)
            if self._last[tp] < self.first[tp]:
                del self.first[tp], self._last[tp]

    def lose(self, tps):
        # type: (Iterable[TP]) -> None
        """These have gone."""
        for tp in tps:
            if self.first.pop(tp, None) is not None:
                self.gone[tp] = self._last.pop(tp)

    def forget(self):
        # type: () -> None
        """Nothing of it matters any more."""
        for each in self.first, self._last, self.gone:
            each.clear()
