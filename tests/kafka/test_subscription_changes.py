"""A member changes its subscription in a group with a Java member and a member of an earlier kiel version."""

import asyncio
import collections
import contextlib
import json
import os
import re
import sys

import pytest

import kiel
from tests.support import earlier_version, foreign, group_log
from tests.support.process import Server
from tests.support.waiting import until

pytestmark = pytest.mark.release

PARTITIONS = 3
ASSIGNORS = {"range": "RangeProtocol", "cooperative-sticky": "CooperativeStickyProtocol"}
OPTIONS = dict(auto_offset_reset="earliest", heartbeat_interval_ms=300, max_wait_time=200, rebalance_max_retries=50)


@pytest.fixture(scope="module")
def java():
    with contextlib.closing(foreign.JavaMember()) as member:
        yield member


@pytest.fixture
def earlier(tmp_path):
    """An unstarted process, which is stopped after the test."""
    member = Server("earlier-")
    member.source = earlier_version.export(str(tmp_path), earlier_version.WITHOUT_SUBSCRIBE)
    yield member
    member.close()


class MixedGroup:
    """The earlier member reads topic a, and the Java member a and b. Only the current member can read c."""

    def __init__(self, brokers, name, assignor, java, earlier):
        self.a, self.b, self.c = self.topics = [name + suffix for suffix in ("-a", "-b", "-c")]
        self.consumer = kiel.ManagedConsumer(
            brokers, name, membership_protocol=getattr(kiel, ASSIGNORS[assignor]), **OPTIONS
        )
        self.produced = []
        self._brokers = brokers
        self._name = name
        self._assignor = assignor
        self._java = java
        self._earlier = earlier
        self._log = os.path.join(earlier.source, "events")
        self._handled = []
        self.processing = None

    async def join_current(self):
        await self.consumer.subscribe([self.a])
        self.processing = self.consumer.process(lambda record: self._handled.append(record[:3]), on_failure="skip")
        await self.consumer.wait_until_ready()

    async def join_java(self):
        self._java.join(self._brokers, self._name, self._assignor, [self.a, self.b])
        await until(lambda: self._java.share)

    async def join_earlier(self):
        settings = dict(name="earlier", log=self._log, brokers=self._brokers, group=self._name, topic=self.a)
        settings.update(protocol=ASSIGNORS[self._assignor], options=OPTIONS)
        command = [sys.executable, "-m", "tests.support.group_member", json.dumps(settings)]
        self._earlier.start(["env", "-C", self._earlier.source, "PYTHONPATH=.", *command])
        await until(lambda: any(each["kind"] == "take" for each in self._events()))

    def _events(self):
        with open(self._log, "ab+") as log:
            log.seek(0)
            return group_log.parse(log.read())[0]

    async def produce_continuously(self):
        async with kiel.Producer(self._brokers) as producer:
            while not self.consumer.closing:
                sent = [producer.produce(topic, 1, partition=n) for topic in self.topics for n in range(PARTITIONS)]
                self.produced += [tuple(each[:3]) for each in await asyncio.gather(*sent)]
                await asyncio.sleep(0.05)

    def handled(self):
        handlings = group_log.handlings(self._events())
        earlier = [(self.a, each.partition, n) for each in handlings for n in range(each.first, each.last + 1)]
        return collections.Counter(earlier + self._handled + self._java.handled)

    async def catch_up(self):
        """Wait until newer records than the latest change are handled, in every topic that has a subscriber."""
        count = len(self.produced) + 2 * PARTITIONS * len(self.topics)
        await until(lambda: len(self.produced) >= count)
        expected = {each for each in self.produced if each[0] != self.c or self.c in self.consumer.subscribed}
        await until(lambda: expected.issubset(self.handled()))


@pytest.mark.parametrize("leader", ["current", "earlier", "java"])
@pytest.mark.parametrize("assignor", ASSIGNORS)
def test_each_record_is_handled_once_through_subscription_changes(kafka, java, earlier, assignor, leader):
    group = MixedGroup(kafka.bootstrap, "changing-%s-%s" % (assignor, leader), assignor, java, earlier)
    for topic in group.topics:
        kafka.create_topic(topic, partitions=PARTITIONS)
    consumer = group.consumer

    async def scenario():
        producing = asyncio.ensure_future(group.produce_continuously())
        try:
            for name in sorted(["current", "earlier", "java"], key=lambda name: name != leader):
                await getattr(group, "join_" + name)()
            for topics in [group.a, group.c], [group.b], None, re.compile(group.a[:-1] + "[bc]$"), group.topics:
                await (consumer.unsubscribe() if topics is None else consumer.subscribe(topics))
                await consumer.wait_until_ready()
                await group.catch_up()
                assert set(consumer.allocation) <= set(consumer.subscribed)
            assert earlier.running and max(group.handled().values()) == 1
        finally:
            java.leave()
            await asyncio.gather(consumer.close(), producing, until(lambda: not java.is_member))
        await group.processing

    asyncio.run(scenario())
