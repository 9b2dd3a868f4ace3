"""ConsumerCounts totals are monotonic, even when a partition gets a new reader."""

import collections

from kiel.metrics.consumer_counts import ConsumerCounts

Reader = collections.namedtuple("Reader", "topic partition progress buffer")
Progress = collections.namedtuple("Progress", "taken_records")
Buffer = collections.namedtuple("Buffer", "fetched_bytes fetched_chunks")


def snapshot(counts, *readers):
    assigned = {}
    for reader in readers:
        assigned.setdefault(reader.topic, {})[reader.partition] = reader
    return counts.snapshot(assigned, lambda reader: 7)


def test_counters_continue_after_partition_is_revoked_and_reassigned():
    counts = ConsumerCounts()
    first = Reader("orders", 0, Progress(10), Buffer(1000, 2))
    assert snapshot(counts, first) == {"orders": {0: {"records": 10, "bytes": 1000, "fetches": 2, "lag": 7}}}
    counts.keep(first)
    assert snapshot(counts) == {"orders": {0: {"records": 10, "bytes": 1000, "fetches": 2}}}
    reassigned = Reader("orders", 0, Progress(1), Buffer(100, 1))
    assert snapshot(counts, reassigned)["orders"][0]["records"] == 11
    counts.keep(reassigned)
    assert snapshot(counts)["orders"][0] == {"records": 11, "bytes": 1100, "fetches": 3}


def test_forget_removes_the_counters_of_a_topic():
    counts = ConsumerCounts()
    counts.keep(Reader("orders", 0, Progress(10), Buffer(1000, 2)))
    counts.forget("orders")
    assert snapshot(counts) == {}
