"""On real brokers, an operator pauses and rewinds a ManagedConsumer group."""

import asyncio
import contextlib
import subprocess
import uuid
from types import SimpleNamespace

import pytest

import kiel
from kiel.clients.admin import Acl
from kiel.exc import AuthorizationError, DeadlineError, KielError, UsageError
from tests.support import commands, earlier_version, needs, secured
from tests.support.foreign import JavaMember
from tests.support.kafka import KafkaServers
from tests.support.managing import App
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until

pytestmark = [pytest.mark.kafka, pytest.mark.release, pytest.mark.timeout(600)]

BOTH_PROTOCOLS = pytest.mark.parametrize("protocol", ["classic", "consumer"])

# Consumes until its standard input is closed.
OLD_MEMBER = """
import asyncio, sys
import kiel

async def main(broker, name, protocol):
    member = kiel.ManagedConsumer([broker], name, [name], client_id="old", group_protocol=protocol)
    await member.connect()
    stopping = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
    while not stopping.done():
        await member.consume(name)
    await member.close(acknowledge=True)

asyncio.run(main(*sys.argv[1:]))
"""


class Group:
    """A group, and a topic of the same name with two partitions, whose values count up."""

    def __init__(self, brokers, **member_options):
        self.name = "paused-" + uuid.uuid4().hex
        self.marker = self.name + ".kiel-pause"
        self.brokers = brokers
        self.admin = kiel.Admin(brokers, api_timeout_ms=180000)
        self.apps = []
        self.end = 0
        self._producer = kiel.Producer(brokers)
        self._member_options = member_options

    async def __aenter__(self):
        await self.admin.connect()
        await self._producer.connect()
        await self.admin.create_topics(self.name, partitions=2, replication=len(self.brokers))
        return self

    async def __aexit__(self, *exc_info):
        for app in self.apps:
            await app.stop()
        await self._producer.close()
        await self.admin.close()

    async def produce(self, count):
        for value in range(self.end, self.end + count):
            await self._producer.produce(self.name, value, partition=value % 2)
        self.end += count

    async def start(self, **options):
        options = {"brokers": self.brokers, **self._member_options, **options}
        member = kiel.ManagedConsumer(group=self.name, topics=[self.name], **options)
        await member.connect()
        self.apps.append(App(member, self.name))
        return member

    async def caught_up(self):
        async def total():
            return sum((await self.admin.committed(self.name)).get(self.name, {}).values())

        await until(total, 90, lambda committed: committed == self.end, interval=0.2)

    async def stable(self, count):
        async def owners():
            group = (await self.admin.describe_groups(self.name))[self.name]
            return sum(bool(each.partitions) for each in group.members)

        await until(owners, accept=lambda found: found == count, retry_on=KielError, interval=0.2)

    def take_values(self):
        values = sorted(value for app in self.apps for value in app.values)
        for app in self.apps:
            app.handled.clear()
        return values

    async def assert_is_named(self, client_id):
        """The new member pauses, and the other one gets all partitions and keeps the pause from completing."""
        member = await self.start()
        await self.stable(2)
        await self.produce(4)
        await until(lambda: self.apps[0].values)
        async with kiel.Admin(self.brokers, api_timeout_ms=15000) as admin:
            with pytest.raises(DeadlineError, match="1 member.s. may still be consuming: " + client_id):
                await admin.pause_group(self.name)
            with pytest.raises(UsageError, match="not completely paused"):
                await admin.reset_offsets(self.name, self.name, 0)
        assert member.health()["state"] == "paused"
        await self.produce(4)

    async def assert_rewinds(self):
        await self.admin.pause_group(self.name)
        await self.admin.reset_offsets(self.name, self.name, 0)
        self.take_values()
        assert await self.admin.resume_group(self.name)
        await self.caught_up()
        assert self.take_values() == list(range(self.end))


@pytest.fixture(autouse=True)
def pause_warning(logbook):
    yield
    logbook.allow("is paused; this member releases")


async def pause_restart_and_rewind(brokers, **options):
    async with Group(brokers, offset_refresh_ms=3000, **options) as group:
        await group.start()
        await group.start()
        await group.stable(2)
        await group.produce(6)
        await group.caught_up()
        await group.admin.pause_group(group.name)
        await until(lambda: group.admin.list_groups("Paused"), accept=lambda found: group.name in found, interval=0.2)
        await group.produce(2)
        restarted = await group.start(group_instance_id="static")
        await group.admin.reset_offsets(group.name, group.name, 2)
        # It joins to recommit the offsets, and leaves again.
        await until(lambda: restarted.health()["state"] == "paused")
        await until(lambda: restarted.health()["generation"] > 0, interval=0.005)
        await until(lambda: restarted.health()["generation"] < 0)
        assert await group.admin.committed(group.name) == {group.name: {0: 2, 1: 2}}
        assert group.take_values() == [0, 1, 2, 3, 4, 5]
        assert await group.admin.resume_group(group.name)
        await group.caught_up()
        assert group.take_values() == [4, 5, 6, 7]


@BOTH_PROTOCOLS
def test_pause_survives_a_restart_and_keeps_a_reset(kafka, protocol):
    asyncio.run(pause_restart_and_rewind(kafka.bootstrap, group_protocol=protocol))


