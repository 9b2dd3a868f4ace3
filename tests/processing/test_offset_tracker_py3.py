"""What may start and what may be committed, whatever becomes of handlers, commits and partitions."""

import collections
import random

import pytest

from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.partition import EXHAUSTED, MAX_STARTS, Commit, Partition
from kiel.processing.record_scheduler import Schedule

TP = ("orders", 0)


def begun(offset=0, text="", end=1000, concurrency=10, max_attempts=3):
    """A OffsetTracker with one partition, of which what it begins with is committed."""
    tracker = OffsetTracker(concurrency, max_attempts, Schedule(lambda attempts: float(attempts)))
    tracker.begin(TP, offset, text, end)
    confirmed(tracker)
    return tracker


def confirmed(tracker):
    """Have all committed that there is, and give it."""
    made = tracker.commits()
    for tp, commit in made.items():
        tracker.confirm(tp, commit)
    return made.get(TP)


def offsets(tasks):
    return [task.offset for task in tasks]


def test_commits_first_unfinished_offset():
    tracker = begun()
    for offset in range(5):
        assert tracker.add(TP, offset, None, b"")
    tasks = tracker.take(0)
    assert offsets(tasks) == [0, 1, 2, 3, 4]
    tracker.done(tasks[1])
    tracker.done(tasks[3])
    made = confirmed(tracker)
    assert made.offset == 0 and made.text.startswith("kiel1:")
    # Whoever goes on repeats nothing of that.
    later = begun(made.offset, made.text)
    assert [offset for offset in range(5) if later.add(TP, offset, None, b"")] == [0, 2, 4]
    tracker.done(tasks[0])
    assert confirmed(tracker).offset == 2
    tracker.done(tasks[2])
    tracker.done(tasks[4])
    assert confirmed(tracker) == Commit(5, "")
    assert tracker.commits() == {}


def test_records_of_a_key_run_sequentially():
    tracker = begun()
    for offset, key in enumerate("aabab"):
        tracker.add(TP, offset, key, b"")
    first = tracker.take(0)
    assert offsets(first) == [0, 2]
    tracker.done(first[1])
    assert offsets(tracker.take(0)) == [4]
    assert not tracker.failed(first[0], now=0)
    # The key waits, and nothing else does.
    assert tracker.take(0.9) == [] and tracker.next_due() == 1
    (again,) = tracker.take(1)
    assert (again.offset, again.attempts) == (0, 1)
    tracker.done(again)
    assert offsets(tracker.take(1)) == [1]


def test_exhausted_record_keeps_key_until_done():
    tracker = begun(max_attempts=2)
    tracker.add(TP, 0, "a", b"")
    tracker.add(TP, 1, "a", b"")
    (task,) = tracker.take(0)
    assert not tracker.failed(task, now=0)
    (task,) = tracker.take(1)
    assert tracker.failed(task, now=1) and task.state == EXHAUSTED
    assert tracker.take(100) == [] and confirmed(tracker).offset == 0
    tracker.done(task)
    assert offsets(tracker.take(100)) == [1] and confirmed(tracker).offset == 1


def test_attempts_of_an_earlier_owner_count():
    tracker = begun(max_attempts=2)
    tracker.add(TP, 0, None, b"")
    (task,) = tracker.take(0)
    tracker.failed(task, now=0)
    made = confirmed(tracker)
    later = begun(made.offset, made.text, max_attempts=2)
    later.add(TP, 0, None, b"")
    (task,) = later.take(1)
    assert later.failed(task, now=1)


@pytest.mark.parametrize("is_batch", [False, True])
def test_retry_delay_survives_rebalances(is_batch):
    tracker = begun()
    tracker.add(TP, 0, "a", b"")
    (task,) = tracker.take(0)
    if is_batch:
        tracker.split([task], 0, after=60)
    else:
        tracker.failed(task, 0, after=60)
    for now in 10, 20, 30:
        tracker.close([TP])
        tracker = begun(*confirmed(tracker))
        # The second owner leaves before it receives the record.
        if now != 20:
            tracker.add(TP, 0, "a", b"")
            tracker.add(TP, 1, "a", b"")
            assert tracker.take(now) == [] and tracker.next_due() == 60
    assert offsets(tracker.take(60)) == [0]


def test_cancellation_uses_no_attempt():
    tracker = begun(max_attempts=1)
    tracker.add(TP, 0, None, b"")
    (task,) = tracker.take(0)
    assert tracker.close([TP]) == [task]
    tracker.cancelled([task])
    assert tracker.take(0) == [] and tracker.running == 0 and task.attempts == 0


def test_outcome_after_drop_is_ignored():
    tracker = begun(concurrency=1)
    tracker.add(TP, 0, "a", b"")
    (old,) = tracker.take(0)
    tracker.drop([TP])
    tracker.begin(TP, 0, "", 1000)
    confirmed(tracker)
    tracker.add(TP, 0, "a", b"")
    # The slot is free again, and the old result isn't the new one's.
    (new,) = tracker.take(0)
    tracker.done(old)
    assert tracker.running == 1 and tracker.commits() == {}
    tracker.done(new)
    assert tracker.running == 0 and confirmed(tracker).offset == 1


