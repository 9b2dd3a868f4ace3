"""``kiel groups copy-offsets`` on real brokers and a real ZooKeeper."""

import asyncio
import collections
import json
import signal
import uuid

import pytest
from kazoo.security import make_digest_acl

import kiel
from kiel.clients.admin import Acl
from tests.support import admin, commands, maven, secured
from tests.support.group_znodes import add_offsets, session
from tests.support.kafka import KafkaServers
from tests.support.old_kafka import OldKafka
from tests.support.secrets import PASSWORD, found_in
from tests.support.waiting import block_until, until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [pytest.mark.slow, pytest.mark.kafka, pytest.mark.timeout(300)]

TOPICS = {"orders": 100, "returns": 60, "payments": 40}
PARTITIONS = [(topic, number) for topic, count in TOPICS.items() for number in range(count)]


class Shell:
    """Runs ``kiel groups`` commands for one group, whose members register under a chroot of their own."""

    def __init__(self, home, server, zookeeper, connect):
        self.group = uuid.uuid4().hex
        self.client_options = {"brokers": server.bootstrap}
        self._server = server
        self.zk_hosts = f"{zookeeper.address}/{self.group}"
        self.connect = connect
        self._home = home

    def argv(self, *arguments):
        if "copy-offsets" in arguments:
            arguments += ("--zookeeper-connect", self.connect)
        options = ["--zookeeper", self.zk_hosts]
        return commands.command_line(self._server, *arguments, *options)

    def run(self, *arguments, **variables):
        status, out, err = commands.run(self._home, self.argv(*arguments), **variables)
        return status, out.decode(), err

    def copy(self, *options, **variables):
        return self.run("groups", "copy-offsets", self.group, "--yes", *options, **variables)

    def status(self):
        return json.loads(self.run("groups", "copy-offsets", "--json")[1])[self.group]

    def undo(self, err):
        (command,) = commands.printed_commands(err)
        status, _, err = self.run(*command, "--yes")
        assert status == 0, err

    def committed(self, topics=None, storage="kafka"):
        async def main():
            async with kiel.Admin(offset_storage=storage, **self.client_options) as client:
                return await client.committed(self.group, topics)

        return asyncio.run(main())


@pytest.fixture(scope="module", params=["0.9.0.1", maven.KAFKA_WITH_ZOOKEEPER])
def zookeeper_mode(request, running_zookeeper):
    """A broker in ZooKeeper mode, under a chroot, with ``TOPICS``."""
    if request.param == maven.KAFKA_WITH_ZOOKEEPER:
        with KafkaServers(request.param, zookeeper=running_zookeeper.address + "/copy-offsets") as server:
            for topic, count in TOPICS.items():
                server.create_topic(topic, count)
            yield server
        return
    with OldKafka(request.param, running_zookeeper.address) as server:
        for topic, count in TOPICS.items():
            # Kafka 0.9 has no CreateTopics.
            assignment = {"version": 1, "partitions": {str(number): [1] for number in range(count)}}
            with session(server.zookeeper) as client:
                client.create(f"/brokers/topics/{topic}", json.dumps(assignment).encode())
        yield server


class Traffic:
    """One record per partition and round, and how often the group has handled each."""

    def __init__(self, shell):
        self.handled = collections.Counter()
        self._shell = shell
        self._sent = []

    async def round(self, while_running=None, **options):
        """Produce a backlog, and let a member handle it."""
        shell = self._shell
        records = [(topic, number, uuid.uuid4().hex) for topic, number in PARTITIONS]
        self._sent += [value for _, _, value in records]
        async with kiel.Producer(**shell.client_options) as producer:
            await asyncio.gather(*[producer.produce(topic, value, partition=n) for topic, n, value in records])
        options.update(shell.client_options, zk_session_timeout_ms=LONG_SESSION_MS, max_wait_time=50)
        async with kiel.GroupedConsumer(group=shell.group, zk_hosts=shell.zk_hosts, **options) as member:

            async def has_caught_up():
                for topic in TOPICS:
                    self.handled.update(await member.consume(topic))
                    member.acknowledge(topic)
                return set(self._sent) <= set(self.handled)

            await until(has_caught_up, 120)
            if while_running:
                await asyncio.get_running_loop().run_in_executor(None, while_running)

    def counts(self):
        return {self.handled[value] for value in self._sent}


