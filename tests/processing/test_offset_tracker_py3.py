"""What may start and what may be committed, whatever becomes of handlers, commits and partitions."""

import collections
import random

import pytest

from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.partition import GIVEN_UP, MOST_BEGINNINGS, Commit, Partition

TP = ("orders", 0)


def begun(offset=0, text="", end=1000, concurrency=10, max_attempts=3):
    """A OffsetTracker with one partition, of which what it begins with is committed."""
    books = OffsetTracker(concurrency, max_attempts, lambda attempts: float(attempts))
    books.begin(TP, offset, text, end)
    confirmed(books)
    return books


def confirmed(books):
    """Have all committed that there is, and give it."""
    made = books.commits()
    for tp, commit in made.items():
        books.confirm(tp, commit)
    return made.get(TP)


def offsets(tasks):
    return [task.offset for task in tasks]


def test_the_offset_is_that_of_the_first_record_that_is_not_done():
    books = begun()
    for offset in range(5):
        assert books.add(TP, offset, None, b"")
    tasks = books.take(0)
    assert offsets(tasks) == [0, 1, 2, 3, 4]
    books.done(tasks[1])
    books.done(tasks[3])
    made = confirmed(books)
    assert made.offset == 0 and made.text.startswith("kiel1:")
    # Whoever goes on repeats nothing of that.
    later = begun(made.offset, made.text)
    assert [offset for offset in range(5) if later.add(TP, offset, None, b"")] == [0, 2, 4]
    books.done(tasks[0])
    assert confirmed(books).offset == 2
    books.done(tasks[2])
    books.done(tasks[4])
    assert confirmed(books) == Commit(5, "")
    assert books.commits() == {}


def test_records_of_a_key_come_one_after_the_other():
    books = begun()
    for offset, key in enumerate("aabab"):
        books.add(TP, offset, key, b"")
    first = books.take(0)
    assert offsets(first) == [0, 2]
    books.done(first[1])
    assert offsets(books.take(0)) == [4]
    assert not books.failed(first[0], now=0)
    # The key waits, and nothing else does.
    assert books.take(0.9) == [] and books.next_due() == 1
    (again,) = books.take(1)
    assert (again.offset, again.attempts) == (0, 1)
    books.done(again)
    assert offsets(books.take(1)) == [1]


def test_a_record_is_given_up_and_keeps_its_key_until_that_is_seen_to():
    books = begun(max_attempts=2)
    books.add(TP, 0, "a", b"")
    books.add(TP, 1, "a", b"")
    (task,) = books.take(0)
    assert not books.failed(task, now=0)
    (task,) = books.take(1)
    assert books.failed(task, now=1) and task.state == GIVEN_UP
    assert books.take(100) == [] and confirmed(books).offset == 0
    books.done(task)
    assert offsets(books.take(100)) == [1] and confirmed(books).offset == 1


def test_attempts_of_an_earlier_owner_count():
    books = begun(max_attempts=2)
    books.add(TP, 0, None, b"")
    (task,) = books.take(0)
    books.failed(task, now=0)
    made = confirmed(books)
    later = begun(made.offset, made.text, max_attempts=2)
    later.add(TP, 0, None, b"")
    (task,) = later.take(0)
    assert later.failed(task, now=0)


def test_being_cancelled_is_no_attempt():
    books = begun(max_attempts=1)
    books.add(TP, 0, None, b"")
    (task,) = books.take(0)
    assert books.close([TP]) == [task]
    books.cancelled([task])
    assert books.take(0) == [] and books.running == 0 and task.attempts == 0


def test_what_ends_after_its_partition_has_gone_counts_for_nothing():
    books = begun(concurrency=1)
    books.add(TP, 0, "a", b"")
    (old,) = books.take(0)
    books.drop([TP])
    books.begin(TP, 0, "", 1000)
    confirmed(books)
    books.add(TP, 0, "a", b"")
    # The slot is free again, and the old result isn't the new one's.
    (new,) = books.take(0)
    books.done(old)
    assert books.running == 1 and books.commits() == {}
    books.done(new)
    assert books.running == 0 and confirmed(books).offset == 1


def test_offsets_that_are_not_there_count_as_done():
    books = begun(5)
    books.add(TP, 7, None, b"")
    (task,) = books.take(0)
    books.done(task)
    assert confirmed(books).offset == 8
    books.passed(TP, 12)
    assert confirmed(books).offset == 12


def test_what_ends_during_a_commit_is_in_the_next_one():
    books = begun()
    books.add(TP, 0, None, b"")
    books.add(TP, 1, None, b"")
    first, second = books.take(0)
    books.done(first)
    made = books.commits()
    books.done(second)
    books.confirm(TP, made[TP])
    assert made[TP].offset == 1 and confirmed(books).offset == 2


