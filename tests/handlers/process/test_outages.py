"""Failures during an outage do not count as attempts, regardless of when earlier calls end or members restart."""

import pytest

from kiel.handlers.tracker import commit_metadata
from kiel.handlers.tracker.partition_state import BACKOFF, EXHAUSTED, RUNNING, UNDECIDED
from tests.handlers.process.outage_trackers import THRESHOLD, TP, new_tracker


def fail(tracker, tasks, now=0):
    assert not any([tracker.failed(task, now) for task in tasks])


def test_success_of_a_call_started_before_the_outage_leaves_breaker_open():
    tracker = new_tracker(10)
    slow, *others = tracker.take(0)
    fail(tracker, others)
    tracker.done(slow)
    assert tracker.breaker.is_open
    tracker.done(*tracker.take(2))
    assert not tracker.breaker.is_open


def test_successes_of_calls_started_earlier_do_not_keep_the_breaker_closed():
    tracker = new_tracker(12, max_attempts=1)
    tasks = tracker.take(0)
    for failing, slow in zip(tasks[::2], tasks[1::2]):
        fail(tracker, [failing])
        tracker.done(slow)
    assert tracker.take(0) == [] and tracker.breaker.is_open
    assert {(task.state, task.attempts) for task in tasks[::2]} == {(BACKOFF, 0)}


def test_opening_the_breaker_refunds_failed_attempts():
    tracker = new_tracker(THRESHOLD - 1)
    fail(tracker, tracker.take(0))
    fail(tracker, tracker.take(1), 1)
    assert set(tracker.partition(TP).metadata().attempts.values()) == {2}
    tracker.confirm(TP, tracker.commits()[TP])
    tracker.add(TP, THRESHOLD, None, b"")
    fail(tracker, tracker.take(1), 1)
    assert commit_metadata.read(tracker.commits()[TP].text, 0, 10).attempts == {}


def test_call_that_fails_after_the_outage_does_not_count_as_an_attempt():
    tracker = new_tracker(10)
    hanging, *others = tracker.take(0)
    fail(tracker, others)
    tracker.done(*tracker.take(2))
    fail(tracker, [hanging], 3)
    assert hanging.attempts == 0


@pytest.mark.parametrize("calls", [1, THRESHOLD - 1, THRESHOLD])
def test_restarts_during_an_outage_exhaust_no_retries(calls):
    text = ""
    for restart in range(10):
        tracker = new_tracker(20, max_attempts=1, concurrency=1, text=text, wall_time=100 * restart)
        for _ in range(calls):
            (task,) = tracker.take(0)
            assert task.state != EXHAUSTED
            fail(tracker, [task])
        tracker.close([TP])
        text = tracker.commits()[TP].text


def test_retries_are_exhausted_only_after_another_record_succeeds():
    tracker = new_tracker(20, max_attempts=1, concurrency=1)
    (bad,) = tracker.take(0)
    fail(tracker, [bad])
    assert bad.state == UNDECIDED
    tracker.done(*tracker.take(0))
    assert bad in tracker.take(0) and (bad.state, bad.attempts) == (EXHAUSTED, 1)


def test_next_owner_retries_failures_that_may_belong_to_an_outage():
    tracker = new_tracker(20, max_attempts=1, concurrency=2)
    first, second = tracker.take(0)
    fail(tracker, [first])
    tracker.close([TP])
    fail(tracker, [second])
    assert tracker.take(0) == []
    successor = new_tracker(20, max_attempts=1, text=commit_metadata.write(tracker.partition(TP).metadata()))
    assert {task.state for task in successor.take(5)} == {RUNNING}


def test_undecided_record_is_not_exhausted_during_the_final_commit():
    tracker = new_tracker(20, max_attempts=1, concurrency=1)
    kept = ("orders", 1)
    tracker.begin(kept, 0, "", 1)
    tracker.confirm(kept, tracker.commits()[kept])
    tracker.add(kept, 0, None, b"")
    fail(tracker, tracker.take(0))
    (healthy,) = tracker.take(0)
    tracker.close([TP])
    tracker.leave_undecided([TP])
    tracker.done(healthy)
    assert healthy.tp == kept and tracker.take(0) == []
    assert tracker.partition(TP).metadata().attempts == {}


def test_failures_below_the_breaker_threshold_exhaust_retries_immediately():
    tracker = new_tracker(THRESHOLD - 1, max_attempts=1)
    assert all([tracker.failed(task, 0) for task in tracker.take(0)])


def test_revocation_refunds_attempt_precommitted_for_suspected_poison_pill():
    tracker = new_tracker(3, text=commit_metadata.write(commit_metadata.CommitMetadata(0, 5, [], {})))
    assert tracker.take(0) == [] and tracker.partition(TP).metadata().attempts == {0: 1}
    tracker.close([TP])
    assert tracker.partition(TP).metadata().attempts == {}


def test_suspected_poison_pill_precommits_no_attempt_after_a_normal_failure():
    tracker = new_tracker(1, text=commit_metadata.write(commit_metadata.CommitMetadata(0, 5, [], {})))
    assert tracker.take(0) == []
    tracker.confirm(TP, tracker.commits()[TP])
    fail(tracker, tracker.take(0))
    assert len(tracker.take(1)) == 1 and tracker.partition(TP).metadata().attempts == {0: 1}


def test_inherited_backoff_is_not_extended_when_the_clock_is_behind():
    tracker = new_tracker(2, wall_time=10000)
    short, long = tracker.take(0)
    tracker.failed(short, 0)
    tracker.failed(long, 0, after=60)
    successor = new_tracker(2, text=tracker.commits()[TP].text, wall_time=10000 - 3600)
    assert [[task.offset for task in successor.take(now)] for now in (0, 1, 59, 60)] == [[], [0], [], [1]]
