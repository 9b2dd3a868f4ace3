"""Per-key order holds across retry topics, even when handlers fail and members crash."""

import collections
import random

import pytest

from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.partition_state import EXHAUSTED, RUNNING, TO_FOLLOW, Commit
from kiel.handlers.tracker.record_tracker import RecordTracker

SOURCE = "orders", 0
DELAYS = 20, 50


class Cluster:
    """The state that survives a member's crash: the source and retry partitions' logs, and their committed offsets."""

    def __init__(self, rng):
        self.rng = rng
        self.now = 0
        count = rng.randint(1, 50)
        keys = rng.randint(1, 5)
        # Each log entry is (key, source offset, due time).
        self.logs = {SOURCE: [(rng.choice([None, *range(keys)]), offset, 0) for offset in range(count)]}
        self.logs.update({self.retry(delay): [] for delay in DELAYS})
        self.committed = dict.fromkeys(self.logs, Commit(0, ""))
        self.finished = []  # Source offsets, in the order in which they succeeded or failed permanently

    @staticmethod
    def retry(delay):
        return "retry.%d" % delay, 0

    @property
    def is_done(self):
        return all(commit.offset == len(self.logs[tp]) for tp, commit in self.committed.items())


class Member:
    """A simulated group member that drives a RecordTracker as ConsumerGroupRunner does."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.rng = cluster.rng
        self.tracker = RecordTracker(
            cluster.rng.randint(1, 8), 1, BackoffScheduler(lambda attempts: 1), cluster.rng.choice([60, 4096])
        )
        self.sent_to_retry = set()
        self.in_progress = []
        for delay in DELAYS:
            tp = cluster.retry(delay)
            commit = cluster.committed[tp]
            log = cluster.logs[tp]
            self.tracker.begin(tp, commit.offset, commit.text, len(log), SOURCE, delay)
            for offset, (key, source, _) in enumerate(log[commit.offset :], commit.offset):
                self.tracker.note_retry(SOURCE, key, delay, offset)
                self.sent_to_retry.add(source)
        commit = cluster.committed[SOURCE]
        self.tracker.begin(SOURCE, commit.offset, commit.text, len(cluster.logs[SOURCE]))

    def step(self):
        self._read()
        for task in self.tracker.take(self.cluster.now):
            self.in_progress.append((task, None if task.state == RUNNING else self._delay(task)))
        active = [task.key for task, _ in self.in_progress if task.key is not None]
        assert len(active) == len(set(active))
        if self.in_progress and self.rng.random() < 0.8:
            self._finish(*self.in_progress.pop(self.rng.randrange(len(self.in_progress))))
        if self.rng.random() < 0.4:
            for tp, commit in self.tracker.commits().items():
                if self.rng.random() < 0.9:
                    self.cluster.committed[tp] = commit
                    self.tracker.confirm(tp, commit)

    def _read(self):
        """Add a random number of each partition's due records to the tracker."""
        for tp, log in self.cluster.logs.items():
            for offset in range(self.tracker.position(tp), len(log)):
                key, source, due = log[offset]
                if due > self.cluster.now or self.rng.random() < 0.3:
                    break
                if tp == SOURCE and source in self.sent_to_retry:
                    self.tracker.passed(tp, offset + 1)
                else:
                    self.tracker.add(tp, offset, key, source)

    def _delay(self, task):
        """Return the delay of the retry topic that the record goes to, or 0 if it has failed permanently."""
        if task.state == TO_FOLLOW:
            return task.partition.queues.delay_to_follow(task)
        assert task.state == EXHAUSTED
        return next((delay for delay in DELAYS if delay > task.partition.delay), 0)

    def _finish(self, task, delay):
        if delay is None and self.rng.random() < 0.3:
            if self.tracker.failed(task, self.cluster.now):
                self.in_progress.append((task, self._delay(task)))
            return
        if delay:
            log = self.cluster.logs[self.cluster.retry(delay)]
            log.append((task.key, task.record, self.cluster.now + delay))
            # The member may crash after it writes the record and before it tracks the write.
            if self.rng.random() < 0.02:
                raise InterruptedError
            self.tracker.note_retry(SOURCE, task.key, delay, len(log) - 1)
        else:
            self.cluster.finished.append(task.record)
        self.tracker.done(task)


