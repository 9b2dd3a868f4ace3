"""Consumers that do anything at any time, while anything happens to the brokers: nothing is lost, repeated or stuck."""
import random

import pytest
from tornado import gen

from kiel.runtime import clock
from tests.support import scripted
from tests.support.batches import batch
from tests.support.clients import consumer_of
from tests.support.loop import on_loop
from tests.support.scripted import Error, Late, ScriptedCluster

STEPS = 300
PLACES = [(topic, partition) for topic in "tu" for partition in range(5)]
UNKNOWN_LEADER, NOT_LEADER, STORAGE_ERROR, UNKNOWN_LEADER_EPOCH = 5, 6, 56, 75


class Walk(object):
    """``expected`` is {(topic, partition): the next offset to be handed out}, ``ends`` where they end."""

    def __init__(self, chance, cluster):
        self.chance, self.cluster, self.consumer = chance, cluster, None
        self.expected, self.ends = dict.fromkeys(PLACES, 0), dict.fromkeys(PLACES, 0)

    def write(self, place):
        count = self.chance.choice([1, 1, 5, 30])
        values = [b"x" * self.chance.choice([1, 300]) for _ in range(count)]
        self.cluster.append(place[0], place[1], batch(values))
        self.ends[place] += count

    @gen.coroutine
    def take(self, topic):
        for record in (yield self.consumer.consume_records(topic, max_records=self.chance.choice([None, 1, 10]))):
            assert record.offset == self.expected[record.topic, record.partition]
            self.expected[record.topic, record.partition] += 1

    @gen.coroutine
    def take_all(self):
        end = clock.now() + 20
        while self.expected != self.ends:
            assert clock.now() < end, (self.expected, self.ends)
            yield [self.take(topic) for topic in "tu"]

    @gen.coroutine
    def step(self):
        chance, consumer, cluster = self.chance, self.consumer, self.cluster
        topic, partition = place = chance.choice(PLACES)
        broker, what = chance.choice(cluster.brokers), chance.random()
        if what < 0.35:
            self.write(place)
        elif what < 0.45:
            consumer.pause(topic, [partition])
        elif what < 0.55:
            consumer.resume(topic, [partition])
        elif what < 0.6:
            self.expected[place] = chance.randrange(self.ends[place] + 1)
            consumer.seek(topic, partition, self.expected[place])
        elif what < 0.64:
            cluster.move(topic, partition, chance.choice([1, 2, 3]))
        elif what < 0.66:
            broker.fetch_sessions.open.clear()
        elif what < 0.67:
            broker.disconnect()
        elif what < 0.69:
            errors = Error(NOT_LEADER), Error(UNKNOWN_LEADER, [place]), Error(STORAGE_ERROR)
            broker.on("fetch", [chance.choice(errors + (Late(0.1), Error(UNKNOWN_LEADER_EPOCH, [place])))])
        elif what < 0.75:
            yield gen.sleep(chance.random() * 0.02)
        else:
            yield self.take(topic)


@pytest.mark.slow
@pytest.mark.parametrize("versions", ["KAFKA_4_4", "KAFKA_2_0", "KAFKA_0_11"])
@pytest.mark.parametrize("seed, rack", [(1, None), (2, None), (3, "north")])
@on_loop(timeout=60)
def test_any_walk(versions, seed, rack):
    chance = random.Random(seed)
    with ScriptedCluster(brokers=3, versions=getattr(scripted, versions)) as cluster:
        cluster.topics = {topic: {number: chance.choice([1, 2, 3]) for number in range(5)} for topic in "tu"}
        cluster.near = {"north": 2}
        walk = Walk(chance, cluster)
        for place in PLACES:
            walk.write(place)
        walk.consumer = consumer = yield consumer_of(
            cluster, deserializer=bytes, max_bytes=6000, prefetch_bytes=chance.choice([9000, 60000]), rack=rack,
            auto_offset_reset="none",
        )  # fmt: skip
        for topic in "tu":
            yield consumer.determine_offsets(topic, consumer.BEGINNING)
        for _ in range(STEPS):
            yield walk.step()
        for topic in "tu":
            consumer.resume(topic)
        yield walk.take_all()
        # None of them is left out from here on.
        for place in PLACES:
            walk.write(place)
        yield walk.take_all()
        yield consumer.close()
