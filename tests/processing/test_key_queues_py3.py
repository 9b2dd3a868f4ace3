"""Order by key where records wait in retry topics, whatever fails, and whoever is killed meanwhile."""

import collections
import random

import pytest

from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.partition import EXHAUSTED, RUNNING, TO_FOLLOW, Commit
from kiel.processing.record_scheduler import Schedule

SOURCE = "orders", 0
DELAYS = 20, 50


class Cluster:
    """What stays when a member dies: the logs of a partition and of its retry topics, and what is committed."""

    def __init__(self, chance):
        self.chance = chance
        self.now = 0
        count = chance.randint(1, 50)
        keys = chance.randint(1, 5)
        # (key, the source's offset, when it may be handled)
        self.logs = {SOURCE: [(chance.choice([None, *range(keys)]), offset, 0) for offset in range(count)]}
        self.logs.update({self.retry(delay): [] for delay in DELAYS})
        self.committed = dict.fromkeys(self.logs, Commit(0, ""))
        self.ended = []  # source's offsets, as they were handled or given up

    @staticmethod
    def retry(delay):
        return "retry.%d" % delay, 0

    @property
    def is_done(self):
        return all(commit.offset == len(self.logs[tp]) for tp, commit in self.committed.items())


class Member:
    """Does with a OffsetTracker what the Runner does."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.chance = cluster.chance
        self.tracker = OffsetTracker(
            cluster.chance.randint(1, 8), 1, Schedule(lambda attempts: 1), cluster.chance.choice([60, 4096])
        )
        self.put_off = set()
        self.busy = []
        for delay in DELAYS:
            tp = cluster.retry(delay)
            commit = cluster.committed[tp]
            log = cluster.logs[tp]
            self.tracker.begin(tp, commit.offset, commit.text, len(log), SOURCE, delay)
            for offset, (key, source, _) in enumerate(log[commit.offset :], commit.offset):
                self.tracker.note_retry(SOURCE, key, delay, offset)
                self.put_off.add(source)
        commit = cluster.committed[SOURCE]
        self.tracker.begin(SOURCE, commit.offset, commit.text, len(cluster.logs[SOURCE]))

    def step(self):
        self._read()
        for task in self.tracker.take(self.cluster.now):
            self.busy.append((task, None if task.state == RUNNING else self._delay(task)))
        active = [task.key for task, _ in self.busy if task.key is not None]
        assert len(active) == len(set(active))
        if self.busy and self.chance.random() < 0.8:
            self._end(*self.busy.pop(self.chance.randrange(len(self.busy))))
        if self.chance.random() < 0.4:
            for tp, commit in self.tracker.commits().items():
                if self.chance.random() < 0.9:
                    self.cluster.committed[tp] = commit
                    self.tracker.confirm(tp, commit)

    def _read(self):
        """Some of what there is, and is due."""
        for tp, log in self.cluster.logs.items():
            for offset in range(self.tracker.position(tp), len(log)):
                key, source, due = log[offset]
                if due > self.cluster.now or self.chance.random() < 0.3:
                    break
                if tp == SOURCE and source in self.put_off:
                    self.tracker.passed(tp, offset + 1)
                else:
                    self.tracker.add(tp, offset, key, source)

    def _delay(self, task):
        """Where it goes that isn't to be handled here; 0 if it is given up."""
        if task.state == TO_FOLLOW:
            return task.partition.queues.delay_to_follow(task)
        assert task.state == EXHAUSTED
        return next((delay for delay in DELAYS if delay > task.partition.delay), 0)

    def _end(self, task, delay):
        if delay is None and self.chance.random() < 0.3:
            if self.tracker.failed(task, self.cluster.now):
                self.busy.append((task, self._delay(task)))
            return
        if delay:
            log = self.cluster.logs[self.cluster.retry(delay)]
            log.append((task.key, task.record, self.cluster.now + delay))
            # (It may be killed between the two.)
            if self.chance.random() < 0.02:
                raise InterruptedError
            self.tracker.note_retry(SOURCE, task.key, delay, len(log) - 1)
        else:
            self.cluster.ended.append(task.record)
        self.tracker.done(task)


@pytest.mark.parametrize(
    "first", [0, 200] + [pytest.param(first, marks=pytest.mark.slow) for first in range(400, 2000, 200)]
)
def test_key_order_across_retry_topics(first):
    for seed in range(first, first + 200):
        check_order(seed)


def check_order(seed):
    cluster = Cluster(random.Random(seed))
    for owner in range(1000):
        member = Member(cluster)
        for _ in range(cluster.chance.randint(1, 300) if owner < 5 else 10**6):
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
    assert set(cluster.ended) == set(range(len(log)))
    order = collections.defaultdict(list)
    for source in dict.fromkeys(cluster.ended):
        order[log[source][0]].append(source)
    for key, sources in order.items():
        assert key is None or sources == sorted(sources), key


class Full:
    """A partition and its retry topic where the texts beside their offsets have little room."""

    def __init__(self):
        self.retry = Cluster.retry(DELAYS[0])
        self.tracker = OffsetTracker(10**6, 5, Schedule(lambda attempts: 1), max_characters=80, is_exact=True)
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
        """... that start, but for those with `slow` keys, which it gives."""
        left = []
        while True:
            self.commit()
            started = self.tracker.take(0)
            if not started:
                return left
            for task in started:
                if task.key in slow:
                    left.append(task)
                else:
                    self.tracker.done(task)


def test_source_and_retry_partitions_do_not_deadlock():
    full = Full()
    full.add(SOURCE, ["a"] + ["a", None] * 20 + ["b"])
    (slow,) = full.handle_all(slow=["a"])
    full.add(full.retry, ["b"] + ["b", None] * 20 + ["a"])
    full.handle_all()
    full.tracker.done(slow)
    full.handle_all()
    assert full.tracker.counts() == {"running": 0, "waiting": 0, "retrying": 0}


def test_retry_passes_record_without_metadata_budget():
    full = Full()
    full.add(SOURCE, ["a", None] * 20 + ["b"])
    (slow,) = full.handle_all(slow=["a"])
    full.tracker.failed(slow, 0, after=3600)
    full.handle_all()
    assert full.tracker.counts()["waiting"]
    full.add(full.retry, ["b"])
    (task,) = full.tracker.take(0)
    assert (task.tp, task.key) == (full.retry, "b")


def test_retry_precedes_newer_requeued_record():
    full = Full()
    full.add(SOURCE, ["a", "b"])
    _, slow = full.handle_all(slow=["a", "b"])
    full.add(SOURCE, [None, "a"] * 20)
    full.handle_all()
    full.add(full.retry, ["b"])
    assert full.tracker.take(0) == []
    # The text has no room for it any more.
    full.tracker.cancelled([slow])
    (task,) = full.tracker.take(0)
    assert (task.tp, task.key) == (full.retry, "b")