def test_200_partitions_move_to_kafka_and_back_without_loss_or_repeats(zookeeper_mode, zookeeper, tmp_path, logbook):
    shell = Shell(tmp_path, zookeeper_mode, zookeeper, zookeeper_mode.zookeeper)
    traffic = Traffic(shell)

    def check_refusal():
        for direction in [], ["--to-zookeeper"]:
            status, _, err = shell.copy(*direction)
            assert status == 1 and "1 active member(s)" in err

    asyncio.run(traffic.round(check_refusal, offset_storage="zookeeper", auto_offset_reset="earliest"))
    assert shell.status() == {"topics": sorted(TOPICS), "partitions": 200, "copied": 0}
    status, _, err = shell.copy()
    assert status == 0 and "Copied 200 offset(s)" in err
    assert err.count("warning") == (zookeeper_mode.version == "0.9.0.1"), err
    asyncio.run(traffic.round())
    assert shell.status()["copied"] == 200

    in_kafka = shell.committed(list(TOPICS))
    stale = shell.committed(list(TOPICS), "zookeeper")
    status, _, err = shell.copy()
    assert status == 1 and "To redeliver up to 200 record(s), pass --allow-rewind" in err
    status, _, err = shell.copy("--to-zookeeper")
    assert (status, shell.committed(list(TOPICS), "zookeeper")) == (0, in_kafka)
    shell.undo(err)
    assert shell.committed(list(TOPICS), "zookeeper") == stale
    assert shell.copy("--to-zookeeper")[0] == 0
    asyncio.run(traffic.round(offset_storage="zookeeper"))
    assert traffic.counts() == {1}

    status, _, err = shell.copy("--to-zookeeper")
    assert status == 1 and "further ahead in ZooKeeper" in err
    logbook.allow("stores its offsets in ZooKeeper")


def test_zookeeper_without_the_brokers_chroot_is_refused(zookeeper_mode, zookeeper, tmp_path):
    shell = Shell(tmp_path, zookeeper_mode, zookeeper, zookeeper.address + "/elsewhere")
    status, out, err = shell.run("groups", "copy-offsets")
    assert (status, out) == (1, "") and "Set --zookeeper-connect to the brokers' zookeeper.connect" in err


@pytest.mark.parametrize("zookeeper_mode", [maven.KAFKA_WITH_ZOOKEEPER], indirect=True)
@pytest.mark.parametrize("is_running", [False, True], ids=["stopped", "running"])
def test_moved_group_gets_no_warning_about_its_znodes_after_recreation(
    zookeeper_mode, zookeeper, tmp_path, logbook, is_running
):
    shell = Shell(tmp_path, zookeeper_mode, zookeeper, zookeeper_mode.zookeeper)
    topic = shell.group
    with session(shell.connect) as client:
        # A running member also recognizes a znode whose offset exists in the new topic.
        add_offsets(client, shell.group, {topic: {0: 1 if is_running else 4}})

    async def create(client, values):
        await until(lambda: client.create_topics(topic, 1, 1), retry_on=kiel.AdminError, accept=lambda _: True)
        async with kiel.Producer(**shell.client_options) as producer:
            await producer.produce_many(topic, values)

    async def is_revoked(member):
        await member.consume(topic)
        return not member.allocation.get(topic)

    async def main():
        member = kiel.ManagedConsumer(zookeeper_mode.bootstrap, shell.group, [topic], auto_offset_reset="earliest")
        async with kiel.Admin(**shell.client_options) as client:
            await create(client, range(5))
            assert (await asyncio.get_running_loop().run_in_executor(None, shell.copy))[0] == 0
            try:
                if is_running:
                    await member.connect()
                    await until(lambda: member.consume(topic))
                    member.acknowledge(topic)
                await client.delete_topics(topic)
                await until(lambda: client.committed(shell.group), accept=lambda offsets: not offsets)
                if is_running:
                    await until(lambda: is_revoked(member), 60, retry_on=kiel.UnknownTopicError)
                await create(client, ["new"] * 2)
                if not is_running:
                    await member.connect()
                await until(lambda: member.consume(topic), 60, lambda values: "new" in values, kiel.UnknownTopicError)
            finally:
                await member.close()

    asyncio.run(main())
    assert not [line for line in logbook.lines() if "ZooKeeper" in line]
    logbook.allow(topic)


def migrated(home, server, zookeeper, offsets):
    """Return a Shell for KRaft brokers, with these offsets in a ZooKeeper that they no longer use."""
    shell = Shell(home, server, zookeeper, f"{zookeeper.address}/{uuid.uuid4().hex}")
    with session(zookeeper.address) as client:
        add_offsets(client, shell.group, offsets, "/" + shell.connect.partition("/")[2])
        client.ensure_path(f"/{shell.group}/kiel/groups/{shell.group}")
    return shell


