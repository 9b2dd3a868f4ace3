"""A GroupedConsumer subclass in the style of kiel 0.9, through a rebalance and a coordinator move."""

import collections
import itertools
import uuid

import pytest
from tornado import gen

from kiel import clients, exc
from kiel.protocol import coordinator
from tests.support.admin import coordinator_of
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.managing import App
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("broker_outage")]


class OriginalConsumer(clients.GroupedConsumer):
    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.coordinator_id = None
        self.calls = collections.Counter()

    @gen.coroutine
    def check_topic(self, topic):
        # Every member restarts its allocator at least once, even if its assignment precedes its first call.
        if not self.allocation[topic] or not self.calls["restart"]:
            self.calls["restart"] += 1
            self.coordinator_id = None
            yield self.allocator.start(self.cluster.topics)
            yield self.determine_coordinator()
        if not self.allocation[topic]:
            raise exc.NoOffsetsError

    @gen.coroutine
    def determine_offsets(self, topic, start=None):
        self.calls["offsets"] += 1
        yield self.check_topic(topic)
        yield super().determine_offsets(topic, start)

    @gen.coroutine
    def determine_coordinator(self):
        self.calls["coordinator"] += 1
        request = coordinator.GroupCoordinatorRequest(group=self.group_name)
        for broker_id in list(self.cluster):
            results = yield self.send({broker_id: request})
            if results[broker_id]:
                return

    @gen.coroutine
    def commit_offsets(self, metadata=None):
        self.calls["commit"] += 1
        yield super().commit_offsets(metadata)


@on_loop(timeout=110)
def test_subclass_survives_a_rebalance_and_a_coordinator_move(kafka_cluster, zookeeper, logbook):
    topic = "original-" + uuid.uuid4().hex
    apps = []
    numbers = itertools.count()
    kafka_cluster.create_topic(topic, partitions=4, replication=3)
    producer = yield connected(clients.Producer(kafka_cluster.bootstrap))

    @gen.coroutine
    def join():
        consumer = OriginalConsumer(
            kafka_cluster.bootstrap,
            topic,
            [zookeeper.address],
            topics=[topic],
            auto_offset_reset="earliest",
            zk_session_timeout_ms=LONG_SESSION_MS,
            max_wait_time=300,
        )
        apps.append(App((yield connected(consumer)), topic))

    def committed_offsets():
        assert not any(app.ended.done() for app in apps), [app.ended.result() for app in apps if app.ended.done()]
        return apps[0].consumer.committed(topic)

    @gen.coroutine
    def send_and_await_commit():
        sent = yield [producer.produce(topic, next(numbers), partition=each % 4) for each in range(40)]
        ends = {each.partition: each.offset + 1 for each in sent}
        yield until(committed_offsets, 120, accept=lambda found: found == ends, interval=0.1)

    try:
        yield join()
        yield send_and_await_commit()
        yield join()
        yield send_and_await_commit()
        yield until(lambda: [len(app.share) for app in apps] == [2, 2])
        before = coordinator_of(kafka_cluster.port(1), topic)
        lookups = [app.consumer.calls["coordinator"] for app in apps]
        kafka_cluster.shut_down(before)
        yield send_and_await_commit()
        for app, count in zip(apps, lookups):
            calls = app.consumer.calls
            assert app.consumer.coordinator_id not in (None, before) and calls["coordinator"] > count
            assert calls["offsets"] and calls["commit"]
    finally:
        yield [app.stop() for app in apps] + [producer.close()]
    assert sorted(value for app in apps for value in app.values) == list(range(120))
    assert apps[1].consumer.calls["restart"]
    logbook.allow("check_topic() failed")
