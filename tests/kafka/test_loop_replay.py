"""``kiel replay`` on real brokers: a cluster of three, older releases, offsets in ZooKeeper, and ACLs."""

import asyncio
import contextlib
import uuid

import pytest

import kiel
from kiel.clients.admin import Acl
from kiel.schemas import Avro, Registry
from tests.support import commands, secured
from tests.support.clients import connected, grouped_member_of, member_of
from tests.support.old_kafka import OldKafka
from tests.support.replays import without_waits
from tests.support.schemas import record
from tests.support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(600)]

RECORDS = 12
ORDER = record("Order", id="int")


class Service:
    """Its topic and group have one name. Its handler rejects the odd orders until ``is_fixed``."""

    def __init__(self, servers, home):
        self.name = "replay-" + uuid.uuid4().hex[:8]
        self.replay_topic = f"retry.{self.name}.{self.name}.0s"
        self.is_fixed = False
        self.rejected = {}
        self.replayed = {}
        self._servers = servers
        self._home = home

    def handle(self, record):
        if record.value["id"] % 2 == 0:
            return
        if not self.is_fixed:
            self.rejected[record.value["id"]] = record
            raise kiel.Reject("a bug")
        self.replayed[record.value["id"]] = record

    async def fill(self, replication=1, **settings):
        async with kiel.Admin(self._servers.bootstrap) as admin:
            await admin.create_topics(self.name, 3, replication)
        async with kiel.Producer(self._servers.bootstrap, **settings) as producer:
            for number in range(RECORDS):
                options = dict(key=str(number), partition=number % 3, headers={"trace": "7"})
                await producer.produce(self.name, {"id": number}, **options)

    @contextlib.asynccontextmanager
    async def running(self, member, uses_process=False):
        consumer = await member
        if uses_process:
            running = consumer.process(self.handle)
        else:
            running = kiel.consume_until_closed(consumer, self.name, self.handle, records=True)
        try:
            yield consumer
        finally:
            await consumer.close()
            await running

    async def until_committed(self, consumer, topic, total):
        async with asyncio.timeout(120):
            while sum(filter(None, (await consumer.committed(topic)).values())) < total:
                await asyncio.sleep(0.2)

    async def replay(self):
        line = commands.command_line(self._servers, "replay", f"dlq.{self.name}.{self.name}")
        status, _, err = await asyncio.to_thread(commands.run, self._home, line)
        return status, without_waits(err)

    async def until_replayed(self):
        await until(lambda: len(self.replayed) == RECORDS // 2, 120)
        assert self.replayed == self.rejected


def test_avro_records_are_replayed_on_three_brokers_after_one_is_lost(kafka_cluster, kiel_registry, tmp_path, logbook):
    service = Service(kafka_cluster, tmp_path)

    def member():
        deserializer = Avro(Registry(kiel_registry.url), ORDER)
        return member_of(kafka_cluster, service.name, [service.name], deserializer=deserializer, key_deserializer=str)

    async def main():
        await service.fill(3, serializer=Avro(Registry(kiel_registry.url), ORDER))
        async with service.running(member()) as first, service.running(member()):
            await service.until_committed(first, service.name, RECORDS)
            assert await service.replay() == (0, "")
            await service.until_committed(first, service.replay_topic, RECORDS // 2)
        service.is_fixed = True
        assert await service.replay() == (0, "")
        # A new member has to look up the schema for a replayed record.
        kafka_cluster.shut_down(2)
        async with service.running(member()):
            await service.until_replayed()

    asyncio.run(main())
    logbook.expect("dead-letter topic")
    logbook.allow("broker")


@pytest.mark.parametrize("version", ["1.1.1", "2.8.2"])
def test_group_with_offsets_in_zookeeper_takes_replays(zookeeper, tmp_path, logbook, version):
    async def main(service, server):
        def member():
            return grouped_member_of(server, zookeeper, service.name, [service.name], offset_storage="zookeeper")

        await service.fill()
        async with service.running(member()) as consumer:
            await service.until_committed(consumer, service.name, RECORDS)
            assert await service.replay() == (0, "")
            await service.until_committed(consumer, service.replay_topic, RECORDS // 2)
        service.is_fixed = True
        assert await service.replay() == (0, "")
        async with service.running(member()):
            await service.until_replayed()

    with OldKafka(version, zookeeper.address) as server:
        asyncio.run(main(Service(server, tmp_path), server))
    logbook.expect("dead-letter topic")


@secured.ONLY_LATEST
@pytest.mark.parametrize("uses_process", [False, True])
def test_replay_fails_until_the_group_may_read_its_topic(secured_kafka, tmp_path, logbook, uses_process):
    service = Service(secured_kafka, tmp_path)
    name = service.name
    login = secured_kafka.security.options("SASL_PLAINTEXT", secured.mechanism_of("PLAIN", secured.TENANT))

    async def grant(*grants):
        async with kiel.Admin(secured_kafka.bootstrap) as admin:
            await admin.create_acls([Acl("User:" + secured.TENANT, *each) for each in grants])

    async def main():
        await grant(("read", "group", name), ("read", "topic", name), ("all", "topic", f"dlq.{name}.{name}"))
        await service.fill()
        member = connected(kiel.ManagedConsumer(group=name, topics=[name], **login))
        async with service.running(member, uses_process) as consumer:
            await service.until_committed(consumer, name, RECORDS)
            service.is_fixed = True
            status, err = await service.replay()
            assert status == 1 and "6 records were not replayed" in err and "Read permission" in err
            await grant(("read", "topic", service.replay_topic))
            assert await service.replay() == (0, "")
            await service.until_replayed()

    asyncio.run(main())
    logbook.expect("dead-letter topic")
