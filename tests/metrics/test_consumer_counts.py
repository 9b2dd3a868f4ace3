"""ConsumerCounts: sums only grow, whoever reads a partition."""

import collections

from kiel.metrics.consumer_counts import ConsumerCounts

Reader = collections.namedtuple("Reader", "topic partition taken_records fetched_bytes fetched_chunks")


def snapshot(counts, *readers):
    held = {}
    for reader in readers:
        held.setdefault(reader.topic, {})[reader.partition] = reader
    return counts.snapshot(held, lambda reader: 7)


def test_a_partition_that_went_and_came_back_goes_on():
    counts = ConsumerCounts()
    first = Reader("orders", 0, 10, 1000, 2)
    assert snapshot(counts, first) == {"orders": {0: {"records": 10, "bytes": 1000, "fetches": 2, "lag": 7}}}
    counts.keep(first)
    assert snapshot(counts) == {"orders": {0: {"records": 10, "bytes": 1000, "fetches": 2}}}
    again = Reader("orders", 0, 1, 100, 1)
    assert snapshot(counts, again)["orders"][0]["records"] == 11
    counts.keep(again)
    assert snapshot(counts)["orders"][0] == {"records": 11, "bytes": 1100, "fetches": 3}


def test_a_topic_that_is_gone_is_forgotten():
    counts = ConsumerCounts()
    counts.keep(Reader("orders", 0, 10, 1000, 2))
    counts.forget("orders")
    assert snapshot(counts) == {}
