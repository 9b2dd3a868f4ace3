"""A batch loop keeps up with a limited or recovering sink while records keep arriving."""

import math

import pytest
from tornado import gen

import kiel
from kiel.runtime import clock
from tests.support.clients import consumer_of
from tests.support.loop import on_loop
from tests.support.waiting import until

PARTITIONS = 12
TICKS = 30


class Sink:
    """Its values are [partition, offset, arrival time]. Times are in seconds."""

    def __init__(self, interval=0, has_retry_after=False, outage=0, largest=500, duration=0.02):
        self._interval = interval
        self._has_retry_after = has_retry_after
        self._largest = largest
        self._duration = duration
        self._outage_end = clock.now() + outage
        self._accepts_at = self._outage_end
        self.offsets = [[] for _ in range(PARTITIONS)]
        self.longest_delay = 0

    @gen.coroutine
    def __call__(self, values):
        wait = self._accepts_at - clock.now()
        if wait > 0 and self._has_retry_after:
            raise kiel.Retry("refused", after_ms=math.ceil(wait) * 1000)
        if wait > 0 or len(values) > self._largest:
            raise OSError("refused")
        self._accepts_at = clock.now() + self._interval
        yield gen.sleep(self._duration)
        for partition, offset, arrival in values:
            self.offsets[partition].append(offset)
            self.longest_delay = max(self.longest_delay, clock.now() - max(arrival, self._outage_end))


# name: (the sink, seconds between arrivals, records per arrival, longest delay)
SINKS = {
    "one call a second": (dict(interval=1), 0.25, 8, 3),
    "one call a second, with Retry": (dict(interval=1, has_retry_after=True), 0.25, 8, 3),
    "one call in 5 s, with Retry": (dict(interval=5, has_retry_after=True), 0.5, 8, 9),
    "outage": (dict(outage=20, duration=1), 1, 8, 5),
    "at most 20 records": (dict(largest=20), 0.25, 100, 10),
}


@pytest.mark.parametrize("name", sorted(SINKS))
@on_loop(120)
def test_loop_keeps_up(kiel_cluster, logbook, name):
    options, tick_seconds, count, longest_delay = SINKS[name]
    kiel_cluster.create_topic("t", PARTITIONS)
    settings = dict(retry_backoff_ms=100, retry_backoff_max_ms=1000, max_wait_time=500, max_poll_records=500)
    consumer = yield consumer_of(kiel_cluster, **settings)
    sink = Sink(**options)
    loop = kiel.consume_until_closed(consumer, "t", sink, batch=True, start=consumer.BEGINNING)
    sent = [0] * PARTITIONS
    for tick in range(TICKS):
        partition = tick % PARTITIONS
        values = [[partition, sent[partition] + each, clock.now()] for each in range(count)]
        kiel_cluster.produce_many("t", values, partition=partition)
        sent[partition] += count
        yield gen.sleep(tick_seconds)
    yield until(lambda: sum(map(len, sink.offsets)) >= sum(sent), longest_delay)
    yield [consumer.close(), loop]
    assert sink.offsets == [list(range(each)) for each in sent]
    assert sink.longest_delay < longest_delay
    logbook.expect("refused")


@pytest.mark.parametrize("cause", ["timeout", "bad record"])
@on_loop(120)
def test_batches_keep_a_size_that_the_sink_has_accepted(kiel_cluster, logbook, cause):
    timeouts = [OSError("refused")] if cause == "timeout" else []
    batches = []

    @gen.coroutine
    def handle(values):
        if 20 in values and timeouts:
            yield gen.sleep(1.5)
            raise timeouts.pop()
        # The handler skips the bad record once it is alone.
        if 20 in values and cause == "bad record" and len(values) > 1:
            raise OSError("refused")
        batches.append(values)

    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce_many("t", list(range(100)))
    consumer = yield consumer_of(kiel_cluster, retry_backoff_max_ms=1000, max_poll_records=16)
    loop = kiel.consume_until_closed(consumer, "t", handle, batch=True, start=consumer.BEGINNING)
    yield until(lambda: sum(batches, []) == list(range(100)), 30)
    yield [consumer.close(), loop]
    assert [len(each) for each in batches if 60 in each] == [16]
    logbook.expect("refused")


@pytest.mark.parametrize("size, spacing", [(500, 31), (8, 13)])
@on_loop(120)
def test_loop_keeps_up_with_frequent_bad_records(kiel_cluster, logbook, size, spacing):
    """The handler skips a bad record only once it is alone, so the loop must halve a batch for each."""
    delays = []

    def handle(values):
        if len(values) > 1 and any(number % spacing == 0 for number, _ in values):
            raise OSError("refused")
        delays.extend(clock.now() - arrival for _, arrival in values)

    kiel_cluster.create_topic("t", 3)
    consumer = yield consumer_of(
        kiel_cluster, retry_backoff_ms=100, retry_backoff_max_ms=1000, max_wait_time=500, max_poll_records=size
    )
    loop = kiel.consume_until_closed(consumer, "t", handle, batch=True, start=consumer.BEGINNING)
    for tick in range(90):
        kiel_cluster.produce_many("t", [[8 * tick + each, clock.now()] for each in range(8)], partition=tick % 3)
        yield gen.sleep(0.33)
    yield until(lambda: len(delays) == 8 * 90, 60)
    yield [consumer.close(), loop]
    assert max(delays) < 10
    logbook.expect("refused")