def test_offset_gaps_count_as_finished():
    tracker = begun(5)
    tracker.add(TP, 7, None, b"")
    (task,) = tracker.take(0)
    tracker.done(task)
    assert confirmed(tracker).offset == 8
    tracker.passed(TP, 12)
    assert confirmed(tracker).offset == 12


def test_record_finished_during_commit_is_in_the_next():
    tracker = begun()
    tracker.add(TP, 0, None, b"")
    tracker.add(TP, 1, None, b"")
    first, second = tracker.take(0)
    tracker.done(first)
    made = tracker.commits()
    tracker.done(second)
    tracker.confirm(TP, made[TP])
    assert made[TP].offset == 1 and confirmed(tracker).offset == 2


def test_no_record_starts_before_first_commit():
    tracker = OffsetTracker(10, 3, Schedule(float))
    tracker.begin(TP, 0, "", 10)
    tracker.add(TP, 0, None, b"")
    assert tracker.take(0) == []
    assert confirmed(tracker).offset == 0
    assert offsets(tracker.take(0)) == [0]


@pytest.mark.parametrize("has_succeeded", [False, True])
def test_retry_topic_failures_open_breaker_only_before_any_success(has_succeeded):
    """After a success they are likely to be bad records. Without one, the member may have restarted in an outage."""
    tracker = begun(max_attempts=1)
    retry = ("retry.orders.60s", 0)
    tracker.begin(retry, 0, "", 100, TP, 60000)
    confirmed(tracker)
    if has_succeeded:
        tracker.add(TP, 0, None, b"")
        tracker.done(*tracker.take(0))
    for offset in range(100):
        tracker.add(retry, offset, None, b"", before=1)
    exhausted = 0
    tasks = tracker.take(0)
    while tasks:
        for task in tasks:
            if task.state == EXHAUSTED or tracker.failed(task, now=0):
                exhausted += 1
                tracker.done(task)
        tasks = tracker.take(0)
    assert (exhausted, tracker.breaker.is_open) == ((100, False) if has_succeeded else (0, True))


def test_poison_pill_is_isolated():
    """Each owner is gone as soon as the handler of offset 1 has started."""
    offset = 0
    text = ""
    started = []
    for owner in range(20):
        tracker = OffsetTracker(10, 3, Schedule(float))
        tracker.begin(TP, offset, text, 10)
        for number in range(offset, 4):
            tracker.add(TP, number, None, b"")
        while True:
            made = confirmed(tracker)
            if made is not None:
                offset, text = made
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
    # It was run as often as was known of, and all others are done.
    assert offset == 4 and len(started) <= MAX_STARTS + 3


@pytest.mark.parametrize(
    "first", [0, 300] + [pytest.param(first, marks=pytest.mark.slow) for first in range(600, 3000, 300)]
)
def test_nothing_is_lost_and_no_key_overtakes_itself(first):
    for seed in range(first, first + 300):
        check_members(seed)


def check_members(seed):
    """Members come and go, commits are lost, handlers fail: at last each record is done, in its key's order."""
    chance = random.Random(seed)
    count = chance.randint(1, 60)
    keys = chance.randint(1, 8)
    log = [(offset, chance.choice([None] + list(range(keys)))) for offset in range(count) if chance.random() < 0.9]
    kept = Commit(0, "")
    done = set()
    order = collections.defaultdict(list)
    for owner in range(10000):
        patience = chance.randint(1, 200) if owner < 8 else 10**6
        tracker = OffsetTracker(chance.randint(1, 12), 10**6, Schedule(lambda _: 0.1), chance.choice([40, 200, 4096]))
        tracker.begin(TP, kept.offset, kept.text, count)
        for offset, key in log:
            if offset >= kept.offset:
                tracker.add(TP, offset, key, offset)
        tracker.passed(TP, count)
        running = []
        now = 0.0
        since = set()
        for _ in range(patience):
            now += 0.05
            started = tracker.take(now)
            running += started
            active = [task.key for task in running if task.key is not None]
            assert len(active) == len(set(active)) and len(running) == tracker.running
            if running and chance.random() < 0.7:
                task = running.pop(chance.randrange(len(running)))
                if chance.random() < 0.2:
                    tracker.failed(task, now)
                elif chance.random() < 0.1:
                    tracker.cancelled([task])
                else:
                    tracker.done(task)
                    done.add(task.offset)
                    since.add(task.offset)
                    if task.key is not None:
                        order[task.key].append(task.offset)
            if chance.random() < 0.3 or not running:
                made = tracker.commits()
                if made and chance.random() < 0.8:
                    kept = made[TP]
                    tracker.confirm(TP, kept)
                    since.clear()
                    undone = [offset for offset, _ in log if offset not in done]
                    assert kept.offset <= min(undone + [count])
            if kept.offset == count:
                break
        if kept.offset == count:
            break
    assert kept.offset == count and done == {offset for offset, _ in log}
    for key, handled in order.items():
        # What came again may come before what is new, but nothing new before what is older.
        first = list(dict.fromkeys(handled))
        assert first == sorted(first), key


