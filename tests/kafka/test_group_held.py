"""Long batches: those that leave the loop free cost a member nothing; those that hold it, or go on for too long, do."""
import collections
import json
import os
import re
import sys
import time

import pytest
from tornado import gen

from kiel import Producer
from tests.support.clients import member_of
from tests.support.group_trial import ROOT
from tests.support.loop import on_loop
from tests.support.managing import App
from tests.support.process import Server
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SESSION_MS = 6000
LONG_SECONDS = 9
MAX_POLL_MS = 3000

# What a member in a process of its own tells of (tests/kafka/held_member.py)
Event = collections.namedtuple("Event", "time kind values")


class Member(Server):
    """A member in a process of its own, that holds its loop when a record says so."""

    def __init__(self, kafka, group, topic):
        super(Member, self).__init__("kiel-held-")
        arguments = [",".join(kafka.bootstrap), group, topic, str(SESSION_MS)]
        python = ["env", "PYTHONPATH=" + ROOT, sys.executable]
        self.start(python + ["-m", "tests.kafka.held_member"] + arguments)

    def events(self, kind=None):
        """What it has told so far."""
        lines = self.log().split("\n")[:-1]
        assert self.running and all(line.startswith("[") for line in lines), self.log()[-4000:]
        told = [Event(*json.loads(line)) for line in lines]
        return [event for event in told if kind in (None, event.kind)]

    @property
    def taken(self):
        return taken(self.events())

    def stood(self, state, count, since=0):
        """When it last changed to this state and number of partitions, if that is how it stands; None otherwise."""
        changes = self.events("state")
        if changes and changes[-1].time > since and changes[-1].values[:2] == [state, count]:
            return changes[-1].time


class Stream(object):
    """Produces records to a topic all the time until it is stopped; ``places`` are theirs."""

    def __init__(self, kafka, topic, partitions):
        self._topic, self._partitions, self._running = topic, partitions, True
        self.places = []
        self._producer = Producer(kafka.bootstrap)
        self._ended = self._run()

    @gen.coroutine
    def _run(self):
        yield self._producer.connect()
        number = 0
        while self._running:
            yield self.say(number, number % self._partitions)
            yield gen.sleep(0.02)
            number += 1
        yield self._producer.close()

    @gen.coroutine
    def say(self, value, partition):
        sent = yield self._producer.produce(self._topic, value, partition=partition)
        self.places.append((sent.partition, sent.offset))

    def stop(self):
        """A Future of the end of it."""
        self._running = False
        return self._ended


def places_of(records):
    return [(record.partition, record.offset) for record in records]


def taken(events):
    return [tuple(place) for event in events if event.kind == "took" for place in event.values[0]]


@gen.coroutine
def with_a_batch(consumer, other, topic):
    """Consume until each of two members has a partition: what was handled, and the batch that is in hand then."""
    handled, batch = [], []
    while not (batch and len(other.share) == 1):
        handled += places_of(batch)
        batch = yield consumer.consume_records(topic)
    return (handled, batch)


@gen.coroutine
def a_long_batch(kafka):
    """One member handles a batch for longer than the session timeout, with the loop free."""
    topic, calls = "held-long", []
    kafka.create_topic(topic, partitions=2)
    consumer = yield member_of(kafka, "g-long", [topic], session_timeout_ms=SESSION_MS)
    other_consumer = yield member_of(
        kafka, "g-long", [topic], session_timeout_ms=SESSION_MS,
        post_rebalance_callback=lambda _, old, new: calls.append(new),
    )
    other, stream = App(other_consumer, topic), Stream(kafka, topic, 2)
    handled, batch = yield with_a_batch(consumer, other, topic)
    rebalances, before = len(calls), len(other.handled)
    (generation,) = {each.health()["generation"] for each in (consumer, other_consumer)}
    member_id = consumer.health()["member_id"]
    end = time.time() + LONG_SECONDS
    while time.time() < end or len(other.handled) < before + 100:
        health = consumer.health()
        assert (health["state"], health["generation"], health["member_id"]) == ("stable", generation, member_id)
        yield gen.sleep(0.1)
    assert other_consumer.health()["generation"] == generation and len(calls) == rebalances
    yield stream.stop()
    handled += places_of(batch)
    while len(handled) + len(other.handled) < len(stream.places):
        handled += places_of((yield consumer.consume_records(topic)))
    assert sorted(handled + places_of(other.handled)) == sorted(stream.places)
    assert consumer.health()["generation"] == generation
    yield consumer.close(acknowledge=True)
    yield other.stop()


