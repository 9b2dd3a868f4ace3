"""Records that the application took out of order, as from a sorted list, before it stopped in mid-batch.

Their partitions are rewound to the first untaken record. Without this, a loop that always stops at the same record of a
sorted list would never get past it. A committed offset cannot hold these records, so another member delivers them.
"""

from collections.abc import Collection, Sequence
from typing import Any

lazy from kiel.consuming.delivered_offsets import Runs

# {partition: offsets}
type TakenAhead = dict[int, set[int]]


def add(taken: TakenAhead, runs: Runs, untaken: Sequence[int], partitions: Collection[int]) -> TakenAhead:
    """Return those of `taken` and of the batch `runs` that follow an `untaken` record of one of `partitions`."""
    left = set(untaken)
    found: TakenAhead = {}
    records = ((partition, offset) for partition, offsets in runs for offset in offsets)
    for index, (partition, offset) in enumerate(records):
        if index >= untaken[0] and partition in partitions:
            if partition not in found:
                found[partition] = {each for each in taken.get(partition, ()) if each > offset}
            if index not in left:
                found[partition].add(offset)
    return {partition: offsets for partition, offsets in (taken | found).items() if offsets}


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
