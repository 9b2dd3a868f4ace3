"""Records that the application took out of order, as from a sorted list, before its loop stopped.

If the rest must be fetched again, its partitions are rewound to the first untaken record. Without this, a loop that
always stops at the same record of a sorted list would never get past it. A committed offset cannot hold these records,
so another member delivers them.
"""

from collections.abc import Collection
from typing import Any

lazy from kiel.consuming.offsets.delivered_offsets import Runs

# {partition: offsets}
type TakenAhead = dict[int, set[int]]


def add(taken: TakenAhead, runs: Runs, rest: Runs, partitions: Collection[int]) -> TakenAhead:
    """Return, for each of `partitions`, the records of `taken` and of the batch `runs` that follow one of `rest`."""
    found: TakenAhead = {}
    for partition in {each for each, _ in rest}.intersection(partitions):
        untaken = _offsets(rest, partition)
        first = min(untaken)
        others = _offsets(runs, partition).union(taken.get(partition, ())) - untaken
        if ahead := {offset for offset in others if offset > first}:
            found[partition] = ahead
    return found


def _offsets(runs: Runs, partition: int) -> set[int]:
    return set().union(*(offsets for each, offsets in runs if each == partition))


def omit(taken: TakenAhead, values: list[Any], runs: Runs) -> tuple[list[Any], list[tuple[int, list[int]]]]:
    """Return a delivery's values and runs without the `taken` records."""
    kept_values = []
    kept_runs = []
    remaining = iter(values)
    for partition, offsets in runs:
        skipped = taken.get(partition, ())
        kept = [(offset, value) for offset, value in zip(offsets, remaining, strict=False) if offset not in skipped]
        if kept:
            kept_runs.append((partition, [offset for offset, _ in kept]))
            kept_values += [value for _, value in kept]
    return kept_values, kept_runs
