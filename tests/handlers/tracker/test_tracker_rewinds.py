"""The progress of a partition that RecordTracker drops and begins again."""

import random

import pytest

from kiel.handlers.tracker import commit_metadata
from kiel.handlers.tracker.buffer_usage import BufferUsage
from tests.support.record_trackers import TP, confirm_commits, new_tracker

COUNT = 30


def test_late_confirmation_does_not_count_for_a_recreated_partition():
    tracker = new_tracker()
    tracker.passed(TP, 7)
    in_flight = tracker.commits()[TP]
    tracker.drop([TP])
    tracker.begin(TP, 0, "", 10)
    tracker.passed(TP, 9)
    tracker.confirm(TP, in_flight)
    assert tracker.confirmed() == {TP: 0}


@pytest.mark.parametrize("defers", [False, True])
@pytest.mark.parametrize("max_records", [2, COUNT])
def test_rewind_leaves_exactly_the_unfinished_and_rewound_records(defers, max_records):
    for seed in range(50):
        choices = random.Random(seed)
        failing = set(choices.sample(range(COUNT), 12))
        target = choices.randrange(COUNT)
        tracker = new_tracker()
        tracker.buffer = BufferUsage(max_parked=4, can_defer=defers)
        for offset in range(COUNT):
            tracker.add(TP, offset, "failing" if offset in failing else None, b"")
            for task in tracker.take(0):
                if task.key:
                    tracker.failed(task, 0)
                else:
                    tracker.done(task)
        previous = tracker.partition(TP)
        assert bool(previous.overflow) == defers

        tracker.drop([TP])
        tracker.begin_rewound(previous, target, max_records, 0)

        expected = sorted({*failing, *range(target, COUNT)})
        commit = confirm_commits(tracker)
        assert commit_metadata.read(commit.text, commit.offset, COUNT).begun <= 1
        assert len(tracker.partition(TP).tasks) <= max_records
        for owner in tracker, new_tracker(commit.offset, commit.text):
            for offset in range(owner.position(TP), COUNT):
                owner.add(TP, offset, None, b"")
            assert list(owner.partition(TP).tasks) == expected, seed
