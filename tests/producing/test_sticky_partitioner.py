"""Which partitions records without a key go to, and when; the clock and chance are the test's."""

import collections
import random

import pytest

from kiel.producing.batch import Identity
from kiel.producing.batching import Accumulator
from kiel.producing.broker_availability import Availability
from kiel.producing.sequences import Sequences
from kiel.producing.sticky_partitioner import TURN_SECONDS, StickyPartitioner, StickyState, draw
from kiel.protocol import errors, records
from kiel.protocol.produce import PartitionProduceResponse

TIMEOUT = 0.1
MOST_BYTES = 100000


class Topic(object):
    def __init__(self, partitions):
        self.name = "t"
        self.partitions = partitions
        self.led = partitions
        self.turn = StickyState()


class World(object):
    """A topic whose partition n is led by broker n; `latency` is {broker: seconds for an answer, or None for never}."""

    def __init__(self, latency, timeout=TIMEOUT, seed=1, is_shared=False):
        self.now = 0.0
        self.latency = latency
        self.box = Accumulator(
            lambda topic, partition: records.BatchBuilder(),
            10000,
            MOST_BYTES,
            0,
            10**7,
            lambda attempt: 0.01,
            Sequences(),
        )
        self.box.numbering.identity = Identity(7, 0)
        self.availability = Availability(timeout)
        self.leader = (lambda topic, partition: partition % 2) if is_shared else (lambda topic, partition: partition)
        self.turns = StickyPartitioner(self.box, self.availability, self.leader, 0, random.Random(seed).random)
        self.topic = Topic(sorted(latency))
        self.flying = []
        self.got = collections.Counter()
        self.waits = []

    def put(self, size, partition=None):
        """Produce a record; gives its partition."""
        chosen = self.turns.choose(self.topic, size, 0, self.now) if partition is None else partition
        self.box.append("t", chosen, 0, None, b"x" * size, None, size + 30, size, self.now, self.now, 1000, 0)
        if partition is None:
            self.turns.joined(self.topic, chosen)
            self.got[chosen] += size
        return chosen

    def go_on(self, seconds):
        """Let time pass: batches leave at once, and answers come."""
        self.now += seconds
        for due, broker_id, batch in [each for each in self.flying if each[0] <= self.now]:
            self.flying.remove((due, broker_id, batch))
            self.box.request_ended(broker_id)
            self.availability.answered(broker_id, self.now)
            (outcome,) = self.box.answered(batch, PartitionProduceResponse(error_code=0, base_offset=0), self.now)
            self.waits += [self.now - began for began in outcome.waiters]
        for broker_id, batches in self.box.ready(self.now, self.leader).items():
            self.availability.sent(broker_id, self.now)
            for batch in batches:
                latency = self.latency[batch.partition]
                if latency is not None:
                    self.flying.append((self.now + latency, broker_id, batch))
        self.turns.end_some(self.now)


def is_even(got, but=0):
    """Whether the shares are within a tenth of their mean, and `but` bytes."""
    mean = sum(got.values()) / float(len(got))
    return all(abs(share - mean) < 0.1 * mean + but for share in got.values())


@pytest.mark.parametrize("pause", [0.0002, 0.003, 0.1])
@pytest.mark.parametrize(
    "latency",
    [
        {0: 0.002, 1: 0.002, 2: 0.002},
        {0: 0.002, 1: 0.05, 2: 0.002},
        {number: 0.001 * (number + 1) for number in range(12)},
    ],
)
def test_healthy_brokers_get_as_many_bytes_each_whatever_the_sizes(latency, pause):
    world = World(latency)
    chance = random.Random(5)
    for _ in range(5000):
        world.put(chance.choice([10, 100, 5000]))
        world.go_on(pause)
    assert sorted(world.got) == sorted(latency) and is_even(world.got, but=MOST_BYTES)


def test_large_records_that_come_in_a_rhythm_do_not_meet_in_one_partition():
    world = World({0: 0.001, 1: 0.001})
    for number in range(1000):
        world.put(100000 if number % 2 else 10)
        world.go_on(0.01)
    assert is_even(world.got)


def test_a_slow_broker_gets_what_it_can_take_and_records_are_soon_through():
    world = World({0: 1.0, 1: 0.005, 2: 0.005})
    for _ in range(5000):
        world.put(10)
        world.go_on(0.001)
    assert 0 < world.got[0] < 0.2 * world.got[1]
    waits = sorted(world.waits)
    assert waits[int(len(waits) * 0.9)] < 0.02


def test_the_longer_a_queue_is_the_less_is_its_chance():
    world = World({0: None, 1: None, 2: None, 3: None})
    for partition, size in ((0, 4000), (1, 2000), (2, 1000)):
        world.put(size, partition=partition)
    chosen = collections.Counter()
    for _ in range(1000):
        world.topic.turn = StickyState()
        chosen[world.turns.choose(world.topic, 1, 0, 0)] += 1
    assert 0 < chosen[0] < 100 < chosen[1] < 0.8 * chosen[2] < 0.8 * 0.9 * chosen[3]


