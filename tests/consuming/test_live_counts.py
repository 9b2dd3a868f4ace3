"""The event-loop iterations, timers and requests that one live record costs. They do not depend on the machine."""

import asyncio
import collections
import contextlib
import statistics

import pytest
from tornado import gen

import kiel
from kiel.connection.connection import Connection
from tests.support.embedded import embedded_cluster

WARM_UP = 6
SAMPLES = 9
SETTINGS = {"auto_offset_reset": "earliest", "auto_commit_interval_ms": 600000, "max_wait_time": 20000}


class LiveFeed:
    """Produces a record whenever the previous one is handled and the event loop is idle, so each fetch returns one.

    A sample has the counts from one record to the next. "to_handler" is the number of iterations from the one that
    reads the record until its handler runs.
    """

    def __init__(self, cluster, partitions, monkeypatch):
        self._cluster = cluster
        self._partitions = partitions
        self._loop = asyncio.get_running_loop()
        self._samples = []
        self._counts = collections.Counter()
        self._read_in = 0
        self._is_handled = True
        self.finished = self._loop.create_future()
        self._wrap(monkeypatch, self._loop._selector, "select", self._select)
        self._wrap(monkeypatch, self._loop, "call_at", self._call_at)
        self._wrap(monkeypatch, Connection, "send", self._send)

    def _wrap(self, monkeypatch, owner, name, wrapper):
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *args, **kwargs: wrapper(original, *args, **kwargs))

    def handle(self, value):
        self._counts["to_handler"] = self._counts["iterations"] - self._read_in
        self._is_handled = True

    def medians(self):
        """The median leaves out work that follows the clock, such as heartbeats."""
        names = "iterations", "to_handler", "timers", "requests"
        return {name: statistics.median(sample[name] for sample in self._samples[WARM_UP:]) for name in names}

    def _select(self, select, timeout):
        events = select(0)
        if not events and timeout != 0:
            if self._is_handled:
                self._begin_sample()
            events = select(timeout)
        self._counts["iterations"] += 1
        if events:
            self._read_in = self._counts["iterations"]
        return events

    def _begin_sample(self):
        if self.finished.done():
            return
        self._samples.append(self._counts)
        self._counts = collections.Counter()
        self._is_handled = False
        self._cluster.produce("t", 1, partition=len(self._samples) % self._partitions)
        if len(self._samples) == WARM_UP + SAMPLES:
            self.finished.set_result(None)

    def _call_at(self, call_at, *args, **kwargs):
        self._counts["timers"] += 1
        return call_at(*args, **kwargs)

    def _send(self, send, *args, **kwargs):
        self._counts["requests"] += 1
        return send(*args, **kwargs)


@gen.coroutine
def gen_loop(consumer, handle):
    while not consumer.closing:
        for value in (yield consumer.consume("t")):
            handle(value)


def plain_handler(consumer, handle):
    return kiel.consume_until_closed(consumer, "t", handle)


def native_handler(consumer, handle):
    async def handler(value):
        handle(value)

    return kiel.consume_until_closed(consumer, "t", handler)


def gen_handler(consumer, handle):
    @gen.coroutine
    def handler(value):
        handle(value)
        yield gen.moment

    return kiel.consume_until_closed(consumer, "t", handler)


@pytest.fixture
def count(monkeypatch):
    """Return a function that runs a consume loop and returns its counts. Each broker leads one partition.

    The partitions after the first `busy` ones are paused. ZooKeeper's client cannot run on the virtual clock, so the
    consumer is a ManagedConsumer, which fetches and commits with the same code as a GroupedConsumer.
    """

    async def measure(cluster, consume_loop, brokers, busy, settings):
        async with kiel.ManagedConsumer(cluster.brokers, "g", ["t"], **dict(SETTINGS, **settings)) as consumer:
            consumer.pause("t", list(range(busy, brokers)))
            await consumer.wait_until_ready()
            feed = LiveFeed(cluster, busy, monkeypatch)
            consuming = asyncio.ensure_future(consume_loop(consumer, feed.handle))
            await asyncio.wait_for(feed.finished, 60)
        with contextlib.suppress(kiel.ClosedError):
            await consuming
        return feed.medians()

    def run(consume_loop, brokers=1, busy=None, **settings):
        with embedded_cluster(brokers=brokers) as cluster:
            cluster.create_topic("t", brokers)
            return asyncio.run(measure(cluster, consume_loop, brokers, busy or brokers, settings))

    return run


@pytest.mark.parametrize(
    "consume_loop, iterations, to_handler",
    [
        (gen_loop, 2, 1),
        (plain_handler, 2, 1),
        (native_handler, 3, 1),
        (gen_handler, 6, 1),
    ],
)
def test_record_costs_one_request_and_no_timer(count, consume_loop, iterations, to_handler):
    assert count(consume_loop) == {"iterations": iterations, "to_handler": to_handler, "timers": 0, "requests": 1}


def test_commit_adds_one_request_and_four_iterations(count):
    counts = count(gen_loop, auto_commit_interval_ms=0)
    assert (counts["requests"], counts["iterations"]) == (2, 6)


@pytest.mark.parametrize("busy", [3, 1], ids=["fetching", "paused"])
def test_record_does_not_wake_the_other_brokers(count, busy):
    assert count(gen_loop, brokers=3, busy=busy) == {"iterations": 2, "to_handler": 1, "timers": 0, "requests": 1}


@pytest.mark.parametrize("brokers, requests", [(1, 1), (3, 0)])
def test_fetch_interval_sets_one_timer_per_fetch(count, brokers, requests):
    """Three brokers share their pause, so all their requests follow every third record."""
    counts = count(gen_loop, brokers=brokers, fetch_interval_ms=50)
    assert (counts["timers"], counts["requests"]) == (1, requests)
