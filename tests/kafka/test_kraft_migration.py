"""Follows docs/kraft.rst through a real migration to KRaft and on to Kafka 4, while records keep arriving.

The commands run as printed, with the real addresses and group id in place of the page's examples.
"""

import asyncio
import collections
import contextlib
import itertools
import os
import pty
import re
import shlex
import sys

import pytest

import kiel
from tests.docs import blocks
from tests.kafka.kraft_migration import MigratingCluster
from tests.support import commands, maven, needs
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS, ZooKeeperServer

PAGE = "docs/kraft.rst"
PARTITIONS = 2
WAIT_SECONDS = 180

pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(1500)]


def in_thread(function, *arguments):
    return asyncio.get_running_loop().run_in_executor(None, function, *arguments)


def rows(table):
    header, *lines = [line.split() for line in table.splitlines()]
    return [dict(zip(header, line)) for line in lines]


class Terminal:
    """An operator's shell, with the page's kiel.ini."""

    def __init__(self, home, cluster):
        self._home = home
        self._cluster = cluster
        self._config = home / ".config/kiel.ini"
        self._config.parent.mkdir()
        self._config.write_text(self.localized(blocks.with_languages(PAGE)[0][1]))

    def remove_option(self, name):
        text, count = re.subn(f"(?m)^{name} = .*\n", "", self._config.read_text())
        assert count == 1
        self._config.write_text(text)

    def localized(self, text):
        text = text.replace("localhost:9092", ",".join(self._cluster.bootstrap))
        return text.replace("localhost:2181", self._cluster.zookeeper)

    async def enter(self, command, group="billing"):
        """Run one of the page's commands at a terminal, confirm any prompt, and return its stdout."""
        keyboard, terminal = pty.openpty()
        script = [
            'kiel() { %s -m kiel "$@" < %s; }' % (shlex.quote(sys.executable), os.ttyname(terminal)),
            self.localized(command).replace("billing", group),
        ]
        try:
            os.write(keyboard, b"y\n")
            status, output, errors = await in_thread(commands.run, self._home, ["bash", "-ec", "\n".join(script)])
        finally:
            os.close(keyboard)
            os.close(terminal)
        print("$", command, output.decode(), errors, sep="\n")
        assert status == 0, errors
        assert "pass --offset-storage" not in errors
        assert "copy-offsets" not in command or "warning" not in errors or "--to-zookeeper" in command
        return output.decode()

    async def check(self, command):
        """Run a command that the page prints in its text."""
        assert f"``{command}``" in blocks.page(PAGE)
        return await self.enter(command)

    async def committed(self):
        table = await self.check("kiel groups lag billing --topic orders")
        return [int(row["COMMITTED"]) for row in rows(table)]

    async def kinds(self):
        """Return {group: kind} for the running groups."""
        table = await self.check("kiel groups list")
        return {row["GROUP"]: row["KIND"] for row in rows(table) if row["STATE"] != "Empty"}

    async def copied(self):
        """Return {group: its COPIED column}."""
        table = await self.enter(blocks.shell(PAGE, "copy-offsets\n"))
        return {row["GROUP"]: row["COPIED"] for row in rows(table)}

    async def copy_offsets(self, ending, group):
        """Run the page's copy-offsets command with this ending, and return the offsets."""
        table = await self.enter(blocks.shell(PAGE, f"copy-offsets {ending}\n"), group)
        return [int(row["OFFSET"]) for row in rows(table)]

    def managed_consumer(self, group):
        """Run the page's Python block."""
        names = {"kiel": kiel}
        exec(self.localized(blocks.containing(PAGE, "ManagedConsumer")).replace("billing", group), names)
        return names["consumer"]


class Traffic:
    """Produces numbered orders. ``stored`` is {number: (partition, offset)} for the acknowledged ones."""

    def __init__(self, producer):
        self.stored = {}
        self._is_stopping = False
        self._producing = asyncio.ensure_future(self._produce(producer))

    async def _produce(self, producer):
        for number in itertools.count():
            result = await producer.produce("orders", number, partition=number % PARTITIONS)
            self.stored[number] = result.partition, result.offset
            if self._is_stopping:
                return
            await asyncio.sleep(0.02)

    async def more(self):
        """Wait until every partition has new records."""
        target = len(self.stored) + 10 * PARTITIONS
        await until(lambda: len(self.stored) >= target or self._producing.done(), WAIT_SECONDS)
        assert not self._producing.done(), self._producing.exception()

    async def stop(self):
        self._is_stopping = True
        await self._producing