@gen.coroutine
def a_held_loop(kafka):
    """One member holds its loop for longer than its session, in the middle of a batch."""
    topic = "held-loop"
    kafka.create_topic(topic, partitions=4)
    member = Member(kafka, "g-held", topic)
    try:
        yield until(lambda: member.stood("stable", 4))
        other = App((yield member_of(kafka, "g-held", [topic], session_timeout_ms=SESSION_MS)), topic)
        yield until(lambda: len(other.share) == 2 and member.stood("stable", 2))
        stream = Stream(kafka, topic, 4)
        partition = min(set(range(4)) - {number for _, number in other.share})
        yield until(lambda: len(stream.places) > 50)
        yield stream.say("hold", partition)
        yield until(lambda: member.events("hold"))
        (held,) = member.events("hold")
        committed = yield other.consumer.committed(topic)
        yield until(lambda: len(other.share) == 4)
        open(os.path.join(member.directory, "resume"), "w").close()
        yield until(lambda: member.events("on"))
        (on,) = member.events("on")
        yield until(lambda: member.stood("stable", 2, since=on.time))
        # It takes part in full again: nothing is lost, or comes again, in what follows.
        seen = len(stream.places)
        yield until(lambda: len(stream.places) > seen + 50)
        yield stream.stop()
        yield until(lambda: set(stream.places) <= set(member.taken + places_of(other.handled)))
        events = member.events()
        yield other.stop()
    finally:
        member.close()
    check_log([event for event in events if event.kind == "log" and event.time > held.time])
    check_repeats(events, other, stream, committed, held.time)


def check_log(logged):
    """The member logs where and for how long its event loop was blocked, and that it lost its membership."""
    texts = [event.values[1] for event in logged]
    late = [text for text in texts if "heartbeats of group g-held are late; after 6.0 s" in text]
    assert late and sum("lost membership of generation" in text for text in texts) == 1
    assert sum("the event loop is blocked" in text and "in handle\n" in text for text in late) == 1
    resumed = [text for text in texts if "the event loop resumed" in text]
    assert float(re.search(r"blocked for (\S+) s", resumed[0]).group(1)) > SESSION_MS / 2000.0


def check_repeats(events, other, stream, committed, held_at):
    """What was in hand, and what wasn't committed yet, came twice; all else once."""
    counts = collections.Counter(taken(events) + places_of(other.handled))
    assert set(counts) == set(stream.places)
    again = {place for place in counts if counts[place] > 1}
    before = [event for event in events if event.time < held_at]
    in_hand = set(taken([event for event in before if event.kind == "took"][-1:]))
    assert in_hand <= again <= set(taken(before)) and max(counts.values()) == 2
    assert all(offset >= (committed[number] or 0) for number, offset in again)


@on_loop(timeout=110)
def test_a_long_batch_and_a_held_loop(kafka):
    yield [a_long_batch(kafka), a_held_loop(kafka)]


@on_loop(timeout=110)
def test_an_application_that_stays_away(kafka, logbook):
    """Its batch takes longer than max_poll_interval_ms, with the loop free."""
    topic = "held-away"
    kafka.create_topic(topic, partitions=2)
    # The session outlasts the test, so only a LeaveGroup request can free the partition.
    options = dict(session_timeout_ms=300000)
    other, stream = App((yield member_of(kafka, "g-away", [topic], **options)), topic), Stream(kafka, topic, 2)
    yield until(lambda: other.handled)
    consumer = yield member_of(kafka, "g-away", [topic], max_poll_interval_ms=MAX_POLL_MS, **options)
    handled, batch = yield with_a_batch(consumer, other, topic)
    yield until(lambda: len(other.share) == 2 and consumer.health()["state"] == "away")
    assert consumer.allocation == {topic: []}
    (text,) = logbook.expect("raise max_poll_interval_ms")
    assert "group g-away: left" in text
    yield until(lambda: set(places_of(batch)) <= set(places_of(other.handled)))
    handled += places_of(batch)
    back = App(consumer, topic)
    yield until(lambda: len(back.share) == len(other.share) == 1)
    seen = len(stream.places)
    yield until(lambda: len(stream.places) > seen + 50)
    yield stream.stop()

    def everything():
        return handled + places_of(back.handled) + places_of(other.handled)

    yield until(lambda: set(stream.places) <= set(everything()))
    # What it was away with wasn't acknowledged in time, so another one handled it too.
    assert sorted(everything()) == sorted(stream.places + places_of(batch))
    logbook.expect("with %d unacknowledged records" % len(batch))
    yield back.stop()
    yield other.stop()


@on_loop(timeout=110)
def test_a_loop_that_is_held_for_half_a_second_again_and_again_keeps_its_partitions(kafka, logbook):
    topic = "held-often"
    kafka.create_topic(topic)
    app = App((yield member_of(kafka, "g-often", [topic], session_timeout_ms=SESSION_MS)), topic)
    yield until(lambda: app.share)
    generation, end = app.consumer.health()["generation"], time.time() + 2 * SESSION_MS / 1000.0
    while time.time() < end:
        time.sleep(0.5)
        yield gen.moment
    yield until(lambda: (app.consumer.health()["heartbeat_age_ms"] or SESSION_MS) < 1000)
    last = app.consumer.health()["generation"]
    yield app.stop()
    logbook.allow("group g-often")
    assert last == generation