@pytest.mark.parametrize(
    "first", [0, 200] + [pytest.param(first, marks=pytest.mark.slow) for first in range(400, 2000, 200)]
)
def test_key_order_holds_across_retry_topics_and_member_crashes(first):
    for seed in range(first, first + 200):
        check_order(seed)


def check_order(seed):
    cluster = Cluster(random.Random(seed))
    for owner in range(1000):
        member = Member(cluster)
        for _ in range(cluster.rng.randint(1, 300) if owner < 5 else 10**6):
            cluster.now += 1
            try:
                member.step()
            except InterruptedError:
                break
            if cluster.is_done:
                break
        if cluster.is_done:
            break
    log = cluster.logs[SOURCE]
    assert set(cluster.finished) == set(range(len(log)))
    order = collections.defaultdict(list)
    for source in dict.fromkeys(cluster.finished):
        order[log[source][0]].append(source)
    for key, sources in order.items():
        assert key is None or sources == sorted(sources), key


class SmallMetadataTracker:
    """Tracks a source partition and its retry partition with a small commit metadata limit."""

    def __init__(self):
        self.retry = Cluster.retry(DELAYS[0])
        self.tracker = RecordTracker(10**6, 5, BackoffScheduler(lambda attempts: 1), max_characters=80, is_exact=True)
        self.tracker.begin(SOURCE, 0, "", 0)
        self.tracker.begin(self.retry, 0, "", 0, SOURCE, DELAYS[0])
        self.commit()

    def commit(self):
        for tp, commit in self.tracker.commits().items():
            assert len(commit.text) <= 80
            self.tracker.confirm(tp, commit)

    def add(self, tp, keys):
        for offset, key in enumerate(keys, self.tracker.position(tp)):
            self.tracker.add(tp, offset, key, "record")

    def handle_all(self, slow=()):
        """Finish every task that can start, except those with `slow` keys. Return the unfinished tasks."""
        unfinished = []
        while True:
            self.commit()
            started = self.tracker.take(0)
            if not started:
                return unfinished
            for task in started:
                if task.key in slow:
                    unfinished.append(task)
                else:
                    self.tracker.done(task)


def test_source_and_retry_partitions_do_not_deadlock_on_full_metadata():
    limited = SmallMetadataTracker()
    limited.add(SOURCE, ["a"] + ["a", None] * 20 + ["b"])
    (slow,) = limited.handle_all(slow=["a"])
    limited.add(limited.retry, ["b"] + ["b", None] * 20 + ["a"])
    limited.handle_all()
    limited.tracker.done(slow)
    limited.handle_all()
    assert limited.tracker.counts() == {"running": 0, "waiting": 0, "retrying": 0}


def test_retry_overtakes_source_record_blocked_by_metadata_limit():
    limited = SmallMetadataTracker()
    limited.add(SOURCE, ["a", None] * 20 + ["b"])
    (slow,) = limited.handle_all(slow=["a"])
    limited.tracker.failed(slow, 0, after=3600)
    limited.handle_all()
    assert limited.tracker.counts()["waiting"]
    limited.add(limited.retry, ["b"])
    (task,) = limited.tracker.take(0)
    assert (task.tp, task.key) == (limited.retry, "b")


def test_retry_precedes_newer_requeued_record():
    limited = SmallMetadataTracker()
    limited.add(SOURCE, ["a", "b"])
    _, slow = limited.handle_all(slow=["a", "b"])
    limited.add(SOURCE, [None, "a"] * 20)
    limited.handle_all()
    limited.add(limited.retry, ["b"])
    assert limited.tracker.take(0) == []
    # The commit metadata no longer has space for this record.
    limited.tracker.cancelled([slow])
    (task,) = limited.tracker.take(0)
    assert (task.tp, task.key) == (limited.retry, "b")