@pytest.mark.release
def test_2000_partitions_are_copied_and_restored(kafka, topic, zookeeper, tmp_path):
    name = topic + "-wide"
    admin.create_topic(kafka.port(1), name, 2000, 1, {})
    block_until(lambda: commands.run(tmp_path, commands.command_line(kafka, "topics", "offsets", name))[0] == 0, 300)
    offsets = {name: {number: number for number in range(2000)}}
    try:
        shell = migrated(tmp_path, kafka, zookeeper, offsets)
        status, _, err = shell.copy()
        assert (status, shell.committed()) == (0, offsets)
        shell.undo(err)
        assert shell.committed() == {}
    finally:
        admin.delete_topic(kafka.port(1), name)


def test_zookeeper_acl_needs_credentials(kafka, topic, zookeeper, tmp_path):
    shell = migrated(tmp_path, kafka, zookeeper, {topic: {0: 0}})
    with session(shell.connect) as client:
        add_offsets(client, "open", {topic: {0: 0}})
        client.set_acls(f"/consumers/{shell.group}/offsets/{topic}/0", [make_digest_acl("ann", PASSWORD, all=True)])
    status, _, err = shell.copy()
    assert (status, shell.committed()) == (1, {}) and "is denied; check KIEL_ZOOKEEPER_AUTH" in err
    status, out, err = shell.run("groups", "copy-offsets", "--json")
    assert (status, list(json.loads(out))) == (1, ["open"]) and shell.group in err
    status, out, err = shell.copy(KIEL_ZOOKEEPER_AUTH="ann:" + PASSWORD)
    assert (status, shell.committed(), found_in(out, err)) == (0, {topic: {0: 0}}, [])


def test_frozen_zookeeper_ends_in_an_error(kafka, topic, zookeeper, tmp_path):
    shell = migrated(tmp_path, kafka, zookeeper, {topic: {0: 0}})
    zookeeper.pause()
    status, _, err = shell.copy("--timeout-ms", 5000)
    assert (status, shell.committed()) == (1, {}) and "no response within 5000 ms" in err


@pytest.mark.parametrize("is_frozen", [False, True], ids=["running", "frozen"])
def test_ctrl_c_at_the_prompt_changes_nothing(kafka, topic, zookeeper, tmp_path, is_frozen):
    shell = migrated(tmp_path, kafka, zookeeper, {topic: {0: 0}})
    with commands.at_prompt(tmp_path, shell.argv("groups", "copy-offsets", shell.group)) as command:
        if is_frozen:
            zookeeper.pause()
        command.send_signal(signal.SIGINT)
        assert command.communicate(timeout=60) == (b"", b"")
    assert (command.returncode, shell.committed()) == (130, {})


@secured.ONLY_LATEST
def test_missing_kafka_acls_are_errors_and_a_partial_copy_can_be_undone(secured_kafka, zookeeper, tmp_path):
    first, second = names = [prefix + uuid.uuid4().hex for prefix in "ab"]
    for name in names:
        secured_kafka.create_topic(name)
    shell = migrated(tmp_path, secured_kafka, zookeeper, {name: {0: 0} for name in names})
    login = ["-b", *secured_kafka.security.brokers("SASL_PLAINTEXT"), "--sasl-mechanism=PLAIN"]

    def copy_with(expected, *grants):
        """Grant (operation, resource type, name), and copy until the broker applies them."""

        async def grant():
            async with kiel.Admin(secured_kafka.bootstrap) as client:
                await client.create_acls([Acl("User:" + secured.TENANT, *each) for each in grants])

        if grants:
            asyncio.run(grant())
        options = [*login, "--username", secured.TENANT]
        return block_until(lambda: shell.copy(*options, KIEL_PASSWORD=PASSWORD), accept=lambda run: expected in run[2])

    assert copy_with("GROUP_AUTHORIZATION_FAILED")[0] == 1
    # A topic that the principal may not describe must not pass for a deleted one.
    status, _, err = copy_with("TOPIC_AUTHORIZATION", ("read", "group", shell.group), ("read", "topic", first))
    assert (status, shell.committed()) == (1, {}) and second in err
    status, _, err = copy_with("To undo", ("describe", "topic", second))
    assert (status, shell.committed()) == (1, {first: {0: 0}}) and "TOPIC_AUTHORIZATION" in err
    assert commands.printed_commands(err) == [["groups", "reset", shell.group, f"--offsets={first}:0=none"]]
    assert copy_with("Copied 1 offset(s)", ("read", "topic", second))[0] == 0
