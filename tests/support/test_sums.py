"""find_violations() detects lost, duplicated, reordered and wrong sums."""

import collections

import pytest

from tests.support.sums import find_violations, format_violations, sums_of

Record = collections.namedtuple("Record", "partition offset value")
# Two partitions with the numbers 0, 2, 4, ... and 1, 3, 5, ...
FIRST = sums_of([Record(0, 0, 0), Record(1, 0, 1), Record(0, 1, 2), Record(1, 1, 3)])
SECOND = sums_of([Record(0, 2, 4), Record(0, 3, 6), Record(1, 2, 5)])
ENDS = {0: 3, 1: 2}


def test_complete_ordered_sums_have_no_violations():
    assert format_violations(find_violations(FIRST + SECOND, ENDS)) == ""


@pytest.mark.parametrize(
    "sums, expected",
    [
        (FIRST + SECOND[:1], "1 lost: [1] 2"),
        (FIRST, "3 lost: [0] 2; [0] 3; [1] 2"),
        (FIRST + SECOND + SECOND[1:], "1 counted twice: [1] 2\n1 out of order: [1] 2 to 2 after 2"),
        (SECOND + FIRST, "2 out of order: [0] 0 to 1 after 3; [1] 0 to 1 after 2"),
        (FIRST + SECOND[:1] + [dict(SECOND[1], sum=6)], "1 wrong sums: [1] 2 to 2: 6"),
    ],
)
def test_lost_duplicated_reordered_or_wrong_sums_are_reported(sums, expected):
    assert format_violations(find_violations(sums, ENDS)) == expected
