"""ExpiredOffsets adds up the resets of a topic, and counts each offset once."""

import pytest

from kiel.metrics.expired_offsets import ExpiredOffsets

# (partition, position, log start offset) of each reset, and the total
CASES = {
    "repeated reset": ([(0, 0, 100), (0, 0, 100)], 100),
    "retention continues": ([(0, 0, 100), (0, 0, 130)], 130),
    "falls behind again": ([(0, 0, 100), (0, 150, 170)], 120),
    "two partitions": ([(0, 0, 100), (1, 0, 40), (0, 0, 100)], 140),
    "beyond the end": ([(0, 200, 100)], 0),
    "truncation before an expiry": ([(0, 200, 100), (0, 90, 100)], 10),
    "recreated without a topic id": ([(0, 0, 100), (0, 5, 20)], 115),
    "recreated, and then beyond the old start": ([(0, 0, 100), (0, 150, 0), (0, 5, 120)], 215),
}


@pytest.mark.parametrize("case", sorted(CASES))
def test_total_counts_each_expired_offset_once(case):
    resets, total = CASES[case]
    expired = ExpiredOffsets()
    for reset in resets:
        expired.add("t", *reset)
    assert expired.totals(["t", "other"]) == {"t": total, "other": 0}


def test_forgotten_topic_is_counted_anew():
    expired = ExpiredOffsets()
    expired.add("t", 0, 0, 100)
    expired.forget("t")
    assert expired.totals([]) == {}
    expired.add("t", 0, 90, 100)
    assert expired.totals([]) == {"t": 10}
