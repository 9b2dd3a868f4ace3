"""Seeded simulations of the circuit breaker and the rate limit, with the default backoff and a bounded buffer.

Invariants: a record that can succeed does so within seconds, whatever fails before it under other keys. While nothing
succeeds, no record's retries are exhausted.
"""

import collections
import heapq
import math
import random

import pytest

from kiel import backoff
from kiel.processing.circuit_breaker import CircuitBreaker
from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.partition import DONE, EXHAUSTED
from kiel.processing.record_buffer import RecordBuffer
from kiel.processing.record_scheduler import Schedule

TP = ("orders", 0)
BUFFER = 200
seeds = pytest.mark.parametrize("seed", range(6))


class Simulation:
    """One partition. `fails` is (offset, time) -> whether a handler call fails."""

    def __init__(self, seed, keys, fails, rate=None, parked_weight=1 / 32, **breaker):
        chance = random.Random(seed)
        self.chance = chance

        def delay(attempts):
            return backoff.delay(attempts - 1, 1, 30, chance.random())

        self.breaker = CircuitBreaker(delay, **breaker)
        schedule = Schedule(delay, self.breaker, rate)
        buffer = RecordBuffer(BUFFER, parked_weight, can_defer=True)
        self.tracker = OffsetTracker([1, 10, 100][seed % 3], 5, schedule, buffer=buffer)
        self.tracker.begin(TP, 0, "", 0)
        self.tracker.confirm(TP, self.tracker.commits()[TP])
        self.keys = list(keys)
        self.fails = fails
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
            while tracker.position(TP) < len(self.keys) and not tracker.is_full(TP, BUFFER):
                tracker.add(TP, tracker.position(TP), self.keys[tracker.position(TP)], "record")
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
                heapq.heappush(self.running, (self.now + 0.002, len(self.starts), task))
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
def test_good_records_pass_a_run_of_poison_records(seed):
    poison = random.Random(seed).randint(50, 600)
    world = Simulation(seed, range(poison + 100), lambda offset, _: offset < poison).run(3)
    assert len(world.succeeded) == 100
    assert world.run(60).exhausted == set(range(poison))


@seeds
def test_one_good_record_is_found_among_poison_records(seed):
    good = random.Random(seed).randrange(500)
    assert Simulation(seed, range(500), lambda offset, _: offset != good).run(3).succeeded == {good}


@seeds
def test_other_keys_flow_behind_a_failing_hot_key(seed):
    keys = ["hot"] * 1000 + list(range(100))
    world = Simulation(seed, keys, lambda offset, _: offset < 1000, parked_weight=0.5).run(1)
    assert len(world.succeeded) == 100
    assert world.run(400).breaker.is_open
    exhausted = len(world.exhausted)
    world.keys.append("new")
    assert 1100 in world.run(0.1).succeeded
    assert len(world.run(60).exhausted) > exhausted


@seeds
@pytest.mark.parametrize("is_flapping", [False, True])
def test_outage_exhausts_no_record(seed, is_flapping):
    chance = random.Random(seed)
    lucky = [100] * is_flapping
    distinct = chance.randint(60, 400)

    def fails(_, now):
        return now < 300 and not (lucky and now > lucky[0] and lucky.pop())

    world = Simulation(seed, [chance.randrange(distinct) for _ in range(400)], fails).run(299)
    assert world.breaker.is_open and len(world.succeeded) == is_flapping
    assert sum(start > 199 for start in world.starts) <= 100
    assert len(world.run(6).succeeded) == 400 and not world.exhausted


def test_rate_limit_paces_probes_during_an_outage():
    world = Simulation(2, range(5000), lambda _, now: now < 10, rate=50).run(9.9)
    assert world.breaker.is_open and len(world.starts) <= 500
    assert world.run(0.2).succeeded and not world.breaker.is_open


def test_single_good_record_amid_poison_records_succeeds_within_seconds():
    assert Simulation(2, range(4000), lambda offset, _: offset != 2500).run(5).succeeded == {2500}


def test_buffer_is_bounded_during_an_outage():
    assert Simulation(1, range(10000), lambda *_: True, parked_weight=1).run(10).tracker.position(TP) <= 1.5 * BUFFER


@seeds
def test_deferred_backlog_is_reread_in_order_and_never_committed_early(seed):
    chance = random.Random(seed)
    keys = [chance.choice(["a", "a", "b", "c", chance.randrange(20)]) for _ in range(1500)]
    recovery = {"a": chance.uniform(5, 12), "b": chance.uniform(5, 12), "c": chance.uniform(0, 12)}
    world = Simulation(seed, keys, lambda offset, now: now < recovery.get(keys[offset], 0), parked_weight=0.5)
    partition = world.run(4).tracker.partition(TP)
    assert partition.overflow and world.succeeded >= {offset for offset, key in enumerate(keys) if key not in recovery}
    while partition.offset < len(keys):
        assert world.run(0.1 if world.running else 0.5).now < 100 and len(partition.tasks) < 3 * BUFFER
        metadata = partition.metadata()
        committed = set(range(metadata.offset)).union(*[range(*each) for each in metadata.done])
        assert committed == world.succeeded | world.exhausted
    assert world.run(1).tracker.buffer.parked == pytest.approx(0) and partition.overflow is None


def test_occasional_failures_reread_a_backlog_a_bounded_number_of_times():
    count = 20000
    failed = set()

    def fails(offset, _):
        return offset % 301 == 300 and offset not in failed and not failed.add(offset)

    world = Simulation(2, [offset % 4 for offset in range(count)], fails, parked_weight=0.25)
    while len(world.succeeded) < count:
        assert world.run(5).now < 1000
    assert world.reads <= 5 * count


def test_deferred_records_that_were_compacted_away_are_not_awaited():
    tracker = Simulation(0, ["hot"] * 1000, lambda *_: True, parked_weight=0.5).run(0.1).tracker
    partition = tracker.partition(TP)
    while partition.tasks:
        tracker.done(*tracker.take(10))
    assert tracker.buffer.next_seek(partition) == partition.offset < 999
    assert tracker.add(TP, 999, "hot", "record") and partition.offset == 999


@pytest.mark.parametrize("setting", [{}, {"max_open": 60}, {"threshold": None}, {"threshold": 51}], ids=str)
def test_poison_on_every_key_needs_a_setting(setting):
    world = Simulation(2, [n % 25 for n in range(150)], lambda offset, _: offset < 50, **setting)
    assert bool(world.run(59).exhausted) == ("threshold" in setting)
    assert (len(world.run(60).succeeded), len(world.exhausted)) == ((100, 50) if setting else (0, 0))
    assert not world.breaker.is_expired


def test_hanging_probe_delays_neither_new_records_nor_the_next_probe():
    tracker = Simulation(2, range(30), lambda *_: True).run(0.1).tracker
    (hanging,) = tracker.take(10)
    assert tracker.take(20) == [] and tracker.next_due() is None
    tracker.add(TP, 30, None, "record")
    assert [task.offset for task in tracker.take(20)] == [30]
    tracker.breaker.end_probe(hanging, 20)
    assert len(tracker.take(21)) == 1


@seeds
def test_rate_limit_counts_retries_and_saves_no_burst(seed):
    world = Simulation(seed, [], lambda offset, _: offset % 5 == 0, rate=50).run(100)
    world.keys += range(400)
    starts = world.run(5).starts
    assert 249 <= len(starts) <= 252
    assert all(later - first >= 0.97 for first, later in zip(starts, starts[50:]))
