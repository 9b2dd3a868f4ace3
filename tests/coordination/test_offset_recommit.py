"""The schedule for recommitting offsets so that they do not expire: which partitions are due, and how many."""

import collections

from kiel.coordination.offsets.offset_recommit import AT_A_TIME, STEPS, RecommitSchedule

A = ("t", 0)
B = ("t", 1)
C = ("t", 2)


def test_offset_is_recommitted_only_near_the_end_of_the_interval():
    schedule = RecommitSchedule(60)
    schedule.note(A, 5, 0, True)
    assert schedule.next(57) == []
    assert schedule.next(58) == [A]
    schedule.note(A, 6, 58, True)
    assert schedule.next(100) == [] and schedule.next(116) == [A]


def test_offset_of_unknown_age_is_recommitted_immediately():
    schedule = RecommitSchedule(60)
    schedule.note(A, 5, 0, True)
    schedule.note(B, 7, None, True)
    assert schedule.next(1) == [B]
    schedule.note(B, 7, 1, True)
    assert schedule.next(2) == []


def test_unconfirmed_commit_matches_both_old_and_new_offset():
    schedule = RecommitSchedule(60)
    schedule.note(A, 5, 0, True)
    schedule.note(A, 8, 10, False)
    assert (
        schedule.is_same(A, 5) and schedule.is_same(A, 8) and not schedule.is_same(A, 6) and not schedule.is_same(B, 5)
    )
    schedule.note(A, 9, 20, True)
    assert schedule.is_same(A, 9) and not schedule.is_same(A, 8)
    schedule.forget(A)
    assert not schedule.is_same(A, 9) and schedule.next(99) == []


def test_failing_partitions_do_not_starve_the_others():
    schedule = RecommitSchedule(60)
    tps = [("t", number) for number in range(2 * AT_A_TIME)]
    for tp in tps:
        schedule.note(tp, 5, 0, True)
    seen = set()
    for _ in range(2):
        found = schedule.next(60)
        seen.update(found)
        for tp in found:
            schedule.requeue(tp)
    assert seen == set(tps)


def test_ten_thousand_partitions_are_recommitted_on_time_without_bursts():
    """Simulate six hours in one-minute steps. All offsets start with the same age, and one is committed every step."""
    schedule = RecommitSchedule(3600)
    hour = 3600
    tps = [("t", number) for number in range(10000)]
    for tp in tps:
        schedule.note(tp, 1, 0, True)
    last = dict.fromkeys(tps, 0)
    counts = collections.Counter()
    for step in range(1, 6 * STEPS + 1):
        now = step * hour / STEPS
        schedule.note(A, step, now, True)
        last[A] = now
        for tp in schedule.next(now):
            assert tp != A and now - last[tp] <= hour
            schedule.note(tp, 1, now, True)
            last[tp] = now
            counts[step] += 1
    assert max(counts.values()) <= 350
    assert all(6 * hour - when <= hour for when in last.values())
