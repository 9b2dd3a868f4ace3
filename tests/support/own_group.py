"""Consumers that manage their own group with kiel 0.9's vocabulary, as a copy of its GroupedConsumer does."""

from tornado import gen

from kiel.clients.consumer import BaseConsumer
from kiel.exc import NoOffsetsError
from kiel.protocol import coordinator, errors, offset_commit, offset_fetch
from kiel.zookeeper.allocator import PartitionAllocator
from tests.support.zookeeper import LONG_SESSION_MS


class OwnOffsetsConsumer(BaseConsumer):
    """Commits ``offsets`` before it returns a batch. A test assigns ``assigned``.

    Like the programs that it stands for, it looks the coordinator up once, and expects every request to be answered.
    """

    def __init__(self, brokers, group, **options):
        super().__init__(brokers, **options)
        self.group = group
        self.coordinator_id = None
        self.assigned = {}
        self.commits = True
        self.versions = set()

    @property
    def allocation(self):
        return self.assigned

    @gen.coroutine
    def connect(self):
        yield super().connect()
        while self.coordinator_id is None:
            yield self.send({next(iter(self.cluster)): coordinator.GroupCoordinatorRequest(group=self.group)})

    def handle_group_coordinator_response(self, response):
        self.heal_cluster = response.error_code != errors.no_error
        if not self.heal_cluster:
            self.coordinator_id = response.coordinator_id

    @gen.coroutine
    def consume(self, topic, start=None, max_records=None):
        batch = yield super().consume(topic, max_records=max_records)
        if topic not in self.synced_offsets:
            raise gen.Return([])
        if self.commits:
            yield self.commit_offsets(topic)
        raise gen.Return(batch)

    @gen.coroutine
    def determine_offsets(self, topic, start=None):
        asked = offset_fetch.TopicRequest(name=topic, partitions=self.allocation.get(topic, []))
        yield self.send({self.coordinator_id: offset_fetch.OffsetFetchRequest(group_name=self.group, topics=[asked])})

    def handle_offset_fetch_response(self, response):
        self.versions.add((response.api, response.decoded_version))
        for topic in response.topics:
            for partition in topic.partitions:
                # Version 0 reports a missing offset as an unknown partition.
                if partition.error_code not in (errors.no_error, errors.unknown_topic_or_partition):
                    raise NoOffsetsError
                self.offsets[topic.name][partition.partition_id] = partition.offset

    @gen.coroutine
    def commit_offsets(self, topic):
        partitions = [
            offset_commit.PartitionRequest(partition_id=each, offset=self.offsets[topic][each], metadata=self.name)
            for each in self.allocation.get(topic, [])
        ]
        topics = [offset_commit.TopicRequest(name=topic, partitions=partitions)]
        request = offset_commit.OffsetCommitV0Request(group=self.group, topics=topics)
        results = yield self.send({self.coordinator_id: request})
        raise gen.Return(set(results[self.coordinator_id]))

    def handle_offset_commit_response(self, response):
        self.versions.add((response.api, response.decoded_version))
        return [partition.error_code for topic in response.topics for partition in topic.partitions]


class OwnGroupConsumer(OwnOffsetsConsumer):
    """Gets its partitions from its own PartitionAllocator."""

    def __init__(self, brokers, group, zk_hosts, session_timeout_ms=LONG_SESSION_MS, **options):
        super().__init__(brokers, group, **options)
        self.allocator = PartitionAllocator(
            zk_hosts, group, self.name, on_rebalance=self.synced_offsets.clear, session_timeout_ms=session_timeout_ms
        )

    @property
    def allocation(self):
        return self.allocator.allocation

    @gen.coroutine
    def connect(self):
        yield super().connect()
        yield self.allocator.start(self.cluster.topics)

    @gen.coroutine
    def check_topic(self, topic):
        if not self.allocation[topic]:
            yield self.allocator.start(self.cluster.topics)
        if not self.allocation[topic]:
            raise NoOffsetsError

    def wind_down(self):
        return self.allocator.stop()
