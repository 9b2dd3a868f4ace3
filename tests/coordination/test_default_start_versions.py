"""A group with default settings moves between kiel 0.19, which starts at "latest", and this version."""

import asyncio
import contextlib
import json
import subprocess
import sys

import pytest

import kiel
from tests.support import cache, earlier_version
from tests.support.waiting import block_until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

# Each input line names a topic to read from then on, and the end of the input stops the member.
MEMBER = """
import asyncio, json, sys
import kiel

async def main(brokers, zookeeper, options, way, path):
    def note(event):
        with open(path, "a") as events:
            print(event, file=events)

    async def read(topic):
        while not stopping.is_set():
            records = await consumer.consume_records(topic)
            for record in records:
                note(record.value)
            consumer.acknowledge(topic)
            if way == "commit all":
                await consumer.commit_offsets()
            elif way == "commit batch" and records:
                await consumer.commit_offsets({topic: {each.partition: each.offset + 1 for each in records}})

    stopping = asyncio.Event()
    options.update(autocommit=not way.startswith("commit"), max_wait_time=100)
    if zookeeper:
        consumer = kiel.GroupedConsumer(brokers, "billing", zookeeper, **options)
    else:
        consumer = kiel.ManagedConsumer(brokers, "billing", heartbeat_interval_ms=200, **options)
    loops = []
    async with consumer:
        processing = [consumer.process(lambda record: note(record.value))] if way == "process" else []
        while True:
            line = await asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline)
            if not line:
                break
            if not processing:
                loops.append(asyncio.ensure_future(read(line.strip())))
                await asyncio.sleep(0)
            await consumer.wait_until_ready()
            note("ready " + line.strip())
        stopping.set()
        await asyncio.gather(*loops)
    await asyncio.gather(*processing)

asyncio.run(main(*json.loads(sys.argv[1])))
"""

TOPICS = ["orders", "refunds"]

PROGRAMS = pytest.mark.parametrize(
    "kind, way",
    [
        ("with topics", "auto commit"),
        ("without topics", "auto commit"),
        ("without topics", "commit all"),
        ("without topics", "commit batch"),
        ("managed", "commit batch"),
        ("managed", "process"),
    ],
)


@pytest.fixture(scope="module")
def release_0_19(tmp_path_factory):
    return earlier_version.export(str(tmp_path_factory.mktemp("release")), earlier_version.RELEASE_0_19)


class Group:
    """Each topic has three partitions. The test's records are unique strings."""

    def __init__(self, cluster, zookeeper, directory, kind, way):
        self._cluster = cluster
        self._path = directory / "events"
        self._path.touch()
        options = {} if kind == "without topics" else {"topics": TOPICS}
        if kind != "managed":
            options["zk_session_timeout_ms"] = LONG_SESSION_MS
        hosts = None if kind == "managed" else zookeeper.hosts
        self._arguments = json.dumps([cluster.brokers, hosts, options, way, str(self._path)])
        self.expected = []
        for topic in TOPICS:
            cluster.create_topic(topic, 3)

    def _events(self):
        return self._path.read_text().splitlines()

    def handled(self):
        return sorted(event for event in self._events() if not event.startswith("ready"))

    def produce(self, label, topics, partitions):
        values = []
        for topic in topics:
            for partition in partitions:
                values.append("%s %s[%d]" % (label, topic, partition))
                self._cluster.produce(topic, values[-1], partition=partition)
        return values

    def expect(self, label, topics, partitions):
        self.expected += self.produce(label, topics, partitions)

    def catch_up(self):
        block_until(lambda: set(self.handled()).issuperset(self.expected), 60, describe=self.handled)

    def read(self, member, topic):
        """Have the member read one more topic, and wait until it is ready."""
        count = self._events().count("ready " + topic)
        print(topic, file=member.stdin, flush=True)
        block_until(lambda: self._events().count("ready " + topic) > count, 60)

    @contextlib.contextmanager
    def member(self, root, *topics):
        command = [sys.executable, "-c", MEMBER, self._arguments]
        with subprocess.Popen(command, cwd=root, stdin=subprocess.PIPE, text=True) as member:
            try:
                for topic in topics:
                    self.read(member, topic)
                yield member
                stop(member)
            finally:
                member.kill()


def stop(member):
    member.stdin.close()
    assert member.wait(60) == 0


@PROGRAMS
def test_rolling_upgrade_replays_nothing(kiel_cluster, kiel_zookeeper, tmp_path, release_0_19, kind, way):
    """Partition 1 has had no record since the group began, and partition 2 none at all."""
    group = Group(kiel_cluster, kiel_zookeeper, tmp_path, kind, way)
    group.produce("history", TOPICS, [0, 1])
    with group.member(release_0_19, "orders") as old:
        group.expect("before", ["orders"], [0])
        group.catch_up()
        group.read(old, "refunds")
        group.expect("before", ["refunds"], [0])
        group.catch_up()
        with group.member(cache.ROOT, *TOPICS):
            group.expect("during", TOPICS, [0])
            group.catch_up()
            stop(old)
            group.expect("after", TOPICS, [0])
            group.catch_up()
    # The commits of this version must keep the quiet partitions' start too.
    group.expect("restart", TOPICS, [0, 1, 2])
    with group.member(cache.ROOT, *TOPICS):
        group.catch_up()
    assert group.handled() == sorted(group.expected)


@PROGRAMS
def test_rollback_skips_nothing(kiel_cluster, kiel_zookeeper, tmp_path, release_0_19, kind, way):
    """The partitions 1 and 2 get their first records while no member runs, and so does an added one."""

    async def add_partitions():
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            await admin.create_partitions(dict.fromkeys(TOPICS, 4))

    group = Group(kiel_cluster, kiel_zookeeper, tmp_path, kind, way)
    group.expect("history", TOPICS, [0])
    with group.member(cache.ROOT, "orders") as new:
        group.read(new, "refunds")
        group.catch_up()
    asyncio.run(add_partitions())
    group.expect("stopped", TOPICS, [0, 1, 2, 3])
    with group.member(release_0_19, *TOPICS):
        group.catch_up()
    assert group.handled() == sorted(group.expected)