def test_kafka_2_8(zookeeper):
    with OldKafka("2.8.2", zookeeper.address) as kafka:
        asyncio.run(pause_restart_and_rewind(kafka.bootstrap))


def test_kafka_3_9():
    needs.kafka("3.9.2")
    with KafkaServers("3.9.2") as kafka:
        asyncio.run(pause_restart_and_rewind(kafka.bootstrap))


@BOTH_PROTOCOLS
def test_pause_survives_the_loss_of_the_markers_coordinator(kafka_cluster, protocol, broker_outage, logbook):
    async def main():
        async with Group(kafka_cluster.bootstrap, group_protocol=protocol) as group:
            await group.start()
            await group.produce(4)
            await group.caught_up()
            await group.admin.pause_group(group.name)
            await group.produce(2)
            coordinator = (await group.admin.describe_groups(group.marker))[group.marker].coordinator
            await asyncio.to_thread(kafka_cluster.kill, coordinator)
            # A first join needs the group's own coordinator, which may have been the same broker.
            await group.admin.committed(group.name)
            late = await group.start()
            await until(lambda: late.health()["state"] == "paused", 180)
            assert group.take_values() == [0, 1, 2, 3]
            await group.admin.resume_group(group.name)
            await group.caught_up()
            assert group.take_values() == [4, 5]
            await group.assert_rewinds()

    asyncio.run(main())
    logbook.allow("until it can check")


@pytest.mark.parametrize(
    ("assignor", "options"),
    [("range", {}), ("cooperative-sticky", {"membership_protocol": kiel.CooperativeStickyProtocol})],
)
def test_java_member_keeps_consuming_and_is_named(kafka, assignor, options):
    async def main(java):
        async with Group(kafka.bootstrap, **options) as group:
            java.join(kafka.bootstrap, group.name, assignor, [group.name])
            await group.assert_is_named("consumer-")
            await until(lambda: {(group.name, 0, 3), (group.name, 1, 3)} <= set(java.handled))
            await asyncio.to_thread(java.stop)
            await group.assert_rewinds()

    with contextlib.closing(JavaMember()) as java:
        asyncio.run(main(java))


@BOTH_PROTOCOLS
def test_member_of_0_21_keeps_consuming_and_is_named(kafka, protocol, tmp_path):
    root = earlier_version.export(str(tmp_path), earlier_version.RELEASE_0_21)

    async def main():
        async with Group(kafka.bootstrap, group_protocol=protocol) as group:
            line = [*earlier_version.on_python_3(root), "-c", OLD_MEMBER, kafka.bootstrap[0], group.name, protocol]
            with subprocess.Popen(line, stdin=subprocess.PIPE, cwd=root) as old:
                await group.assert_is_named("old on")
                await group.caught_up()
            assert old.returncode == 0
            await group.assert_rewinds()

    asyncio.run(main())


@BOTH_PROTOCOLS
@secured.ONLY_LATEST
def test_documented_acls_suffice_and_a_missing_one_is_named(secured_kafka, protocol, tmp_path):
    def login(user):
        return secured_kafka.security.options("SASL_PLAINTEXT", secured.mechanism_of("PLAIN", user))

    async def main():
        async with Group(secured_kafka.bootstrap, group_protocol=protocol) as group:

            async def grant(user, kind, name):
                acl = Acl(resource=kind, name=name, principal="User:" + user, operation="read")
                await group.admin.create_acls([acl])
                await until(group.admin.list_acls, accept=lambda found: acl in found, interval=0.1)

            def lag_warnings():
                credentials = "--sasl-mechanism", "plain", "--username", secured.OPERATOR
                line = commands.command_line(SimpleNamespace(bootstrap=login(secured.OPERATOR)["brokers"]), "groups")
                line[4:4] = ["lag", group.name, *credentials]
                return commands.run(tmp_path, line, KIEL_PASSWORD=secured.PASSWORD)[2]

            for kind in "topic", "group":
                await grant(secured.TENANT, kind, group.name)
            await group.start(client_id="denied", **login(secured.TENANT))
            await group.produce(4)
            await group.caught_up()
            async with kiel.Admin(api_timeout_ms=15000, **login(secured.OPERATOR)) as operator:
                await grant(secured.OPERATOR, "group", group.name)
                # Kafka refuses to describe a KIP-848 group to a principal that may not describe its topics.
                expected = "the lag of %s is missing" % group.name if protocol == "classic" else "TOPIC_AUTHORIZATION"
                assert expected in await asyncio.to_thread(lag_warnings)
                await grant(secured.OPERATOR, "topic", group.name)
                with pytest.raises(AuthorizationError, match="kiel-pause"):
                    await operator.pause_group(group.name)
                await grant(secured.OPERATOR, "group", group.marker)
                with pytest.raises(DeadlineError, match="denied on .*may not read"):
                    await operator.pause_group(group.name)
                await grant(secured.TENANT, "group", group.marker)
                await operator.pause_group(group.name)
                await operator.reset_offsets(group.name, group.name, 1)
                await group.admin.delete_groups(group.marker)
                await until(lambda: group.admin.committed(group.marker), interval=0.2)
                assert await operator.resume_group(group.name)
            await group.caught_up()
            assert group.take_values() == [0, 1, 2, 2, 3, 3]

    asyncio.run(main())