class Group:
    """A consumer group of two members. ``handled`` counts the deliveries of each order."""

    def __init__(self, name, cluster, traffic):
        self.name = name
        self.handled = collections.Counter()
        self._cluster = cluster
        self._traffic = traffic
        self._members = []

    def _consumer(self, kind, options):
        if kind is kiel.ManagedConsumer:
            return kind(self._cluster.bootstrap, self.name, ["orders"], **options)
        if kind is not kiel.GroupedConsumer:
            return kind(self.name)
        options = dict(options, topics=["orders"], zk_session_timeout_ms=LONG_SESSION_MS)
        return kind(self._cluster.bootstrap, self.name, self._cluster.zookeeper, **options)

    async def _add_member(self, kind, options):
        consumer = self._consumer(kind, options)
        await consumer.connect()
        consuming = kiel.consume_until_closed(consumer, "orders", lambda number: self.handled.update([number]))
        self._members.append((consumer, consuming))

    async def _remove_member(self):
        await kiel.shut_down(*self._members.pop(0), timeout_ms=30000)

    async def start(self, kind, **options):
        """Start the members. They repeat the whole topic unless they find the committed offsets."""
        await self._traffic.more()
        for _ in range(PARTITIONS):
            await self._add_member(kind, options)
        await self._settle()

    async def deploy(self, kind, **options):
        """Replace the members one at a time."""
        for _ in range(PARTITIONS):
            await self._remove_member()
            await self._add_member(kind, options)
            await self._settle()

    async def stop(self):
        while self._members:
            await self._remove_member()

    async def _settle(self):
        def is_balanced():
            return all(len(consumer.allocation.get("orders", ())) == 1 for consumer, _ in self._members)

        await until(is_balanced, WAIT_SECONDS)
        await self.catch_up()

    async def catch_up(self):
        """Wait until the group has handled the newest record of every partition."""
        newest = list(self._traffic.stored)[-PARTITIONS:]
        await until(lambda: all(number in self.handled for number in newest), WAIT_SECONDS)

    def lost(self):
        return sorted(set(self._traffic.stored).difference(self.handled))

    def repeated(self):
        return sorted((self.handled - collections.Counter(set(self.handled))).elements())


