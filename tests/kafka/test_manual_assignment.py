"""``ManagedConsumer(partitions=...)`` on real Kafka."""

import contextlib
import random
import time

import confluent_kafka
import pytest

import kiel
from tests.support import group_log
from tests.support.admin import coordinator_of
from tests.support.asyncio_loop import async_test
from tests.support.broker_kills import kill_brokers_in_turn, run_in_thread
from tests.support.clients import member_of
from tests.support.consuming import gathered
from tests.support.group_trial import PARTITIONS, Flow, MemberProcess
from tests.support.loop import on_loop
from tests.support.waiting import block_until, until

# The trial's topic and group
NAME = "manual-assignment"
SHARDS = (0, 2, 4), (1, 3, 5)


class Workers:
    """Runs one process per shard, and collects their events as ``group_log`` defines them."""

    def __init__(self, brokers, directory):
        self._brokers = brokers
        self._directory = directory
        self._started = []
        self._events = []
        self.current = {}

    async def start(self, shard):
        options = dict(partitions={NAME: shard}, auto_offset_reset="earliest")
        settings = dict(brokers=self._brokers, group=NAME, topic=NAME, protocol=None, options=options)
        self.current[shard] = MemberProcess(self._directory, f"worker{len(self._started)}", settings)
        self._started.append(self.current[shard])
        await self._until_event(shard, "handled")

    def kill(self, shard, committed):
        self.current[shard].kill()
        self._events.append(dict(kind="killed", time=time.time(), member=self.current[shard].name, committed=committed))

    async def stop(self, shard):
        self.current[shard].terminate()
        await self._until_event(shard, "closed")

    def _until_event(self, shard, kind):
        wanted = self.current[shard].name, kind
        return until(lambda: wanted in {(each["member"], each["kind"]) for each in self.events()}, describe=self.output)

    def events(self):
        for worker in self._started:
            self._events += worker.news()
        return self._events

    def output(self):
        return "\n".join(worker.output() for worker in self.current.values())

    def close(self):
        for worker in self._started:
            worker.close()


async def disturb(servers, workers, flow):
    """Kill each worker before and after the coordinator's restart, and then stop both while records flow."""

    async def checkpoint():
        """Wait until the records produced so far are committed, and return the committed offsets."""
        await until(lambda: len(flow.ends) == PARTITIONS)
        ends = dict(flow.ends)

        def covers(committed):
            return all(committed.get(NAME, {}).get(partition, 0) > last for partition, last in ends.items())

        return (await until(lambda: admin.committed(NAME), accept=covers, describe=workers.output))[NAME]

    async def kill_workers():
        for shard in SHARDS:
            workers.kill(shard, await checkpoint())
            await workers.start(shard)
        await checkpoint()

    async with kiel.Admin(servers.bootstrap) as admin:
        for shard in SHARDS:
            await workers.start(shard)
        await kill_workers()
        await kill_brokers_in_turn(servers, [coordinator_of(servers.port(1), NAME)], random.Random(0), NAME)
        await kill_workers()
    for shard in SHARDS:
        await workers.stop(shard)
    ends = dict(flow.ends)
    await until(lambda: all(flow.ends[partition] > last + 100 for partition, last in ends.items()))


def resume_with_confluent_kafka(brokers, ends):
    """Subscribe in the workers' group, and return the events of reading up to `ends`."""
    config = {"bootstrap.servers": ",".join(brokers), "group.id": NAME, "auto.offset.reset": "error"}
    events = []
    reached = {}

    def has_read_all():
        for message in consumer.consume(1000, 0.1):
            assert message.error() is None
            reached[message.partition()] = message.offset()
            ranges = [[message.partition(), message.offset(), message.offset()]]
            events.append(dict(kind="handled", time=time.time(), member="confluent-kafka", ranges=ranges))
        return reached == ends

    with contextlib.closing(confluent_kafka.Consumer(config)) as consumer:
        consumer.subscribe([NAME])
        block_until(has_read_all)
    return events


@pytest.mark.release
@pytest.mark.timeout(600)
@on_loop(timeout=580)
def test_two_workers_lose_nothing_through_kills_and_a_coordinator_restart(
    kafka_cluster, tmpdir, broker_outage, record_property
):
    kafka_cluster.create_topic(NAME, PARTITIONS, 3, {"message.timestamp.type": "LogAppendTime"})
    flow = Flow(kafka_cluster.bootstrap, NAME)
    producing = flow.run()
    with contextlib.closing(Workers(kafka_cluster.bootstrap, str(tmpdir))) as workers:
        try:
            yield disturb(kafka_cluster, workers, flow)
        finally:
            flow.running = False
            yield producing
        events = workers.events()
    resumed = yield run_in_thread(resume_with_confluent_kafka, kafka_cluster.bootstrap, flow.ends)
    everything = events + resumed
    summary = group_log.summary(everything, flow.appended)
    outage = group_log.longest_pause(flow.appended)
    record_property("figures", f"{summary}; the producer's was {outage:.2f} s; confluent-kafka read {len(resumed)}")

    assert {tuple(event["partitions"]) for event in events if event["kind"] == "take"} == set(SHARDS)
    assert group_log.trespasses(events) == []
    assert group_log.losses(everything, flow.appended) == []
    assert group_log.disorders(everything) == []
    assert group_log.undue_repeats(everything) == []


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@async_test
async def test_group_with_members_accepts_only_transactional_commits(kafka, protocol):
    name = f"{NAME}-{protocol}"
    kafka.create_topic(name, 2)
    options = dict(partitions={name: [0, 1]}, auto_offset_reset="earliest", autocommit=False)
    producer = kiel.Producer(kafka.bootstrap, transactional_id=name)
    async with producer, kiel.ManagedConsumer(kafka.bootstrap, name, **options) as worker:
        async with producer.transaction() as transaction:
            for partition in 0, 1:
                transaction.produce(name, partition, partition=partition)
        async with await member_of(kafka, name, [name], group_protocol=protocol, autocommit=False) as member:
            await member.wait_until_ready()
            with pytest.raises(kiel.BrokerError, match="the group has active members"):
                await worker.commit_offsets({name: {0: 0}})
            async with producer.transaction(worker):
                await gathered(worker, name, 2, start=None)
            assert all((await worker.committed(name)).values())
        await worker.commit_offsets({name: {0: 0}})
        assert await worker.committed(name, [0]) == {0: 0}
