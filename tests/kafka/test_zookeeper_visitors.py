"""On real brokers, a ZooKeeper group ignores a visitor's commits, and honours those of the previous release."""

import asyncio
import contextlib
import json
import uuid

import pytest

import kiel
from tests.support import cache, commands, earlier_version, process
from tests.support.asyncio_loop import async_test
from tests.support.clients import grouped_member_of
from tests.support.group_znodes import session
from tests.support.managing import App
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until

pytestmark = [pytest.mark.kafka, pytest.mark.release, pytest.mark.timeout(600)]

# Prints the values that a member receives up to the last one, and commits them.
MEMBER = """
import asyncio, sys
import kiel

async def main(broker, zookeeper, name, last):
    if zookeeper:
        member = kiel.GroupedConsumer([broker], name, zookeeper, topics=[name])
    else:
        member = kiel.ManagedConsumer([broker], name, [name])
    values = []
    await member.connect()
    while int(last) not in values:
        values += await member.consume(name)
    await member.close(acknowledge=True)
    print(values)

asyncio.run(main(*sys.argv[1:]))
"""


class Group:
    """A topic and a group of the same name. The values in partition 0 equal their offsets."""

    def __init__(self, kafka, zookeeper):
        self.kafka = kafka
        self.zookeeper = zookeeper
        self.name = "visited-" + uuid.uuid4().hex
        self.end = 0

    async def produce(self, count):
        async with kiel.Producer(self.kafka.bootstrap) as producer:
            for _ in range(count):
                await producer.produce(self.name, self.end, partition=0)
                self.end += 1

    async def caught_up(self):
        async with kiel.Admin(self.kafka.bootstrap) as admin:

            async def is_at_end():
                return (await admin.committed(self.name, self.name)).get(self.name, {}).get(0) == self.end

            await until(lambda: asyncio.ensure_future(is_at_end()), interval=0.1)

    async def app(self):
        return App(await grouped_member_of(self.kafka, self.zookeeper, self.name, [self.name]), self.name)

    async def run_member(self):
        """Return the values that a new member receives up to a new record."""
        app = await self.app()
        await self.produce(1)
        await until(lambda: self.end - 1 in app.values)
        await app.stop()
        return app.values

    async def run_earlier_member(self, root, zookeeper=""):
        await self.produce(1)
        arguments = self.kafka.bootstrap[0], zookeeper, self.name, str(self.end - 1)
        command = [*earlier_version.on_python_3(root), "-c", MEMBER, *arguments]
        return json.loads(await asyncio.to_thread(process.run, command, timeout=120))

    async def stop_during_visit(self):
        """Supersede a member by `kiel consume`, and stop it. The command then commits three more records."""
        app = await self.app()
        await self.produce(1)
        await self.caught_up()
        line = commands.command_line(self.kafka, "consume", self.name, "--group", self.name, "--workers-stopped")
        with contextlib.closing(process.Server("visitor-")) as visitor:
            visitor.start(line)
            async with kiel.Admin(self.kafka.bootstrap) as admin:

                async def has_joined():
                    with contextlib.suppress(kiel.exc.AdminError):
                        return (await admin.describe_groups(self.name))[self.name].state == "Stable"

                await until(lambda: asyncio.ensure_future(has_joined()), interval=0.1)
            await self.produce(1)
            await until(lambda: app.consumer.health()["state"] == "superseded")
            await app.stop()
            await self.produce(3)
            await self.caught_up()
            await asyncio.to_thread(visitor.stop)

    def has_saved_offset(self):
        with session(self.zookeeper.address) as client:
            return client.exists(f"/kiel/groups/{self.name}/saved-offsets/{self.name}:0") is not None


@pytest.fixture(params=["current", "0.9.0.1"])
def group(request, zookeeper):
    if request.param == "current":
        group = Group(request.getfixturevalue("kafka"), zookeeper)
        group.kafka.create_topic(group.name, 1)
        yield group
    else:
        with OldKafka(request.param, zookeeper.address) as kafka:
            yield Group(kafka, zookeeper)


@async_test
async def test_visitor_is_ignored_and_previous_release_is_honoured(group, tmp_path, logbook):
    previous = earlier_version.export(str(tmp_path), earlier_version.RELEASE_0_20)
    await group.produce(1)
    await group.stop_during_visit()
    assert await group.run_member() == [2, 3, 4, 5, 6]
    assert not group.has_saved_offset()

    for command in "consume {0} -e --group {0}", "groups reset {0} --topic {0} --to 0 --yes":
        line = [*earlier_version.on_python_3(cache.ROOT), "-m", "kiel", *command.format(group.name).split()]
        with pytest.raises(process.ProcessError, match="--zookeeper"):
            await asyncio.to_thread(process.run, [*line, "--brokers", group.kafka.bootstrap[0]])

    # A 0.20 member reads the tagged commit metadata.
    assert await group.run_earlier_member(previous, group.zookeeper.address) == [7]
    for zookeeper in "", group.zookeeper.address:
        await group.stop_during_visit()
        # It ignores the znode, which must not undo its commits afterwards.
        assert await group.run_earlier_member(previous, zookeeper) == [group.end - 1]
        assert group.has_saved_offset()
        assert await group.run_member() == [group.end - 1]
        assert not group.has_saved_offset()
    logbook.expect("the group has members in Kafka")
    assert len(logbook.expect("a client other than the application")) == 1