class Migration:
    """The page's steps, and the four groups that go through them."""

    def __init__(self, cluster, terminal, traffic):
        self._cluster = cluster
        self._terminal = terminal
        self._traffic = traffic
        self.groups = [Group(name, cluster, traffic) for name in ("billing", "nightly", "forgotten", "stranded")]
        # The first two take step 2, and the others miss it. Only the first and the last run during step 3.
        self.billing, self.nightly, self.forgotten, self.stranded = self.groups
        self.uncommitted = []

    async def start_with_offsets_in_zookeeper(self):
        for group in self.groups:
            await group.start(kiel.GroupedConsumer, offset_storage="zookeeper")
        await self.nightly.stop()
        await self.forgotten.stop()

    async def check_brokers(self):
        assert "3.9" in await self._terminal.check("kiel doctor")

    async def move_offsets(self):
        assert await self._terminal.copied() == {group.name: "no" for group in self.groups}
        await self._terminal.copy_offsets("billing", "nightly")
        await self._move_billing()

        # The rollback, and the step again
        await self.billing.stop()
        await self._terminal.copy_offsets("billing --to-zookeeper", "billing")
        await self.billing.start(kiel.GroupedConsumer, offset_storage="zookeeper")
        await self._move_billing()
        await self._check_who_missed_the_step()

    async def _check_who_missed_the_step(self):
        assert await self._terminal.copied() == {
            "billing": "yes",
            "nightly": "yes",
            "forgotten": "no",
            "stranded": "no",
        }

    async def _move_billing(self):
        await self.billing.stop()
        offsets = await self._terminal.copy_offsets("billing", "billing")
        assert await self._terminal.committed() == offsets
        await self.billing.start(kiel.GroupedConsumer, allocator_fn=kiel.steady_allocator)
        await self._check_offsets_advance()

    async def _check_offsets_advance(self):
        before = await self._terminal.committed()
        await until(self._terminal.committed, WAIT_SECONDS, lambda now: all(map(int.__gt__, now, before)))

    async def migrate(self):
        cluster = self._cluster
        for phase in cluster.migrate_metadata, cluster.switch_brokers_to_kraft, cluster.finalize_migration:
            await in_thread(phase)
            await self._check_offsets_advance()
        await self.nightly.start(kiel.GroupedConsumer)
        await self.nightly.stop()

    async def rescue(self):
        await self._check_who_missed_the_step()
        await self._terminal.copy_offsets("billing --yes", "forgotten")
        await self.forgotten.start(kiel.GroupedConsumer)
        await self.forgotten.stop()

        await self.stranded.catch_up()
        await self.stranded.stop()
        offsets = await self._terminal.copy_offsets("billing --yes", "stranded")
        for number in sorted(self.stranded.handled):
            partition, offset = self._traffic.stored[number]
            if offset >= offsets[partition]:
                self.uncommitted.append(number)
        await self.stranded.start(kiel.GroupedConsumer)

    async def change_to_managed_consumer(self, zookeeper):
        assert await self._terminal.kinds() == {"billing": "zookeeper", "stranded": "zookeeper"}
        await self.billing.stop()
        assert {row["TOPIC"] for row in rows(await self._terminal.check("kiel groups lag billing"))} == {"orders"}
        await self.billing.start(kiel.ManagedConsumer, allocator_fn=kiel.steady_allocator)
        await self.stranded.stop()
        assert "zookeeper" not in (await self._terminal.kinds()).values()
        zookeeper.kill()
        self._terminal.remove_option("zookeeper")
        assert await self._terminal.kinds() == {"billing": "classic"}
        await self._check_offsets_advance()

    async def upgrade_to_kafka_4(self):
        await in_thread(self._cluster.upgrade, maven.KAFKA)
        assert re.search(r"Kafka 4\.", await self._terminal.check("kiel doctor"))
        await self._check_offsets_advance()

    async def change_to_consumer_protocol(self):
        feature = re.compile(r"group\.version\W+1")
        await until(lambda: self._terminal.check("kiel cluster describe"), accept=feature.search)
        await self.billing.stop()
        await self.billing.start(kiel.ManagedConsumer)
        await self.billing.deploy(kiel.ManagedConsumer, group_protocol="consumer")
        assert await self._terminal.kinds() == {"billing": "consumer"}

    async def drain(self):
        for group in self.nightly, self.forgotten, self.stranded:
            await group.start(self._terminal.managed_consumer)
        await self._traffic.stop()
        for group in self.groups:
            await group.catch_up()


async def follow_page(cluster, zookeeper, terminal):
    """Return the finished Migration."""
    async with contextlib.AsyncExitStack() as cleanup:
        traffic = Traffic(await cleanup.enter_async_context(kiel.Producer(cluster.bootstrap)))
        cleanup.push_async_callback(traffic.stop)
        migration = Migration(cluster, terminal, traffic)
        for group in migration.groups:
            cleanup.push_async_callback(group.stop)

        await migration.start_with_offsets_in_zookeeper()
        await migration.check_brokers()
        await migration.move_offsets()
        await migration.migrate()
        await migration.rescue()
        await migration.change_to_managed_consumer(zookeeper)
        await migration.upgrade_to_kafka_4()
        await migration.change_to_consumer_protocol()
        await migration.drain()
    return migration


def test_page_loses_no_record_and_only_the_rescue_repeats_any(tmp_path, logbook, broker_outage, record_property):
    needs.kafka()
    with ZooKeeperServer() as zookeeper, MigratingCluster(zookeeper.address) as cluster:
        cluster.create_topic("orders", PARTITIONS, replication=2)
        migration = asyncio.run(follow_page(cluster, zookeeper, Terminal(tmp_path, cluster)))

    for group in migration.billing, migration.nightly, migration.forgotten:
        assert (group.lost(), group.repeated()) == ([], []), group.name
    assert migration.uncommitted
    assert (migration.stranded.lost(), migration.stranded.repeated()) == ([], migration.uncommitted)
    warned = {re.match(r"group (\w+)", line)[1] for line in logbook.expect("Move them to Kafka before the migration")}
    assert warned == {group.name for group in migration.groups}
    assert all("/consumers/stranded/offsets" in line for line in logbook.expect("was not committed"))
    counts = len(migration.billing.handled), len(migration.uncommitted)
    record_property("figures", "Migration to KRaft: %d records, each handled once; a rescue repeated %d" % counts)
