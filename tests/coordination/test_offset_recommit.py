"""What is committed again, so that the broker doesn't forget it: which partitions are next, and how many at once."""

import collections

from kiel.coordination.offset_recommit import AT_A_TIME, STEPS, RefreshSchedule

A = ("t", 0)
B = ("t", 1)
C = ("t", 2)


def test_nothing_is_committed_again_before_it_is_old():
    due = RefreshSchedule(60)
    due.note(A, 5, 0, True)
    assert due.next(57) == []
    assert due.next(58) == [A]
    due.note(A, 6, 58, True)
    assert due.next(100) == [] and due.next(116) == [A]


def test_of_what_nobody_knows_the_age_it_may_be_old_already():
    due = RefreshSchedule(60)
    due.note(A, 5, 0, True)
    due.note(B, 7, None, True)
    assert due.next(1) == [B]
    due.note(B, 7, 1, True)
    assert due.next(2) == []


def test_what_may_have_been_committed_is_known_beside_what_was_before():
    due = RefreshSchedule(60)
    due.note(A, 5, 0, True)
    due.note(A, 8, 10, False)
    assert due.is_same(A, 5) and due.is_same(A, 8) and not due.is_same(A, 6) and not due.is_same(B, 5)
    due.note(A, 9, 20, True)
    assert due.is_same(A, 9) and not due.is_same(A, 8)
    due.forget(A)
    assert not due.is_same(A, 9) and due.next(99) == []


def test_what_fails_again_and_again_keeps_no_other_waiting():
    due = RefreshSchedule(60)
    tps = [("t", number) for number in range(2 * AT_A_TIME)]
    for tp in tps:
        due.note(tp, 5, 0, True)
    seen = set()
    for _ in range(2):
        found = due.next(60)
        seen.update(found)
        for tp in found:
            due.put_off(tp)
    assert seen == set(tps)


def test_ten_thousand_partitions_make_no_burst_and_none_gets_too_old():
    """In steps of a minute, for six hours; all were committed at once at first, and one is committed all the time."""
    due = RefreshSchedule(3600)
    hour = 3600
    tps = [("t", number) for number in range(10000)]
    for tp in tps:
        due.note(tp, 1, 0, True)
    last = dict.fromkeys(tps, 0)
    counts = collections.Counter()
    for step in range(1, 6 * STEPS + 1):
        now = step * hour / STEPS
        due.note(A, step, now, True)
        last[A] = now
        for tp in due.next(now):
            assert tp != A and now - last[tp] <= hour
            due.note(tp, 1, now, True)
            last[tp] = now
            counts[step] += 1
    assert max(counts.values()) <= 350
    assert all(6 * hour - when <= hour for when in last.values())
