"""Where records without a key go: to one partition for a while, and then to another one (KIP-480, KIP-794).

A turn ends when its batch has gone or is full, and else after some milliseconds, so that a partition doesn't get more
where batches wait longer. The chance to have the next turn is the less the more bytes a partition holds that aren't
acknowledged, and the more it got lately. So all get as many bytes, but for those that are behind.

Partitions that are late are passed over while there is another one: a batch was sent there, or their broker owes an
answer, for longer than Availability's time-out.
"""
from kiel.producing.batching import NEVER

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Dict, List, Optional, Set, Tuple  # noqa: F401

    from kiel.producing.batch import Batch  # noqa: F401
    from kiel.producing.batching import Accumulator  # noqa: F401
    from kiel.producing.broker_availability import Availability  # noqa: F401

# How long a turn takes at most, beside the time for which batches linger.
TURN_SECONDS = 0.005

# So many partitions are compared for each turn; where all of them are late more, until all are taken to be.
_COMPARED = 8
_MOST_COMPARED = 160

# What a partition got counts half after so many seconds.
_HALF_LIFE = 10.0

# The chance of the partition with the highest load, as a part of that of one without any.
_LEAST_CHANCE = 1 / 32.0

# The partition that had the last turn has another one if it is behind by so many of them.
_BEHIND = 3


class StickyState(object):
    """Which ``partition`` of a topic has its turn, or had the last one.

    ``batch`` is what records of this turn are in, and others may follow (Accumulator.join); None when it is over.
    ``size`` is how many bytes the last turn has brought.
    """

    __slots__ = ("partition", "batch", "ends_at", "size", "_got", "_faded_at")

    def __init__(self):
        # type: () -> None
        self.partition, self.batch = None, None  # type: Any, Optional[Batch]
        self.ends_at, self.size = 0, 0  # type: float, int
        # {partition: bytes that it got, or None if it was late since}
        self._got, self._faded_at = {}, 0  # type: Dict[int, Optional[float]], float

    def end(self):
        # type: () -> None
        """Count what the partition got; the next record begins another turn."""
        if self.batch is not None:
            self.size = self.batch.builder.size - self.batch.counted_bytes
            self._got[self.partition] = self._got_by([self.partition])[0] + self.size
            self.batch.counted_bytes += self.size
            self.batch = None

    def fade(self, now):
        # type: (float) -> None
        """Have what partitions got count the less the longer it is ago."""
        if now - self._faded_at >= 1:
            factor = 0.5 ** min((now - self._faded_at) / _HALF_LIFE, 100)
            self._got = {partition: got and got * factor for partition, got in self._got.items()}
            self._faded_at = now

    def pass_over(self, partition):
        # type: (int) -> None
        """It is late. What it doesn't get for that isn't made up later, or it would be flooded."""
        self._got[partition] = None

    def loads(self, held):
        # type: (List[Tuple[int, float]]) -> List[Tuple[int, float]]
        """[(partition, load)] of [(partition, bytes that it holds)]."""
        got = self._got_by([partition for partition, _ in held])
        return [(partition, size + each) for (partition, size), each in zip(held, got)]

    def _got_by(self, partitions):
        # type: (List[int]) -> List[float]
        got = [self._got.get(partition, 0) for partition in partitions]  # type: List[Any]
        if None in got:
            known = [each for each in self._got.values() if each is not None]
            mean = sum(known) / len(known) if known else 0
            got = [mean if each is None else each for each in got]
        return got


def draw(loads, last, size, chance):
    # type: (List[Tuple[int, float]], Optional[int], float, float) -> int
    """One of the partitions in [(partition, load)]: the higher its load, the less its chance.

    The one that had the `last` turn, of `size` bytes, has hardly ever the next one too.
    """
    highest = max(load for _, load in loads) or 1
    weights = [
        max(0, highest - load - _BEHIND * size) if partition == last else highest - load + highest * _LEAST_CHANCE
        for partition, load in loads
    ]
    left = chance * sum(weights)
    for (partition, _), weight in zip(loads, weights):
        left -= weight
        if left < 0:
            break
    return partition


class StickyPartitioner(object):
    """Gives turns to the partitions of topics.

    A topic has a ``name``, its ``turn``, and lists of its ``partitions`` and of those that have a leader, ``led``.

    :param accumulator: what has the partitions' batches
    :param availability: what knows of their brokers
    :param leader: (topic's name, partition) -> broker id or None
    :param linger: the seconds for which batches wait for more records
    :param chance: gives a number from 0 up to 1
    """

    def __init__(self, accumulator, availability, leader, linger, chance):
        # type: (Accumulator, Availability, Callable[[str, int], Any], float, Callable[[], float]) -> None
        self.availability = availability
        self._accumulator, self._leader, self._linger, self._chance = accumulator, leader, linger, chance
        # Topics in which a turn is under way
        self._open = set()  # type: Set[Any]

    def choose(self, topic, size, generation, now):
        # type: (Any, int, int, float) -> int
        """The partition for a record of up to `size` bytes; `joined` is to follow."""
        turn = topic.turn
        if turn.batch is None or not turn.batch.takes(size, generation):
            turn.end()
            turn.fade(now)
            turn.partition, turn.ends_at = self._next(topic, now), now + self._linger + TURN_SECONDS
        return turn.partition

    def joined(self, topic, partition):
        # type: (Any, int) -> bool
        """The record is in the partition's last batch, where others may follow it; whether a turn began with it."""
        turn = topic.turn
        if turn.batch is not None:
            return False
        turn.partition, turn.batch = partition, self._accumulator.last_batch(topic.name, partition)
        self._open.add(topic)
        return True

    def end_some(self, now):
        # type: (float) -> float
        """End the turns that are over; gives when the next one is."""
        next_end = NEVER
        for topic in list(self._open):
            turn = topic.turn
            if turn.batch is None or turn.batch.is_full or turn.ends_at <= now:
                turn.end()
                self._open.remove(topic)
            else:
                next_end = min(next_end, turn.ends_at)
        return next_end

    def _next(self, topic, now):
        # type: (Any, float) -> int
        partitions, turn = topic.led or topic.partitions, topic.turn
        count = len(partitions)
        if count == 1:
            return partitions[0]
        start, late = int(self._chance() * count), []  # type: int, List[Tuple[int, float]]
        for first in range(0, min(count, _MOST_COMPARED), _COMPARED):
            in_time = []  # type: List[Tuple[int, float]]
            for at in range(start + first, start + min(first + _COMPARED, count)):
                partition = partitions[at % count]
                is_late, held = self._standing(topic, partition, now)
                (late if is_late else in_time).append((partition, held))
            if in_time:
                for partition, _ in late:
                    turn.pass_over(partition)
                return draw(turn.loads(in_time), turn.partition, turn.size, self._chance())
        return draw(turn.loads(late), turn.partition, turn.size, self._chance())

    def _standing(self, topic, partition, now):
        # type: (Any, int, float) -> Tuple[bool, int]
        """(whether the partition is late, how many bytes it holds)"""
        sent_at, size = self._accumulator.unacknowledged(topic.name, partition)
        is_late = sent_at is not None and 0 < self.availability.timeout < now - sent_at
        if not is_late and self.availability.is_any_owing:
            is_late = self.availability.is_late(self._leader(topic.name, partition), now)
        return is_late, size
