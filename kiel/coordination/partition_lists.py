"""Sorts, splits and describes collections of partitions, which may have thousands of entries."""

import operator
from collections.abc import Collection, Iterable, Iterator

from kiel.groups.protocol import by_topic
lazy from kiel.type_aliases import TP

# The log names at most this many topics, and this many partitions of each.
MAX_NAMED = 20

# The most partitions in one request for start positions
PARTITIONS_PER_REQUEST = 1000


def sort(tps: Iterable[TP]) -> list[TP]:
    """Return ``sorted(tps)``. Two passes over plain keys block the event loop less than comparing tuples does."""
    return sorted(sorted(tps, key=operator.itemgetter(1)), key=operator.itemgetter(0))


def describe(tps: Collection[TP]) -> str:
    """Return, for example, "2 partitions: t[0, 1]"."""
    named = ["%s%r" % (topic, partitions[:MAX_NAMED]) for topic, partitions in by_topic(sort(tps)).items()]
    more = ", ..." if len(tps) > MAX_NAMED else ""
    return "%d partitions%s%s%s" % (len(tps), ": " if tps else "", ", ".join(named[:MAX_NAMED]), more)


def chunks[T](items: list[T], count: int) -> Iterator[list[T]]:
    """Yield consecutive parts of a list, with at most `count` items each."""
    return (items[start : start + count] for start in range(0, len(items), count))
