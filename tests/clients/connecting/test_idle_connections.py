"""Connections that were closed for being idle are reopened on demand, transparently to the application."""

from tornado import gen

from kiel import Producer
from tests.support.clients import member_of
from tests.support.loop import on_loop
from tests.support.managing import App
from tests.support.scripted import ScriptedCluster
from tests.support.waiting import until

# Shorter than the heartbeat interval and than the wait time of a fetch.
MAX_IDLE_MS = 100


@on_loop()
def test_idle_connections_reopen_without_record_loss_or_rebalance(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics = {"t": {0: 1, 1: 2}}
        consumer = yield member_of(cluster, connections_max_idle_ms=MAX_IDLE_MS)
        producer = Producer(cluster.addresses, connections_max_idle_ms=MAX_IDLE_MS)
        yield producer.connect()
        app = App(consumer, "t")
        for number in range(6):
            yield producer.produce("t", number, partition=number % 2)
            yield gen.sleep(0.3)
        yield until(lambda: len(app.handled) == 6, 10)
        assert sorted(app.values) == list(range(6))
        assert len(cluster.seen("join_group")) <= 2 and len(cluster.seen("heartbeat")) > 2
        assert len(cluster.brokers[0].connections) > 4
        yield [app.stop(), producer.close()]
        # The machine may be busy; any other line fails the test.
        logbook.allow("this process was stalled")