@pytest.mark.parametrize("most", [60, 300, 1500])
@pytest.mark.parametrize("gap", [1, 100, 200000])
def test_exact_metadata_always_fits(most, gap):
    """Whatever ends first, fails or waits for long, and over members that come and go."""
    chance = random.Random(most + gap)
    offset = 0
    log = []
    for _ in range(700):
        offset += chance.randint(1, gap)
        log.append(offset)
    # These wait for a service that is down.
    waiting = {each for each in log if chance.random() < 0.6}
    done = set()
    kept = Commit(0, "")
    now = 0.0
    for member in range(4):
        tracker = OffsetTracker(700, 10**6, Schedule(lambda attempts: 1.0), max_characters=most, is_exact=True)
        tracker.begin(TP, kept.offset, kept.text, log[-1] + 1)
        tracker.confirm(TP, tracker.commits()[TP])
        coming = [each for each in log if each >= kept.offset]
        running = []
        if member == 3:
            waiting.clear()
        for _ in range(20 if waiting else 10**6):
            for each in coming[:150]:
                # Nothing that was done comes again.
                assert tracker.add(TP, each, None, "record") == (each not in done)
            del coming[:150]
            now += 1.5
            running += tracker.take(now)
            assert running or waiting or kept.offset > log[-1]
            chance.shuffle(running)
            for task in running[len(running) // 4 :]:
                if task.offset in waiting:
                    tracker.failed(task, now)
                else:
                    tracker.done(task)
                    done.add(task.offset)
            del running[len(running) // 4 :]
            for kept in tracker.commits().values():
                assert len(kept.text) <= most
                tracker.confirm(TP, kept)
            if kept.offset > log[-1]:
                break
    assert done == set(log)


def test_lowered_limit_blocks_records_that_grow_metadata():
    tracker = OffsetTracker(1000, 5, Schedule(lambda attempts: 1.0), is_exact=True)
    tracker.begin(TP, 0, "", 0)
    confirmed(tracker)
    for offset in range(900):
        tracker.add(TP, offset, None, "record")
    running = tracker.take(0.0)
    assert len(running) == 900
    tracker.cancelled(running[2::2])
    for task in running[1::2]:
        tracker.done(task)
    tracker.limit_metadata(100)
    # Each of these makes it shorter.
    assert sorted(offsets(tracker.take(0.0))) == offsets(running[2::2])
    for offset in range(900, 1000):
        tracker.add(TP, offset, None, "record")
    assert tracker.take(0.0) == []
    for task in running[::2]:
        tracker.done(task)
    assert tracker.take(0.0) and len(confirmed(tracker).text) <= 100


def test_budget_is_rarely_planned_at_high_concurrency(monkeypatch):
    """That takes longer the more there is."""
    looks = []
    look = Partition.plan_budget
    chance = random.Random(1)
    monkeypatch.setattr(Partition, "plan_budget", lambda self, room: looks.append(room) or look(self, room))
    tracker = OffsetTracker(10**6, 5, Schedule(lambda attempts: 1.0), is_exact=True)
    tracker.begin(TP, 0, "", 0)
    confirmed(tracker)
    for offset in range(8000):
        tracker.add(TP, offset, None, "record")
    running = tracker.take(0.0)
    ended = 0
    assert 1000 < len(running) < 4000
    while running:
        tracker.done(running.pop(chance.randrange(len(running))))
        running += tracker.take(0.0)
        ended += 1
    assert ended == 8000 and len(looks) < ended / 10


def test_transaction_markers_need_no_metadata():
    tracker = begun()
    for offset in range(0, 2000, 2):
        tracker.add(TP, offset, None, "record")
        tracker.passed(TP, offset + 2)
    assert tracker.commits() == {}
    # A record that finished elsewhere is listed.
    tracker.passed(TP, 2001, is_done=True)
    made = confirmed(tracker)
    later = begun(made.offset, made.text, end=3000)
    assert later.add(TP, 1998, None, "record") and not later.add(TP, 2000, None, "record")


def test_failed_batch_frees_metadata_budget():
    tracker = OffsetTracker(10**6, 5, Schedule(lambda attempts: 1.0), max_characters=300, is_exact=True)
    tracker.begin(TP, 0, "", 0)
    confirmed(tracker)
    for offset in range(1000):
        tracker.add(TP, offset, None, "record")
    running = tracker.take(0.0)
    assert len(running) < 500 and tracker.take(0.0) == []
    tracker.split(running, 15.0)
    # They are not at work for these 15 s, and the text needs less room for them.
    others = tracker.take(0.0)
    assert others and not set(offsets(others)) & set(offsets(running))