def test_nothing_starts_before_it_is_known_who_begins():
    books = OffsetTracker(10, 3, float)
    books.begin(TP, 0, "", 10)
    books.add(TP, 0, None, b"")
    assert books.take(0) == []
    assert confirmed(books).offset == 0
    assert offsets(books.take(0)) == [0]


def test_an_outage_uses_up_no_attempts():
    books = begun(concurrency=100, max_attempts=2)
    for offset in range(60):
        books.add(TP, offset, None, b"")
    now, tried = 0.0, collections.Counter()
    while now < 100:
        tasks = books.take(now)
        for task in tasks:
            tried[now > 0] += 1
            assert not books.failed(task, now)
        now = max(now + 0.01, books.next_due() or 0)
    assert books.outage.is_on
    # From then on one at a time.
    assert tried[False] == 60
    assert tried[True] < 20
    (task,) = books.take(1000)
    assert books.take(1000) == []
    books.done(task)
    assert not books.outage.is_on and len(books.take(1000)) == 59


def test_what_fails_again_after_a_delay_is_no_outage():
    """Nothing else may come for hours, and all of these are to be given up."""
    books = begun(max_attempts=1)
    retry = ("retry.orders.60s", 0)
    books.begin(retry, 0, "", 100, TP, 60000)
    confirmed(books)
    given_up = 0
    for offset in range(100):
        books.add(retry, offset, None, b"")
        (task,) = books.take(0)
        given_up += books.failed(task, now=0)
        books.done(task)
    assert given_up == 100 and not books.outage.is_on


def test_an_outage_that_is_none_ends_with_the_first_good_record():
    """Many bad ones look like an outage. Whoever hasn't failed yet comes first, also beside a handler that hangs."""
    books = begun(concurrency=100, max_attempts=2)
    for offset in range(30):
        books.add(TP, offset, None, b"")
    for task in books.take(0):
        books.failed(task, 0)
    (hanging,) = books.take(1000)
    books.add(TP, 30, None, b"")
    assert books.take(1000) == [] and books.next_due() is None
    books.outage.hangs(hanging, 1000)
    assert books.take(1000) == [] and books.next_due() > 1000
    (good,) = books.take(books.next_due())
    assert good.offset == 30
    books.done(good)
    assert len(books.take(1001)) == 29


def test_a_record_that_ends_its_process_is_found_out():
    """Each owner is gone as soon as the handler of offset 1 has started."""
    offset, text, started = 0, "", []
    for owner in range(20):
        books = OffsetTracker(10, 3, float)
        books.begin(TP, offset, text, 10)
        for number in range(offset, 4):
            books.add(TP, number, None, b"")
        while True:
            made = confirmed(books)
            if made is not None:
                offset, text = made
            tasks = books.take(owner)
            if any(task.offset == 1 and task.state != GIVEN_UP for task in tasks):
                started.append(owner)
                break
            for task in tasks:
                books.done(task)
            if not tasks and not books.commits():
                break
        if offset == 4:
            break
    # It was run as often as was known of, and all others are done.
    assert offset == 4 and len(started) <= MOST_BEGINNINGS + 3


@pytest.mark.parametrize("first", range(0, 3000, 300))
def test_nothing_is_lost_and_no_key_overtakes_itself(first):
    for seed in range(first, first + 300):
        check_members(seed)


