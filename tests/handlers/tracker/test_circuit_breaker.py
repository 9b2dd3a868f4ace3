"""Seeded simulations of the circuit breaker and the rate limit, with the default backoff and a bounded buffer.

Invariants: a record that can succeed does so within seconds, even if earlier records of other keys fail. While no
record succeeds, no record's retries are exhausted.
"""

import collections
import heapq
import math
import random

import pytest

from kiel.handlers.tracker import commit_metadata
from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.buffer_usage import BUSY_SECONDS, BufferUsage
from kiel.handlers.tracker.circuit_breaker import CircuitBreaker
from kiel.handlers.tracker.partition_state import DONE, EXHAUSTED
from kiel.handlers.tracker.record_tracker import RecordTracker
from kiel.runtime import backoff

TP = ("orders", 0)
BUFFER = 200
seeds = pytest.mark.parametrize("seed", range(6))


class Simulation:
    """Simulates the processing of one partition. ``fails(offset, time)`` returns whether a handler call fails."""

    def __init__(self, seed, keys, fails, rate=None, parked_weight=1 / 32, seconds=0.002, **breaker):
        rng = random.Random(seed)
        self.rng = rng

        def delay(attempts):
            return backoff.delay(attempts - 1, 1, 30, rng.random())

        self.breaker = CircuitBreaker(delay, **breaker)
        schedule = BackoffScheduler(delay, self.breaker, rate)
        buffer = BufferUsage(BUFFER, parked_weight, can_defer=True, has_keys=True)
        self.tracker = RecordTracker([1, 10, 100][seed % 3], 5, schedule, buffer=buffer)
        self.tracker.begin(TP, 0, "", 0)
        self.tracker.confirm(TP, self.tracker.commits()[TP])
        self.keys = list(keys)
        self.fails = fails
        self.seconds = seconds
        self.now = 0.0
        self.reads = 0
        self.running = []
        self.starts = []
        self.succeeded = set()
        self.exhausted = set()
        self.last_finished = collections.defaultdict(lambda: -1)

    def run(self, seconds):
        tracker = self.tracker
        end = self.now + seconds
        while self.now < end:
            tracker.buffer.next_seek(tracker.partition(TP))
            while tracker.position(TP) < len(self.keys) and not tracker.is_full(TP, BUFFER, self.now):
                tracker.add(TP, tracker.position(TP), self.keys[tracker.position(TP)], "record", now=self.now)
                self.reads += 1
                if self.reads % 50 == 0:
                    tracker.buffer.next_seek(tracker.partition(TP))
            tasks = tracker.take(self.now)
            for task in tasks:
                if task.state == EXHAUSTED:
                    self.exhausted.add(task.offset)
                    self.done(task)
                    continue
                self.starts.append(self.now)
                heapq.heappush(self.running, (self.now + self.seconds, len(self.starts), task))
            if any(task.state == DONE for task in tasks):
                continue
            due = tracker.next_due()
            finish = self.running[0][0] if self.running else math.inf
            self.now = max(self.now, min(end, finish, math.inf if due is None else due))
            if self.now >= finish:
                self.finish(heapq.heappop(self.running)[2])
        return self

    def finish(self, task):
        if not self.fails(task.offset, self.now):
            self.succeeded.add(task.offset)
        elif self.tracker.failed(task, self.now):
            self.exhausted.add(task.offset)
        else:
            return
        self.done(task)

    def done(self, task):
        assert self.last_finished[task.key] < task.offset
        self.last_finished[task.key] = task.offset
        self.tracker.done(task)


@seeds
def test_good_records_succeed_behind_consecutive_poison_records(seed):
    poison = random.Random(seed).randint(50, 600)
    simulation = Simulation(seed, range(poison + 100), lambda offset, _: offset < poison).run(3)
    assert len(simulation.succeeded) == 100
    assert simulation.run(60).exhausted == set(range(poison))


@seeds
def test_single_good_record_among_poison_records_succeeds_at_any_offset(seed):
    good = random.Random(seed).randrange(500)
    assert Simulation(seed, range(500), lambda offset, _: offset != good).run(3).succeeded == {good}


@seeds
def test_other_keys_are_processed_behind_a_failing_hot_key(seed):
    keys = ["hot"] * 1000 + list(range(100))
    simulation = Simulation(seed, keys, lambda offset, _: offset < 1000, parked_weight=0.5).run(1)
    assert len(simulation.succeeded) == 100
    assert simulation.run(400).breaker.is_open
    exhausted = len(simulation.exhausted)
    simulation.keys.append("new")
    assert 1100 in simulation.run(0.1).succeeded
    assert len(simulation.run(60).exhausted) > exhausted


@seeds
@pytest.mark.parametrize("is_flapping", [False, True])
def test_outage_opens_the_breaker_and_exhausts_no_retries(seed, is_flapping):
    rng = random.Random(seed)
    success_times = [100] * is_flapping
    distinct = rng.randint(60, 400)

    def fails(_, now):
        return now < 300 and not (success_times and now > success_times[0] and success_times.pop())

    simulation = Simulation(seed, [rng.randrange(distinct) for _ in range(400)], fails).run(299)
    assert simulation.breaker.is_open and len(simulation.succeeded) == is_flapping
    assert sum(start > 199 for start in simulation.starts) <= 100
    assert len(simulation.run(6).succeeded) == 400 and not simulation.exhausted


def test_rate_limit_paces_probes_during_an_outage():
    simulation = Simulation(2, range(5000), lambda _, now: now < 10, rate=50).run(9.9)
    assert simulation.breaker.is_open and len(simulation.starts) <= 500
    assert simulation.run(0.2).succeeded and not simulation.breaker.is_open


