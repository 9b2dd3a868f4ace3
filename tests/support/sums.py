"""Sums that say what they count, so that who reads them can tell whether every number was counted once.

The numbers are those of a group_trial.Flow. A sum is {"partition", "first", "last", "sum"}: of the records of one
partition from one offset to another.
"""

import collections

MOST_TOLD = 5


def sums_of(batch):
    """A sum for each partition that records of the batch are from."""
    found = {}
    for record in batch:
        begun = dict(partition=record.partition, first=record.offset, sum=0)
        each = found.setdefault(record.partition, begun)
        each["last"] = record.offset
        each["sum"] += record.value
    return list(found.values())


def expected(partition, first, last, partitions):
    """What the numbers make that a Flow has put there: it goes round the partitions."""
    count = last - first + 1
    return count * partition + partitions * (first + last) * count // 2


def faults(sums, ends):
    """{kind of fault: texts} of sums in the order of their topic, and {partition: the last offset of it}."""
    counted = {partition: collections.Counter() for partition in ends}
    latest = {}
    disorders = []
    wrong = []
    for each in sums:
        partition = each["partition"]
        first = each["first"]
        last = each["last"]
        told = "[%d] %d to %d" % (partition, first, last)
        counted[partition].update(range(first, last + 1))
        if first <= latest.get(partition, -1):
            disorders.append("%s after %d" % (told, latest[partition]))
        if each["sum"] != expected(partition, first, last, len(ends)):
            wrong.append("%s: %d" % (told, each["sum"]))
        latest[partition] = last
    lost = []
    twice = []
    for partition, last in sorted(ends.items()):
        found = counted[partition]
        lost += ["[%d] %d" % (partition, offset) for offset in range(last + 1) if not found[offset]]
        twice += ["[%d] %d" % (partition, offset) for offset, times in sorted(found.items()) if times > 1]
    return {"lost": lost, "counted twice": twice, "out of order": disorders, "wrong sums": wrong}


def told(found):
    """What `faults` gives, in a text: empty where there are none."""
    return "\n".join(
        "%d %s: %s" % (len(texts), kind, "; ".join(texts[:MOST_TOLD])) for kind, texts in found.items() if texts
    )
