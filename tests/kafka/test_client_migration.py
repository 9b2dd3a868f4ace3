"""A running group migrates from another Python client to kiel and back, with each client's default assignors."""

import asyncio
import itertools
import threading

import pytest

import kiel
from tests.support.waiting import until

aiokafka = pytest.importorskip("aiokafka")
confluent_kafka = pytest.importorskip("confluent_kafka")
kafka_python = pytest.importorskip("kafka")
pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(300)]

PARTITIONS = 6
# With "latest", a member that misses a committed offset loses records and fails the test.
OPTIONS = {"auto_offset_reset": "latest", "heartbeat_interval_ms": 200}


class Member:
    """Runs one client's consume loop in a thread. ``partitions`` is its assignment."""

    def __init__(self, consume, brokers, topic):
        self.brokers = brokers
        self.topic = topic
        self.handled = []
        self.partitions = set()
        self.stopping = threading.Event()
        self.ended = asyncio.get_running_loop().run_in_executor(None, self._run, consume)

    def _run(self, consume):
        result = consume(self)
        if asyncio.iscoroutine(result):
            asyncio.run(result)

    async def stop(self):
        self.stopping.set()
        await self.ended


async def with_kiel(member):
    async with kiel.ManagedConsumer(member.brokers, member.topic, [member.topic], **OPTIONS) as consumer:
        while not member.stopping.is_set():
            member.handled += await consumer.consume(member.topic)
            member.partitions = set(consumer.allocation.get(member.topic, ()))


async def with_aiokafka(member):
    options = dict(OPTIONS, bootstrap_servers=member.brokers, group_id=member.topic)
    async with aiokafka.AIOKafkaConsumer(member.topic, **options) as consumer:
        while not member.stopping.is_set():
            batches = await consumer.getmany(timeout_ms=100)
            member.handled += [int(record.value) for batch in batches.values() for record in batch]
            member.partitions = {each.partition for each in consumer.assignment()}


def with_kafka_python(member):
    options = dict(OPTIONS, bootstrap_servers=member.brokers, group_id=member.topic)
    consumer = kafka_python.KafkaConsumer(member.topic, **options)
    try:
        while not member.stopping.is_set():
            member.handled += [int(record.value) for batch in consumer.poll(100).values() for record in batch]
            member.partitions = {each.partition for each in consumer.assignment()}
    finally:
        consumer.close()


def with_confluent_kafka(member):
    options = dict(OPTIONS, bootstrap_servers=member.brokers, group_id=member.topic)
    consumer = confluent_kafka.Consumer({name.replace("_", "."): value for name, value in options.items()})
    try:
        consumer.subscribe([member.topic])
        while not member.stopping.is_set():
            member.handled += [int(record.value()) for record in consumer.consume(100, 0.1)]
            member.partitions = {each.partition for each in consumer.assignment()}
    finally:
        consumer.close()


class Deployment:
    def __init__(self, brokers, topic):
        self.brokers = brokers
        self.topic = topic
        self.members = []
        self.live = []
        self.sent = set()

    async def send(self, producer, stopping):
        for number in itertools.takewhile(lambda _: not stopping.is_set(), itertools.count()):
            await producer.produce(self.topic, number, partition=number % PARTITIONS)
            self.sent.add(number)
            await asyncio.sleep(0.005)

    async def add(self, consume):
        self.members.append(Member(consume, self.brokers, self.topic))
        self.live.append(self.members[-1])
        await self._settle()

    async def replace_oldest(self, consume):
        await self.add(consume)
        await self.live.pop(0).stop()
        await self._settle()

    async def _settle(self):
        """Wait until each partition has one owner, and every member handles records."""
        await self.until(self._is_assigned)
        counts = {each: len(each.handled) for each in self.live}
        await self.until(lambda: all(len(each.handled) > count for each, count in counts.items()))

    def _is_assigned(self):
        owned = sorted(partition for each in self.live for partition in each.partitions)
        return owned == list(range(PARTITIONS)) and all(each.partitions for each in self.live)

    async def until(self, condition):
        await until(lambda: condition() or any(each.ended.done() for each in self.live))
        for each in self.live:
            assert not each.ended.done(), each.ended.result()

    def unhandled(self):
        return self.sent.difference(*[each.handled[:] for each in self.members])


@pytest.mark.parametrize(
    "other", [with_aiokafka, with_kafka_python, with_confluent_kafka], ids=lambda consume: consume.__name__[5:]
)
def test_rolling_migration_to_kiel_and_back_loses_no_records(kafka, other, logbook):
    topic = "migration-" + other.__name__

    async def scenario():
        deployment = Deployment(",".join(kafka.bootstrap), topic)
        stopping = asyncio.Event()
        async with kiel.Admin(kafka.bootstrap) as admin, kiel.Producer(kafka.bootstrap) as producer:
            await admin.reset_offsets(topic, topic, to=0)
            traffic = asyncio.ensure_future(deployment.send(producer, stopping))
            try:
                for _ in range(2):
                    await deployment.add(other)
                for consume in with_kiel, with_kiel, other, other:
                    await deployment.replace_oldest(consume)
                stopping.set()
                await traffic
                await deployment.until(lambda: not deployment.unhandled())
            finally:
                stopping.set()
                await asyncio.gather(traffic, *[each.stop() for each in deployment.live])
        assert len(deployment.members) == 6 and deployment.sent and not deployment.unhandled()

    kafka.create_topic(topic, PARTITIONS)
    asyncio.run(scenario())
