"""Which records RecordTracker starts and which offsets it commits, across failures, lost commits and rebalances."""

import ast
import collections
import pathlib
import random

import pytest

from kiel.handlers.tracker import commit_metadata
from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.partition_state import EXHAUSTED, MAX_STARTS, Commit, PartitionState, Task
from kiel.handlers.tracker.record_tracker import RecordTracker
from tests.support.record_trackers import TP, confirm_commits, new_tracker


def offsets(tasks):
    return [task.offset for task in tasks]


def test_commits_first_unfinished_offset():
    tracker = new_tracker()
    for offset in range(5):
        assert tracker.add(TP, offset, None, b"")
    tasks = tracker.take(0)
    assert offsets(tasks) == [0, 1, 2, 3, 4]
    tracker.done(tasks[1])
    tracker.done(tasks[3])
    commit = confirm_commits(tracker)
    assert commit.offset == 0 and commit.text.startswith("kiel1:")
    # The next owner skips the finished records.
    successor = new_tracker(commit.offset, commit.text)
    assert [offset for offset in range(5) if successor.add(TP, offset, None, b"")] == [0, 2, 4]
    tracker.done(tasks[0])
    assert confirm_commits(tracker).offset == 2
    tracker.done(tasks[2])
    tracker.done(tasks[4])
    assert confirm_commits(tracker) == Commit(5, "")
    assert tracker.commits() == {}


def test_records_of_a_key_run_sequentially():
    tracker = new_tracker()
    for offset, key in enumerate("aabab"):
        tracker.add(TP, offset, key, b"")
    first = tracker.take(0)
    assert offsets(first) == [0, 2]
    tracker.done(first[1])
    assert offsets(tracker.take(0)) == [4]
    assert not tracker.failed(first[0], now=0)
    # Only the failed record's key waits for the backoff.
    assert tracker.take(0.9) == [] and tracker.next_due() == 1
    (retried,) = tracker.take(1)
    assert (retried.offset, retried.attempts) == (0, 1)
    tracker.done(retried)
    assert offsets(tracker.take(1)) == [1]


def test_exhausted_record_blocks_its_key_until_done():
    tracker = new_tracker(max_attempts=2)
    tracker.add(TP, 0, "a", b"")
    tracker.add(TP, 1, "a", b"")
    (task,) = tracker.take(0)
    assert not tracker.failed(task, now=0)
    (task,) = tracker.take(1)
    assert tracker.failed(task, now=1) and task.state == EXHAUSTED
    assert tracker.take(100) == [] and confirm_commits(tracker).offset == 0
    tracker.done(task)
    assert offsets(tracker.take(100)) == [1] and confirm_commits(tracker).offset == 1


def test_finished_records_of_a_previous_owner_are_recommitted_before_they_are_fetched():
    tracker = new_tracker()
    for offset in range(3):
        tracker.add(TP, offset, None, b"")
    for task in tracker.take(0)[1:]:
        tracker.done(task)
    commit = confirm_commits(tracker)
    successor = new_tracker(commit.offset, commit.text)
    assert successor.partition(TP).metadata().done == [(1, 3)]


def test_attempts_of_a_previous_owner_count_towards_max_attempts():
    tracker = new_tracker(max_attempts=2)
    tracker.add(TP, 0, None, b"")
    (task,) = tracker.take(0)
    tracker.failed(task, now=0)
    commit = confirm_commits(tracker)
    successor = new_tracker(commit.offset, commit.text, max_attempts=2)
    successor.add(TP, 0, None, b"")
    (task,) = successor.take(1)
    assert successor.failed(task, now=1)


@pytest.mark.parametrize("is_batch", [False, True])
def test_retry_delay_survives_rebalances(is_batch):
    tracker = new_tracker()
    tracker.add(TP, 0, "a", b"")
    (task,) = tracker.take(0)
    if is_batch:
        tracker.split([task], 0, after=60)
    else:
        tracker.failed(task, 0, after=60)
    for now in 10, 20, 30:
        tracker.close([TP])
        tracker = new_tracker(*confirm_commits(tracker))
        # The second owner leaves before it receives the record.
        if now != 20:
            tracker.add(TP, 0, "a", b"")
            tracker.add(TP, 1, "a", b"")
            assert tracker.take(now) == [] and tracker.next_due() == 60
    assert offsets(tracker.take(60)) == [0]