def test_single_good_record_amid_poison_records_succeeds_within_seconds():
    assert Simulation(2, range(4000), lambda offset, _: offset != 2500).run(5).succeeded == {2500}


def test_buffer_is_bounded_during_an_outage():
    assert Simulation(1, range(10000), lambda *_: True, parked_weight=1).run(10).tracker.position(TP) <= 1.5 * BUFFER


@seeds
def test_deferred_backlog_is_reread_in_order_and_never_committed_early(seed):
    rng = random.Random(seed)
    keys = [rng.choice(["a", "a", "b", "c", rng.randrange(20)]) for _ in range(1500)]
    recovery = {"a": rng.uniform(5, 12), "b": rng.uniform(5, 12), "c": rng.uniform(0, 12)}
    simulation = Simulation(seed, keys, lambda offset, now: now < recovery.get(keys[offset], 0), parked_weight=0.5)
    partition = simulation.run(4).tracker.partition(TP)
    assert partition.overflow and simulation.succeeded >= {
        offset for offset, key in enumerate(keys) if key not in recovery
    }
    while partition.offset < len(keys):
        assert simulation.run(0.1 if simulation.running else 0.5).now < 100 and len(partition.tasks) < 3 * BUFFER
        metadata = partition.metadata()
        committed = set(range(metadata.offset)).union(*[range(*each) for each in metadata.done])
        assert committed == simulation.succeeded | simulation.exhausted
    assert simulation.run(1).tracker.buffer.parked == pytest.approx(0) and partition.overflow is None


def test_occasional_failures_reread_a_backlog_a_bounded_number_of_times():
    count = 20000
    failed = set()

    def fails(offset, _):
        return offset % 301 == 300 and offset not in failed and not failed.add(offset)

    simulation = Simulation(2, [offset % 4 for offset in range(count)], fails, parked_weight=0.25)
    while len(simulation.succeeded) < count:
        assert simulation.run(5).now < 1000
    assert simulation.reads <= 5 * count


@pytest.mark.parametrize("count", [2000, 20000])
def test_other_keys_overtake_a_busy_key(count):
    keys = ["busy"] * count + list(range(50))
    simulation = Simulation(2, keys, lambda *_: False, seconds=0.02).run(BUSY_SECONDS + 1)
    assert simulation.succeeded >= set(range(count, count + 50)) and len(simulation.succeeded) < 500
    partition = simulation.tracker.partition(TP)
    assert partition.unfinished == len(keys) - len(simulation.succeeded) and len(partition.tasks) <= 32 * BUFFER
    assert len(simulation.run(0.021 * count).succeeded) == len(keys) and simulation.reads <= 2 * len(keys)
    assert simulation.tracker.buffer.load == simulation.tracker.buffer.parked == 0


def test_fast_busy_key_is_not_reread():
    assert Simulation(2, ["busy"] * 10000, lambda *_: False, seconds=0.001).run(11).reads == 10000


@pytest.mark.parametrize("share", [0.1, 0.5, 0.98])
def test_commit_metadata_lists_every_record_that_overtakes_a_busy_key(share):
    rng = random.Random(1)
    keys = ["busy" if rng.random() < share else offset for offset in range(30000 if share < 0.9 else 100000)]
    simulation = Simulation(2, keys, lambda *_: False, seconds=0.1).run(15)
    commit = simulation.tracker.commits()[TP]
    metadata = commit_metadata.read(commit.text, commit.offset, len(keys))
    assert set(range(commit.offset)).union(*[range(*each) for each in metadata.done]) == simulation.succeeded
    assert len(metadata.done) > 400


def test_deferred_records_removed_by_compaction_are_skipped():
    tracker = Simulation(0, ["hot"] * 1000, lambda *_: True, parked_weight=0.5).run(0.1).tracker
    partition = tracker.partition(TP)
    while partition.tasks:
        tracker.done(*tracker.take(10))
    assert tracker.buffer.next_seek(partition) == partition.offset < 999
    assert tracker.add(TP, 999, "hot", "record") and partition.offset == 999


@pytest.mark.parametrize("setting", [{}, {"max_open": 60}, {"threshold": None}, {"threshold": 51}], ids=str)
def test_poison_on_all_keys_exhausts_retries_only_if_breaker_expires_or_stays_closed(setting):
    simulation = Simulation(2, [n % 25 for n in range(150)], lambda offset, _: offset < 50, **setting)
    assert bool(simulation.run(59).exhausted) == ("threshold" in setting)
    assert (len(simulation.run(60).succeeded), len(simulation.exhausted)) == ((100, 50) if setting else (0, 0))
    assert not simulation.breaker.is_expired


def test_hanging_probe_delays_neither_new_records_nor_the_next_probe():
    tracker = Simulation(2, range(30), lambda *_: True).run(0.1).tracker
    (hanging,) = tracker.take(10)
    assert tracker.take(20) == [] and tracker.next_due() is None
    tracker.add(TP, 30, None, "record")
    assert [task.offset for task in tracker.take(20)] == [30]
    tracker.breaker.end_probe(hanging, 20)
    assert len(tracker.take(21)) == 1


@seeds
def test_rate_limit_counts_retries_and_allows_no_burst_after_idling(seed):
    simulation = Simulation(seed, [], lambda offset, _: offset % 5 == 0, rate=50).run(100)
    simulation.keys += range(400)
    starts = simulation.run(5).starts
    assert 249 <= len(starts) <= 252
    assert all(later - first >= 0.97 for first, later in zip(starts, starts[50:]))