@pytest.mark.parametrize(
    "loads, last, chances",
    [
        ([0, 0, 0, 0], None, [0.25, 0.25, 0.25, 0.25]),
        ([5, 5, 5, 5], None, [0.25, 0.25, 0.25, 0.25]),
        ([5, 5, 5, 6], 3, [0.333, 0.333, 0.333, 0]),
        ([60, 40, 20, 0], None, [0.015, 0.17, 0.33, 0.485]),
        ([60, 40, 20, 0], 1, [0.018, 0, 0.4, 0.58]),
        ([60, 40, 20, 0], 3, [0.019, 0.22, 0.425, 0.335]),
        ([7], 0, [1]),
    ],
)
def test_chances_are_the_less_the_higher_the_load(loads, last, chances):
    drawn = collections.Counter(draw(list(enumerate(loads)), last, 9, each / 10000.0) for each in range(10000))
    assert [drawn[partition] / 10000.0 for partition in range(len(loads))] == pytest.approx(chances, abs=0.02)


def test_no_partition_of_a_hung_broker_gets_anything_while_others_take_records():
    latency = {number: None if number % 2 else 0.001 for number in range(10)}
    world = World(latency, is_shared=True)
    for _ in range(3):
        world.put(10)
        world.go_on(0.01)
    world.put(10, partition=1)
    world.go_on(TIMEOUT * 2)
    world.got.clear()
    for _ in range(500):
        world.put(10)
        world.go_on(0.001)
    assert sorted(world.got) == [0, 2, 4, 6, 8]


def test_a_turn_ends_after_some_milliseconds_though_its_batch_waits():
    world = World({0: None, 1: None, 2: None})
    for partition in (0, 1, 2):
        world.put(10, partition=partition)
    world.go_on(0)
    first = world.put(10)
    world.go_on(TURN_SECONDS / 2)
    assert world.put(10) == first
    world.go_on(TURN_SECONDS)
    assert world.put(10) != first


@pytest.mark.parametrize("timeout, latency", [(TIMEOUT, {0: None, 1: None}), (0, {0: None, 1: 0.001})])
def test_all_have_their_turns_where_all_are_late_or_none_ever_is(timeout, latency):
    world = World(latency, timeout)
    for partition in latency:
        world.put(10, partition=partition)
    for _ in range(200):
        world.go_on(TIMEOUT)
        world.put(10)
    assert min(world.got.values()) > 600


def test_a_partition_that_is_not_accepted_for_long_is_late_though_its_broker_answers():
    world = World({0: 0.001, 1: 0.001, 2: 0.001})
    refused = PartitionProduceResponse(error_code=errors.named("NOT_ENOUGH_REPLICAS").code)
    world.put(10, partition=0)
    (batch,) = world.box.ready(0, world.leader)[0]
    for _ in range(30):
        world.now += 0.01
        world.box.request_ended(0)
        world.box.answered(batch, refused, world.now)
        world.now += 1
        (batch,) = world.box.ready(world.now, world.leader)[0]
    for _ in range(50):
        assert world.put(10) != 0
        world.go_on(0.001)


def test_keyed_records_do_not_prolong_a_turn():
    world = World({0: 0.001, 1: 0.001, 2: 0.001})
    partitions = set()
    for _ in range(20):
        partitions.add(world.put(10))
        world.box.ready(world.now, world.leader)
        world.put(10, partition=world.topic.turn.partition)
    assert len(partitions) > 1


def test_nothing_is_kept_of_a_turn_that_is_over():
    world = World({0: 0.001, 1: 0.001})
    world.put(10)
    world.go_on(0)
    world.go_on(1)
    assert world.topic.turn.batch is None and world.turns.end_some(100) == float("inf")


def test_a_partition_that_is_back_is_not_flooded():
    world = World({0: None, 1: 0.001, 2: 0.001})
    world.put(10, partition=0)
    ((caught,),) = world.box.ready(0, world.leader).values()
    world.availability.sent(0, 0)
    world.go_on(TIMEOUT * 2)
    for _ in range(1000):
        assert world.put(10) != 0
        world.go_on(0.01)
    world.latency[0] = 0.001
    world.flying.append((world.now, 0, caught))
    world.go_on(0)
    world.got.clear()
    for _ in range(300):
        world.put(10)
        world.go_on(0.01)
    assert is_even(world.got)


def test_a_choice_costs_the_same_however_many_batches_wait():
    measured = []

    class Builder(object):
        count = property(lambda self: 1)
        size = property(lambda self: measured.append(self) or 100)

        def append(self, timestamp, key, value, headers):
            """A record is what fills it."""

    world = World({0: 1, 1: 1})
    world.box = Accumulator(lambda *tp: Builder(), 1, MOST_BYTES, 0, 10**7, lambda attempt: 0.01, Sequences())
    world.turns = StickyPartitioner(world.box, world.availability, world.leader, 0, random.Random(1).random)
    for _ in range(1000):
        world.put(1)
    assert min(world.got.values()) > 400
    assert len(measured) < 50 * 1000
    assert world.box.unacknowledged("t", 0)[1] == 100 * world.got[0]
