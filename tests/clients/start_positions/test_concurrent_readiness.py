"""Concurrent wait_until_ready() calls share one check."""

import re

import pytest
from tornado import gen

import kiel
from kiel.clients.internal import readiness
from tests.support.loop import on_loop


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.push_errors("offset", ["OFFSET_NOT_AVAILABLE"] * 1000)
    return kiel_cluster


@pytest.fixture
def scans(monkeypatch):
    """A list that gets the number of topics of each poll."""
    counts = []
    update = readiness.Scope.update

    def counting_update(scope, current):
        counts.append(len(current))
        update(scope, current)

    monkeypatch.setattr(readiness.Scope, "update", counting_update)
    return counts


@gen.coroutine
def member(cluster, topics=("t",)):
    consumer = kiel.ManagedConsumer(cluster.brokers, "g", topics)
    yield consumer.connect()
    raise gen.Return(consumer)


@pytest.mark.parametrize("calls_per_poll", [1, 20])
@on_loop()
def test_polls_do_not_grow_with_the_calls(cluster, scans, calls_per_poll):
    consumer = yield member(cluster)
    calls = []
    for _ in range(10):
        calls += [consumer.wait_until_ready() for _ in range(calls_per_poll)]
        yield gen.sleep(readiness.POLL_SECONDS)
    assert len(scans) < 20 and not any(each.done() for each in calls)
    cluster.clear_errors("offset")
    yield calls
    assert consumer.position("t", 0) == 0
    yield consumer.close()


@pytest.mark.parametrize("count", [2, 20])
@on_loop()
def test_scan_rate_does_not_grow_with_the_topics(cluster, scans, monkeypatch, count):
    monkeypatch.setattr(readiness, "TOPICS_PER_POLL", 2)
    for number in range(1, count):
        cluster.create_topic("t%d" % number, 1)
    consumer = yield member(cluster, re.compile("t"))
    ready = consumer.wait_until_ready()
    yield gen.sleep(50 * readiness.POLL_SECONDS)
    assert 50 < sum(scans) < 150
    cluster.clear_errors("offset")
    yield ready
    yield consumer.close()


@on_loop()
def test_polling_ends_when_the_last_call_is_cancelled(cluster, scans):
    consumer = yield member(cluster)
    for call in [consumer.wait_until_ready() for _ in range(2)]:
        assert scans and call.cancel()
        del scans[:]
        yield gen.sleep(0.1)
    assert not scans
    yield consumer.close()


@on_loop()
def test_error_reaches_every_call(cluster):
    consumer = yield member(cluster)
    calls = [consumer.wait_until_ready() for _ in range(3)]
    yield consumer.close()
    for call in calls:
        with pytest.raises(kiel.exc.ClosedError):
            yield call


@pytest.mark.parametrize("topics", [["t", "u"], re.compile("t|u")], ids=["list", "pattern"])
@on_loop()
def test_later_call_also_waits_for_a_later_topic(cluster, topics):
    cluster.create_topic("u", 1)
    cluster.set_leader("u", 0, None)
    consumer = yield member(cluster)
    earlier = consumer.wait_until_ready()
    consumer.subscribe(topics)
    later = consumer.wait_until_ready()
    cluster.clear_errors("offset")
    yield earlier
    yield gen.sleep(0.1)
    assert not later.done()
    cluster.set_leader("u", 0, 1)
    yield later
    yield consumer.close()