def test_cancellation_does_not_count_as_an_attempt():
    tracker = new_tracker(max_attempts=1)
    tracker.add(TP, 0, None, b"")
    (task,) = tracker.take(0)
    assert tracker.close([TP]) == [task]
    tracker.cancelled([task])
    assert tracker.take(0) == [] and tracker.running == 0 and task.attempts == 0


def test_handler_outcome_is_ignored_after_its_partition_is_dropped():
    tracker = new_tracker(concurrency=1)
    tracker.add(TP, 0, "a", b"")
    (old,) = tracker.take(0)
    tracker.drop([TP])
    tracker.begin(TP, 0, "", 1000)
    confirm_commits(tracker)
    tracker.add(TP, 0, "a", b"")
    # The concurrency slot is free again, and the old task's outcome does not apply to the new task.
    (new,) = tracker.take(0)
    tracker.done(old)
    assert tracker.running == 1 and tracker.commits() == {}
    tracker.done(new)
    assert tracker.running == 0 and confirm_commits(tracker).offset == 1


def test_offset_gaps_count_as_finished():
    tracker = new_tracker(5)
    tracker.add(TP, 7, None, b"")
    (task,) = tracker.take(0)
    tracker.done(task)
    assert confirm_commits(tracker).offset == 8
    tracker.passed(TP, 12)
    assert confirm_commits(tracker).offset == 12


def test_record_finished_during_a_commit_is_in_the_next_commit():
    tracker = new_tracker()
    tracker.add(TP, 0, None, b"")
    tracker.add(TP, 1, None, b"")
    first, second = tracker.take(0)
    tracker.done(first)
    commits = tracker.commits()
    tracker.done(second)
    tracker.confirm(TP, commits[TP])
    assert commits[TP].offset == 1 and confirm_commits(tracker).offset == 2


def test_no_record_starts_before_first_commit():
    tracker = RecordTracker(10, 3, BackoffScheduler(float))
    tracker.begin(TP, 0, "", 10)
    tracker.add(TP, 0, None, b"")
    assert tracker.take(0) == []
    assert confirm_commits(tracker).offset == 0
    assert offsets(tracker.take(0)) == [0]


@pytest.mark.parametrize("is_from_retry_topic", [False, True])
@pytest.mark.parametrize("success", [None, "before the rebalance", "after the rebalance"])
def test_inherited_failures_open_breaker_only_before_any_success(success, is_from_retry_topic):
    """After a success, the failures are probably bad records. Without one, the member may have started in an outage."""
    tracker = new_tracker(max_attempts=2)
    if success == "before the rebalance":
        tracker.add(TP, 0, None, b"")
        tracker.done(*tracker.take(0))
    tracker.drop([TP])
    attempts = {} if is_from_retry_topic else dict.fromkeys(range(2, 102), 1)
    tracker.begin(TP, 1, commit_metadata.write(commit_metadata.CommitMetadata(1, 0, [], attempts)), 102)
    retry = ("retry.orders.60s", 0)
    tracker.begin(retry, 0, "", 102, TP, 60000)
    confirm_commits(tracker)
    if success == "after the rebalance":
        tracker.add(TP, 1, None, b"")
        tracker.done(*tracker.take(0))
    for offset in range(2, 102):
        tracker.add(retry if is_from_retry_topic else TP, offset, None, b"", before=2 * is_from_retry_topic)
    exhausted = 0
    for now in range(100):
        for task in tracker.take(now):
            if task.state == EXHAUSTED or tracker.failed(task, now):
                exhausted += 1
                tracker.done(task)
    assert (exhausted, tracker.breaker.is_open) == ((100, False) if success else (0, True))


def test_poison_pill_is_isolated_after_repeated_crashes():
    """Each owner crashes as soon as the handler for offset 1 starts."""
    offset = 0
    text = ""
    started = []
    for owner in range(20):
        tracker = RecordTracker(10, 3, BackoffScheduler(float))
        tracker.begin(TP, offset, text, 10)
        for number in range(offset, 4):
            tracker.add(TP, number, None, b"")
        while True:
            commit = confirm_commits(tracker)
            if commit is not None:
                offset, text = commit
            tasks = tracker.take(owner)
            if any(task.offset == 1 and task.state != EXHAUSTED for task in tasks):
                started.append(owner)
                break
            for task in tasks:
                tracker.done(task)
            if not tasks and not tracker.commits():
                break
        if offset == 4:
            break
    # The poison pill ran at most MAX_STARTS + max_attempts times, and all other records are finished.
    assert offset == 4 and len(started) <= MAX_STARTS + 3


