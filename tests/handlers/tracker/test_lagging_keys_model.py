"""A seeded model of one partition whose owners come and go, while keys lag and the log is compacted.

Invariants: no commit passes an unfinished record, a record runs only after the older ones of its key, and every record
finishes. Without collisions and size limits, a commit lists exactly the finished records.
"""

import collections
import random

import pytest

from kiel.handlers.tracker import buffer_usage, commit_metadata, deferred_keys, partition_state, tracked_partitions
from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.buffer_usage import BufferUsage
from kiel.handlers.tracker.circuit_breaker import CircuitBreaker
from kiel.handlers.tracker.record_tracker import RecordTracker
from tests.support import record_trackers
from tests.support.record_trackers import TP, finished_offsets

CAPACITY = 12
STEPS = 400


class Model:
    """Plays the log, the consumer and the handlers. ``cursor`` is the consumer's position."""

    def __init__(self, seed, monkeypatch):
        self.random = rng = random.Random(seed)
        self.is_exact = rng.random() < 0.5
        self.max_characters = 4096 if self.is_exact else rng.choice([48, 64, 100, 4096])
        if not self.is_exact and rng.random() < 0.5:
            for module in deferred_keys, partition_state, tracked_partitions, record_trackers:
                monkeypatch.setattr(module, "key_hash", lambda key: key[0] % 3)
        monkeypatch.setattr(deferred_keys, "TURN_RECORDS", rng.choice([3, 20, 10000]))
        for name, values in dict(MIN_SKIP=[1, 5, 1000], HOT_KEY_RECORDS=[2, 100], MAX_BUSY_RUNS=[3, 1000]).items():
            monkeypatch.setattr(buffer_usage, name, rng.choice(values))
        self.choices = [bytes([each]) for each in range(rng.choice([2, 6, 30]))] + [None] * rng.randrange(2)
        self.keys = []  # by offset
        self.deleted = set()
        self.finished = set()
        self.skipped = set()  # by a forward seek, which a new owner or a rewind may undo
        self.barred = set()  # those that this owner must not run
        self.latest = {}  # {key: the offset that it finished last}
        self.stuck = {}  # {key: "slow" or "failing"}
        self.commit = 0, ""
        self.now = 0.0
        self.reached = collections.Counter()
        self.take_over()

    def take_over(self, can_defer=True):
        rng = self.random
        schedule = BackoffScheduler(lambda _: 1.0, CircuitBreaker(lambda _: 1.0, None))
        buffer = BufferUsage(CAPACITY, rng.choice([0.3, 1]), can_defer, has_keys=True)
        buffer.has_metadata = self.is_exact or rng.random() < 0.9
        self.tracker = RecordTracker(rng.choice([3, 100]), 10**6, schedule, self.max_characters, buffer=buffer)
        self.cursor, text = self.commit
        self.tracker.begin(TP, self.cursor, text, len(self.keys))
        self.reached["inherited"] += bool(self.partition.overflow)
        self.running = []
        self.barred = set()
        self.is_sought = False
        self.save()

    @property
    def partition(self):
        return self.tracker.partition(TP)

    def unfinished(self):
        return set(range(len(self.keys))) - self.finished - self.deleted - self.skipped

    # -- steps

    def produce(self):
        favourite = self.random.choice([*self.stuck, *self.choices[:1]])
        for _ in range(self.random.randrange(20)):
            self.keys.append(self.random.choice([favourite, self.random.choice(self.choices)]))

    def fetch(self):
        """Do what the RecordFeeder does."""
        tracker = self.tracker
        for _ in range(0 if tracker.is_full(TP, CAPACITY) else self.random.randrange(1, 12)):
            offset = self.cursor
            self.cursor = min(offset + 1, len(self.keys))
            if offset == len(self.keys) or offset in self.deleted:
                continue
            if tracker.is_rewind(TP, offset) and not self.rewind(offset):
                break
            tracker.add(TP, offset, self.keys[offset], b"", now=self.now)
        self.is_sought = self.is_sought and tracker.is_rewind(TP, self.cursor)
        if not self.is_sought:
            tracker.passed(TP, self.cursor)
            wanted = tracker.buffer.next_seek(self.partition, len(self.keys), self.now)
            self.reached["reread"] += wanted is not None
            self.cursor = self.cursor if wanted is None else wanted
        tracker.review_keys(self.partition, self.now)

    def rewind(self, offset):
        assert self.is_sought
        previous = self.partition
        self.reached["rewound"] += bool(previous.overflow)
        self.tracker.drop([TP])
        self.tracker.begin_rewound(previous, offset, CAPACITY, self.now)
        self.finished = {each for each in self.finished if each < offset}
        self.running = []
        self.barred = set()
        self.save()
        if self.tracker.position(TP) < offset:
            self.cursor = self.tracker.position(TP)
        return self.tracker.position(TP) == offset

    def handle(self):
        self.now += self.random.choice([0.01, 0.5, 3])
        for task in self.tracker.take(self.now):
            assert task.offset not in self.barred
            assert not (self.is_exact and task.offset in self.finished)
            if task.key is not None:
                assert not any(each < task.offset and self.keys[each] == task.key for each in self.unfinished())
                assert all(each.key != task.key for each in self.running)
            self.running.append(task)
        for task in [each for each in self.running if self.stuck.get(each.key) != "slow"]:
            if self.random.random() < 0.8:
                self.running.remove(task)
                if task.key in self.stuck:
                    self.tracker.failed(task, self.now)
                else:
                    self.finished.add(task.offset)
                    self.latest[task.key] = task.offset
                    self.tracker.done(task)

    def save(self):
        for commit in self.tracker.commits().values():
            self.tracker.confirm(TP, commit)
            self.commit = commit
        offset, text = self.commit
        assert len(text) <= self.max_characters
        metadata = commit_metadata.read(text, offset, len(self.keys))
        passed = finished_offsets(metadata, self.keys.__getitem__)
        assert passed.isdisjoint(self.unfinished())
        assert not self.is_exact or passed >= self.finished - self.deleted

    def change_keys(self):
        key = self.random.choice(self.choices[:8])
        if self.stuck.pop(key, None) is None and key is not None:
            self.stuck[key] = self.random.choice(["slow", "failing"])

    def restart(self):
        self.save()
        self.take_over()

    def crash(self):
        if not self.is_exact:
            self.take_over(can_defer=self.random.random() < 0.8)

    def compact(self):
        """Deleting a record that is already buffered would not keep it from running."""
        some = self.random.sample(range(len(self.keys)), len(self.keys) // 20)
        self.deleted.update(set(some) - self.partition.tasks.keys())

    def seek(self):
        """Do what ConsumerGroupRunner.limit_seek does."""
        partition = self.partition
        target = self.random.randint(max(0, partition.position - 40), len(self.keys))
        if self.is_sought or target == self.cursor:
            return
        partition.note_seek(self.cursor, target)
        self.reached["skipped"] += bool(partition.overflow) and target > partition.position
        self.skipped.update(range(partition.position, target))
        self.barred.update(range(partition.position, target))
        self.is_sought = target < partition.position
        self.cursor = target
        self.fetch()

    def run(self):
        steps = {self.fetch: 30, self.handle: 30, self.produce: 8, self.save: 5, self.change_keys: 3}
        steps.update({self.restart: 1, self.crash: 1, self.compact: 0.3, self.seek: self.random.choice([0, 1])})
        for step in self.random.choices(list(steps), steps.values(), k=STEPS):
            step()
        self.stuck.clear()
        for _ in range(20 * len(self.keys) + 20):
            self.fetch()
            self.handle()
            self.save()
            if self.commit[0] == len(self.keys) and self.partition.overflow is None and not self.is_sought:
                break
        assert not self.unfinished() and self.commit[0] == len(self.keys)
        for offset, key in enumerate(self.keys):
            # A repeat never leaves a key at an older record.
            assert key is None or offset in self.deleted | self.skipped or offset <= self.latest[key]
        assert (self.tracker.buffer.load, self.tracker.buffer.parked) == pytest.approx((0, 0), abs=1e-6)
        return self.reached


@pytest.mark.parametrize("seeds", [range(25), pytest.param(range(25, 1500), marks=pytest.mark.soak)], ids=str)
def test_no_record_is_lost_or_reordered(seeds):
    reached = collections.Counter()
    for seed in seeds:
        with pytest.MonkeyPatch.context() as monkeypatch:
            try:
                reached += Model(seed, monkeypatch).run()
            except AssertionError as error:
                error.add_note("seed %d" % seed)
                raise
    assert reached.keys() == {"inherited", "reread", "rewound", "skipped"}
