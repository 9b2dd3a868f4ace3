"""A consumer group with an earlier kiel and Java's consumer gains partitions, and then a member."""

import asyncio
import contextlib
import uuid

import pytest

import kiel
from kiel.coordination.starts import group_start
from tests.support import admin as wire
from tests.support import earlier_version
from tests.support.foreign import JavaMember
from tests.support.group_trial import MemberProcess
from tests.support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.timeout(400)]

WAIT_SECONDS = 120


class MixedGroup:
    """Java's member uses "earliest", because it would otherwise skip its own added partition's records."""

    def __init__(self, brokers, stack):
        self.name = "scale-out-%s" % uuid.uuid4().hex
        self._brokers = brokers
        self._stack = stack
        self._handled = set()
        self._java = None
        self._earlier = None
        self._earlier_partitions = set()
        self.consumers = []

    async def add_member(self):
        settings = dict(membership_protocol=kiel.RoundRobinProtocol, connect_in_background=True)
        consumer = kiel.ManagedConsumer(self._brokers, self.name, [self.name], auto_offset_reset="latest", **settings)
        running = consumer.process(lambda record: self._handled.add((record.partition, record.offset)))
        self._stack.push_async_callback(lambda: asyncio.gather(consumer.close(), running))
        self.consumers.append(consumer)
        await consumer.wait_until_ready()

    def add_other_clients(self, directory):
        root = earlier_version.export(directory, earlier_version.WITHOUT_GROUP_START)
        settings = dict(brokers=self._brokers, group=self.name, topic=self.name, protocol="RoundRobinProtocol")
        self._earlier = MemberProcess(directory, "earlier", dict(settings, options={}), root=root)
        self._stack.callback(self._earlier.close)
        self._java = JavaMember()
        self._stack.callback(self._java.close)
        self._java.join(self._brokers, self.name, "roundrobin", [self.name])

    def _read_events(self):
        for event in self._earlier.news():
            if event["kind"] == "take":
                self._earlier_partitions.update(event["partitions"])
            elif event["kind"] in ("release", "lost"):
                self._earlier_partitions.difference_update(event["partitions"])
            for partition, first, last in event.get("ranges", ()):
                self._handled.update((partition, offset) for offset in range(first, last + 1))

    def assignment_sizes(self):
        self._read_events()
        ours = {len(each.allocation[self.name]) for each in self.consumers}
        return ours | {len(self._earlier_partitions), len(self._java.share)}

    def handled(self):
        self._read_events()
        return self._handled | {(partition, offset) for _, partition, offset in self._java.handled}


async def produce(brokers, topic, partitions):
    """Write ten records to each partition, and return their (partition, offset)."""
    async with kiel.Producer(brokers) as producer:
        sending = [producer.produce(topic, number, partition=number % partitions) for number in range(10 * partitions)]
        return {(each.partition, each.offset) for each in await asyncio.gather(*sending)}


def test_mixed_group_handles_every_record_of_added_partitions(kafka, tmp_path):
    def count_tagged_commits(name):
        commits = wire.commits(kafka.port(1), name, name, range(3))
        return sum(group_start.read(metadata) is not None for _, metadata in commits.values())

    async def scenario():
        async with kiel.Admin(kafka.bootstrap) as admin, contextlib.AsyncExitStack() as stack:
            group = MixedGroup(kafka.bootstrap, stack)
            await admin.create_topics(group.name, partitions=3)
            await produce(kafka.bootstrap, group.name, 3)
            await group.add_member()
            group.add_other_clients(str(tmp_path))
            await until(lambda: group.assignment_sizes() == {1}, WAIT_SECONDS, interval=0.01)
            expected = await produce(kafka.bootstrap, group.name, 3)
            await until(lambda: group.handled() >= expected, WAIT_SECONDS, interval=0.01)
            # The earlier version overwrites the tag now, and Java's consumer at the next rebalance.
            await until(lambda: count_tagged_commits(group.name) < 3, WAIT_SECONDS, interval=0.01)
            await admin.create_partitions({group.name: 8})
            expected |= await produce(kafka.bootstrap, group.name, 8)
            await group.add_member()
            # The leader would otherwise notice the partitions only after metadata_max_age_ms.
            await group.consumers[0].cluster.refresh()
            await until(lambda: group.assignment_sizes() == {2}, WAIT_SECONDS, interval=0.01)
            await until(lambda: group.handled() >= expected, WAIT_SECONDS, interval=0.01)
            assert group.handled() == expected

    asyncio.run(scenario())