@pytest.mark.parametrize(
    "first", [0, 300] + [pytest.param(first, marks=pytest.mark.slow) for first in range(600, 3000, 300)]
)
def test_random_failures_lose_no_record_and_keep_key_order(first):
    for seed in range(first, first + 300):
        check_owner_changes(seed)


def check_owner_changes(seed):
    """Check that every record finishes in key order, although owners change, commits are lost and handlers fail."""
    rng = random.Random(seed)
    count = rng.randint(1, 60)
    keys = rng.randint(1, 8)
    log = [(offset, rng.choice([None] + list(range(keys)))) for offset in range(count) if rng.random() < 0.9]
    stored = Commit(0, "")
    done = set()
    order = collections.defaultdict(list)
    for owner in range(10000):
        max_steps = rng.randint(1, 200) if owner < 8 else 10**6
        tracker = RecordTracker(rng.randint(1, 12), 10**6, BackoffScheduler(lambda _: 0.1), rng.choice([40, 200, 4096]))
        tracker.begin(TP, stored.offset, stored.text, count)
        for offset, key in log:
            if offset >= stored.offset:
                tracker.add(TP, offset, key, offset)
        tracker.passed(TP, count)
        running = []
        now = 0.0
        uncommitted = set()
        for _ in range(max_steps):
            now += 0.05
            started = tracker.take(now)
            running += started
            active = [task.key for task in running if task.key is not None]
            assert len(active) == len(set(active)) and len(running) == tracker.running
            if running and rng.random() < 0.7:
                task = running.pop(rng.randrange(len(running)))
                if rng.random() < 0.2:
                    tracker.failed(task, now)
                elif rng.random() < 0.1:
                    tracker.cancelled([task])
                else:
                    tracker.done(task)
                    done.add(task.offset)
                    uncommitted.add(task.offset)
                    if task.key is not None:
                        order[task.key].append(task.offset)
            if rng.random() < 0.3 or not running:
                commits = tracker.commits()
                if commits and rng.random() < 0.8:
                    stored = commits[TP]
                    tracker.confirm(TP, stored)
                    uncommitted.clear()
                    unfinished = [offset for offset, _ in log if offset not in done]
                    assert stored.offset <= min(unfinished + [count])
            if stored.offset == count:
                break
        if stored.offset == count:
            break
    assert stored.offset == count and done == {offset for offset, _ in log}
    for key, handled in order.items():
        # Records may be redelivered, but their first deliveries must be in offset order.
        first = list(dict.fromkeys(handled))
        assert first == sorted(first), key


