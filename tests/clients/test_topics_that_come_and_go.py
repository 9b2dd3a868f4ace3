"""Members with a regular expression keep nothing of topics that are gone, however many there were."""

import re

import pytest
from tornado import gen

from kiel.cluster import cluster as cluster_module
from kiel.consuming import assignment
from kiel.coordination import subscription
from kiel.exc import KielError
from tests.clients import test_grouped
from tests.support.batches import batch
from tests.support.clients import grouped_member_of, member_of
from tests.support.holdings import holdings
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedCluster
from tests.support.waiting import until

TOPICS = re.compile("kept|come-")
# Topics at a time
MANY = 10


class Reader(object):
    """An application that asks for each topic that there is, by name, or for any."""

    def __init__(self, consumer, by_name):
        self.consumer = consumer
        self.by_name = by_name
        self.values = []
        self._running = True
        self.ended = self._run()

    @gen.coroutine
    def _run(self):
        while self._running:
            asked = [self._take(topic) for topic in (self.consumer.subscribed if self.by_name else [None])]
            yield asked or gen.sleep(0.05)

    @gen.coroutine
    def _take(self, topic):
        try:
            records = yield self.consumer.consume_records(topic)
            self.values += [record.value for record in records]
        except KielError:
            # Of a topic that is gone it is told so.
            yield gen.sleep(0.01)

    @gen.coroutine
    def stop(self):
        self._running = False
        yield self.ended
        yield self.consumer.close(acknowledge=True)


@gen.coroutine
def come_and_go(cluster, readers, names):
    """Topics come up with a record each, are read, and go; gives what each reader's consumer holds afterwards."""
    before = sum(len(reader.values) for reader in readers)
    for name in names:
        cluster.topics[name] = {0: 1}
        cluster.append(name, 0, batch([b"1"]))
    # The first refresh may share a request that the broker has already answered.
    for _ in range(2):
        yield [reader.consumer.cluster.refresh() for reader in readers]
    yield until(lambda: sum(len(reader.values) for reader in readers) >= before + len(names), 20)
    yield gen.sleep(0.3)
    for name in names:
        cluster.delete(name)
    # Until it is told that they are gone, and a while for the group to share out the rest
    for _ in range(6):
        yield [reader.consumer.cluster.refresh() for reader in readers]
        yield gen.sleep(0.4)
    raise gen.Return([holdings(reader.consumer) for reader in readers])


@gen.coroutine
def grown(cluster, consumers, by_name):
    """{where: (items after some topics, items after twice as many)} where these differ by half of them and more."""
    readers = [Reader(consumer, by_name) for consumer in consumers]
    sizes = []
    for turn in range(2):
        names = ["come-%d-%d" % (turn, number) for number in range(MANY)]
        sizes.append((yield come_and_go(cluster, readers, names)))
    yield [reader.stop() for reader in readers]
    raise gen.Return(
        {
            where: (first[where], last[where])
            for first, last in zip(sizes[0], sizes[-1])
            for where in last
            if last[where] - first[where] > MANY // 2
        }
    )


@pytest.fixture(autouse=True)
def soon_given_up(monkeypatch):
    monkeypatch.setattr(subscription, "LOST_SECONDS", 0.5)
    monkeypatch.setattr(cluster_module, "FORGET_SECONDS", 1.3)
    monkeypatch.setattr(assignment, "NEWS_SECONDS", 0.5)


@pytest.mark.parametrize("members, by_name", [(1, True), (2, False)], ids=["by name", "any topic"])
@on_loop(timeout=60)
def test_a_member_keeps_nothing_of_topics_that_are_gone(logbook, members, by_name):
    with ScriptedCluster(brokers=1) as cluster:
        cluster.topics = {"kept": {0: 1}}
        consumers = yield [member_of(cluster, topics=TOPICS, deserializer=int) for _ in range(members)]
        assert (yield grown(cluster, consumers, by_name)) == {}
        logbook.allow("does not exist")


@on_loop(timeout=60)
def test_a_member_of_a_group_in_zookeeper_keeps_nothing_of_topics_that_are_gone(zookeeper, logbook):
    with ScriptedCluster(brokers=1) as cluster:
        cluster.topics = {"kept": {0: 1}}
        consumer = yield grouped_member_of(cluster, zookeeper, next(test_grouped.groups), None, deserializer=int)
        assert (yield grown(cluster, [consumer], False)) == {}
        logbook.allow("does not exist")
