"""The buffered records of a paused topic delay no other topic."""

import pytest

from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.buffer_usage import BufferUsage
from kiel.handlers.tracker.partition_state import EXHAUSTED, UNDECIDED
from kiel.handlers.tracker.record_tracker import RecordTracker

BULK = ("bulk", 0)
LIVE = ("live", 0)
CAPACITY = 100


def new_tracker(concurrency, bulk_records=CAPACITY):
    """Return a tracker with a backlog in BULK and one record in LIVE. Each record has one attempt."""
    tracker = RecordTracker(concurrency, 1, BackoffScheduler(lambda _: 1.0), buffer=BufferUsage(CAPACITY))
    for tp, count in (BULK, bulk_records), (LIVE, 1):
        tracker.begin(tp, 0, "", count)
        tracker.confirm(tp, tracker.commits()[tp])
        for offset in range(count):
            tracker.add(tp, offset, None, b"")
    return tracker


def pause_bulk(tracker):
    tracker.is_open = lambda tp: tp != BULK


def test_last_failure_does_not_wait_for_paused_records():
    tracker = new_tracker(2)
    pause_bulk(tracker)
    (live,) = tracker.take(0)
    assert tracker.failed(live, 0)


def test_pause_settles_only_the_undecided_records_of_other_topics():
    tracker = new_tracker(2)
    bulk, live = tracker.take(0)
    assert not tracker.failed(bulk, 0) and not tracker.failed(live, 0)
    pause_bulk(tracker)
    assert tracker.take(0) == [live]
    assert (bulk.state, live.state) == (UNDECIDED, EXHAUSTED)


def test_circuit_breaker_does_not_probe_with_paused_records():
    tracker = new_tracker(1000)
    tasks = tracker.take(0)
    tracker.outage(tasks, 0)
    assert tracker.breaker.is_open
    pause_bulk(tracker)
    assert [task.tp for task in tracker.take(1)] == [LIVE]


@pytest.mark.parametrize("bulk_records, has_space", [(CAPACITY, True), (2 * CAPACITY, False)])
def test_paused_records_leave_the_buffer_to_other_topics_up_to_a_limit(bulk_records, has_space):
    tracker = new_tracker(2, bulk_records)
    for offset in range(1, CAPACITY // 2 - 1):
        tracker.add(LIVE, offset, None, b"")
    assert tracker.is_full(LIVE, CAPACITY, 0)
    pause_bulk(tracker)
    tracker.take(0)
    tracker.reopen()
    assert tracker.is_full(LIVE, CAPACITY, 0) != has_space