@pytest.mark.parametrize("limit", [60, 300, 1500])
@pytest.mark.parametrize("gap", [1, 100, 200000])
def test_exact_commit_metadata_never_exceeds_the_size_limit(limit, gap):
    """The limit holds for any completion order, with failures, long backoffs and changes of owner."""
    rng = random.Random(limit + gap)
    offset = 0
    log = []
    for _ in range(700):
        offset += rng.randint(1, gap)
        log.append(offset)
    # These records depend on a service that is down.
    waiting = {each for each in log if rng.random() < 0.6}
    done = set()
    stored = Commit(0, "")
    now = 0.0
    for member in range(4):
        tracker = RecordTracker(700, 10**6, BackoffScheduler(lambda attempts: 1.0), max_characters=limit, is_exact=True)
        tracker.begin(TP, stored.offset, stored.text, log[-1] + 1)
        tracker.confirm(TP, tracker.commits()[TP])
        unread = [each for each in log if each >= stored.offset]
        running = []
        if member == 3:
            waiting.clear()
        for _ in range(20 if waiting else 10**6):
            for each in unread[:150]:
                # No finished record is redelivered.
                assert tracker.add(TP, each, None, "record") == (each not in done)
            del unread[:150]
            now += 1.5
            running += tracker.take(now)
            assert running or waiting or stored.offset > log[-1]
            rng.shuffle(running)
            for task in running[len(running) // 4 :]:
                if task.offset in waiting:
                    tracker.failed(task, now)
                else:
                    tracker.done(task)
                    done.add(task.offset)
            del running[len(running) // 4 :]
            for stored in tracker.commits().values():
                assert len(stored.text) <= limit
                tracker.confirm(TP, stored)
            if stored.offset > log[-1]:
                break
    assert done == set(log)


def test_lowered_metadata_limit_blocks_records_that_would_grow_metadata():
    tracker = RecordTracker(1000, 5, BackoffScheduler(lambda attempts: 1.0), is_exact=True)
    tracker.begin(TP, 0, "", 0)
    confirm_commits(tracker)
    for offset in range(900):
        tracker.add(TP, offset, None, "record")
    running = tracker.take(0.0)
    assert len(running) == 900
    tracker.cancelled(running[2::2])
    for task in running[1::2]:
        tracker.done(task)
    tracker.limit_metadata(100)
    # These records may start, because finishing each of them shortens the metadata.
    assert sorted(offsets(tracker.take(0.0))) == offsets(running[2::2])
    for offset in range(900, 1000):
        tracker.add(TP, offset, None, "record")
    assert tracker.take(0.0) == []
    for task in running[::2]:
        tracker.done(task)
    assert tracker.take(0.0) and len(confirm_commits(tracker).text) <= 100


def test_metadata_budget_is_rarely_recomputed_at_high_concurrency(monkeypatch):
    """The cost of plan_budget() grows with the number of tracked records."""
    calls = []
    plan_budget = PartitionState.plan_budget
    rng = random.Random(1)
    monkeypatch.setattr(PartitionState, "plan_budget", lambda self, room: calls.append(room) or plan_budget(self, room))
    tracker = RecordTracker(10**6, 5, BackoffScheduler(lambda attempts: 1.0), is_exact=True)
    tracker.begin(TP, 0, "", 0)
    confirm_commits(tracker)
    for offset in range(8000):
        tracker.add(TP, offset, None, "record")
    running = tracker.take(0.0)
    finished = 0
    assert 1000 < len(running) < 4000
    while running:
        tracker.done(running.pop(rng.randrange(len(running))))
        running += tracker.take(0.0)
        finished += 1
    assert finished == 8000 and len(calls) < finished / 10


def test_transaction_markers_need_no_metadata():
    tracker = new_tracker()
    for offset in range(0, 2000, 2):
        tracker.add(TP, offset, None, "record")
        tracker.passed(TP, offset + 2)
    assert tracker.commits() == {}
    # The metadata lists a record that is finished although it was never added.
    tracker.passed(TP, 2001, is_done=True)
    commit = confirm_commits(tracker)
    successor = new_tracker(commit.offset, commit.text, end=3000)
    assert successor.add(TP, 1998, None, "record") and not successor.add(TP, 2000, None, "record")


def test_failed_batch_frees_metadata_budget():
    tracker = RecordTracker(10**6, 5, BackoffScheduler(lambda attempts: 1.0), max_characters=300, is_exact=True)
    tracker.begin(TP, 0, "", 0)
    confirm_commits(tracker)
    for offset in range(1000):
        tracker.add(TP, offset, None, "record")
    running = tracker.take(0.0)
    assert len(running) < 500 and tracker.take(0.0) == []
    tracker.split(running, 15.0)
    # The batch's records do not run during the 15 s backoff, so they need less of the metadata budget.
    others = tracker.take(0.0)
    assert others and not set(offsets(others)) & set(offsets(running))


def test_only_the_tracker_changes_a_task():
    writers = set()
    other_objects = "self", "job", "source", "overflow", "event", "status", "history"
    package = pathlib.Path(commit_metadata.__file__).parents[2]
    folders = "handlers/tracker", "handlers/process", "handlers/failures"
    paths = [package / "share/runner.py", package / "share/record_tracker.py"]
    for path in paths + [path for folder in folders for path in (package / folder).glob("*.py")]:
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and node.attr in Task.__slots__:
                if getattr(node.value, "id", None) not in other_objects:
                    writers.add(f"{path.parent.name}/{path.stem}")
    assert writers == {"tracker/tracked_partitions", "tracker/record_tracker", "share/record_tracker"}
