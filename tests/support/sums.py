"""Sums that name the offsets they cover, so that a reader can verify that every number was summed exactly once.

A group_trial.Flow produces the numbers. A sum is {"partition", "first", "last", "sum"}, and covers the records of one
partition from offset "first" to offset "last".
"""

import collections

MAX_EXAMPLES = 5


def sums_of(batch):
    """Return one sum for each partition in the batch."""
    by_partition = {}
    for record in batch:
        initial = dict(partition=record.partition, first=record.offset, sum=0)
        each = by_partition.setdefault(record.partition, initial)
        each["last"] = record.offset
        each["sum"] += record.value
    return list(by_partition.values())


def expected_sum(partition, first, last, partitions):
    """Return the sum of the numbers at these offsets. A Flow assigns its numbers to partitions round-robin."""
    count = last - first + 1
    return count * partition + partitions * (first + last) * count // 2


def find_violations(sums, ends):
    """Return {kind of violation: descriptions}. `sums` are in topic order, and `ends` is {partition: last offset}."""
    counted = {partition: collections.Counter() for partition in ends}
    latest = {}
    out_of_order = []
    wrong = []
    for each in sums:
        partition = each["partition"]
        first = each["first"]
        last = each["last"]
        label = "[%d] %d to %d" % (partition, first, last)
        counted[partition].update(range(first, last + 1))
        if first <= latest.get(partition, -1):
            out_of_order.append("%s after %d" % (label, latest[partition]))
        if each["sum"] != expected_sum(partition, first, last, len(ends)):
            wrong.append("%s: %d" % (label, each["sum"]))
        latest[partition] = last
    lost = []
    duplicates = []
    for partition, last in sorted(ends.items()):
        counts = counted[partition]
        lost += ["[%d] %d" % (partition, offset) for offset in range(last + 1) if not counts[offset]]
        duplicates += ["[%d] %d" % (partition, offset) for offset, times in sorted(counts.items()) if times > 1]
    return {"lost": lost, "counted twice": duplicates, "out of order": out_of_order, "wrong sums": wrong}


def format_violations(violations):
    """Format the result of find_violations(). The string is empty if there are no violations."""
    return "\n".join(
        "%d %s: %s" % (len(descriptions), kind, "; ".join(descriptions[:MAX_EXAMPLES]))
        for kind, descriptions in violations.items()
        if descriptions
    )