def check_members(seed):
    """Members come and go, commits are lost, handlers fail: at last each record is done, in its key's order."""
    chance = random.Random(seed)
    count, keys = chance.randint(1, 60), chance.randint(1, 8)
    log = [(offset, chance.choice([None] + list(range(keys)))) for offset in range(count) if chance.random() < 0.9]
    kept = Commit(0, "")
    done, order = set(), collections.defaultdict(list)
    for owner in range(10000):
        patience = chance.randint(1, 200) if owner < 8 else 10**6
        books = OffsetTracker(chance.randint(1, 12), 10**6, lambda attempts: 0.1, chance.choice([40, 200, 4096]))
        books.begin(TP, kept.offset, kept.text, count)
        for offset, key in log:
            if offset >= kept.offset:
                books.add(TP, offset, key, offset)
        books.passed(TP, count)
        running, now, since = [], 0.0, set()
        for _ in range(patience):
            now += 0.05
            started = books.take(now)
            running += started
            at_work = [task.key for task in running if task.key is not None]
            assert len(at_work) == len(set(at_work)) and len(running) == books.running
            if running and chance.random() < 0.7:
                task = running.pop(chance.randrange(len(running)))
                if chance.random() < 0.2:
                    books.failed(task, now)
                elif chance.random() < 0.1:
                    books.cancelled([task])
                else:
                    books.done(task)
                    done.add(task.offset)
                    since.add(task.offset)
                    if task.key is not None:
                        order[task.key].append(task.offset)
            if chance.random() < 0.3 or not running:
                made = books.commits()
                if made and chance.random() < 0.8:
                    kept = made[TP]
                    books.confirm(TP, kept)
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
def test_where_nothing_done_may_be_missing_the_text_has_room_for_it(most, gap):
    """Whatever ends first, fails or waits for long, and over members that come and go."""
    chance, offset, log = random.Random(most + gap), 0, []
    for _ in range(700):
        offset += chance.randint(1, gap)
        log.append(offset)
    # These wait for a service that is down.
    waiting, done, kept, now = {each for each in log if chance.random() < 0.6}, set(), Commit(0, ""), 0.0
    for member in range(4):
        books = OffsetTracker(700, 10**6, lambda attempts: 1.0, most_characters=most, is_exact=True)
        books.begin(TP, kept.offset, kept.text, log[-1] + 1)
        books.confirm(TP, books.commits()[TP])
        coming, running = [each for each in log if each >= kept.offset], []
        if member == 3:
            waiting.clear()
        for _ in range(20 if waiting else 10**6):
            for each in coming[:150]:
                # Nothing that was done comes again.
                assert books.add(TP, each, None, "record") == (each not in done)
            del coming[:150]
            now += 1.5
            running += books.take(now)
            assert running or waiting or kept.offset > log[-1]
            chance.shuffle(running)
            for task in running[len(running) // 4 :]:
                if task.offset in waiting:
                    books.failed(task, now)
                else:
                    books.done(task)
                    done.add(task.offset)
            del running[len(running) // 4 :]
            for kept in books.commits().values():
                assert len(kept.text) <= most
                books.confirm(TP, kept)
            if kept.offset > log[-1]:
                break
    assert done == set(log)


def test_a_text_that_became_too_long_holds_back_what_would_make_it_longer():
    books = OffsetTracker(1000, 5, lambda attempts: 1.0, is_exact=True)
    books.begin(TP, 0, "", 0)
    confirmed(books)
    for offset in range(900):
        books.add(TP, offset, None, "record")
    running = books.take(0.0)
    assert len(running) == 900
    books.cancelled(running[2::2])
    for task in running[1::2]:
        books.done(task)
    books.have_less_text(100)
    # Each of these makes it shorter.
    assert sorted(offsets(books.take(0.0))) == offsets(running[2::2])
    for offset in range(900, 1000):
        books.add(TP, offset, None, "record")
    assert books.take(0.0) == []
    for task in running[::2]:
        books.done(task)
    assert books.take(0.0) and len(confirmed(books).text) <= 100


def test_where_much_is_at_work_it_is_seldom_looked_what_else_fits(monkeypatch):
    """That takes longer the more there is."""
    looks, look, chance = [], Partition.look, random.Random(1)
    monkeypatch.setattr(Partition, "look", lambda self, room: looks.append(room) or look(self, room))
    books = OffsetTracker(10**6, 5, lambda attempts: 1.0, is_exact=True)
    books.begin(TP, 0, "", 0)
    confirmed(books)
    for offset in range(8000):
        books.add(TP, offset, None, "record")
    running, ended = books.take(0.0), 0
    assert 1000 < len(running) < 4000
    while running:
        books.done(running.pop(chance.randrange(len(running))))
        running += books.take(0.0)
        ended += 1
    assert ended == 8000 and len(looks) < ended / 10


def test_transactions_markers_take_no_room_in_the_text():
    books = begun()
    for offset in range(0, 2000, 2):
        books.add(TP, offset, None, "record")
        books.passed(TP, offset + 2)
    assert books.commits() == {}
    # One that is done elsewhere is told.
    books.passed(TP, 2001, is_done=True)
    made = confirmed(books)
    later = begun(made.offset, made.text, end=3000)
    assert later.add(TP, 1998, None, "record") and not later.add(TP, 2000, None, "record")


def test_where_lists_fail_others_start_that_the_text_has_room_for():
    books = OffsetTracker(10**6, 5, lambda attempts: 1.0, most_characters=300, is_exact=True)
    books.begin(TP, 0, "", 0)
    confirmed(books)
    for offset in range(1000):
        books.add(TP, offset, None, "record")
    running = books.take(0.0)
    assert len(running) < 500 and books.take(0.0) == []
    books.part(running, 15.0)
    # They are not at work for these 15 s, and the text needs less room for them.
    others = books.take(0.0)
    assert others and not set(offsets(others)) & set(offsets(running))
