"""On real brokers, an operator pauses and rewinds a ZooKeeper group, also beside a member of the previous release."""

import contextlib
import json
import subprocess
import uuid

import pytest

from tests.support import cache, commands, earlier_version
from tests.support.old_kafka import OldKafka
from tests.support.waiting import block_until

pytestmark = [pytest.mark.kafka, pytest.mark.release, pytest.mark.timeout(600)]

# Appends each value to a file, until its standard input is closed.
MEMBER = """
import asyncio, sys
import kiel

async def main(broker, zookeeper, name, path):
    member = kiel.GroupedConsumer([broker], name, zookeeper, topics=[name], max_wait_time=100, offset_refresh_ms=1000)
    await member.connect()
    await member.wait_until_ready()
    print(member.name, flush=True)
    stopping = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
    with open(path, "a", buffering=1) as handled:
        while not stopping.done():
            for value in await member.consume(name):
                handled.write("%d\\n" % value)
    await member.close(acknowledge=True)

asyncio.run(main(*sys.argv[1:]))
"""


class Group:
    """A topic and a group of the same name."""

    def __init__(self, kafka, zookeeper, directory):
        self.kafka = kafka
        self.zookeeper = zookeeper
        self.name = "paused-" + uuid.uuid4().hex
        self._directory = directory
        self._path = directory / "handled"
        self._path.touch()

    def produce(self, *values):
        commands.produce_raw_records(self.kafka, self.name, [{"message": b"%d" % each} for each in values])

    def handled(self):
        return [int(each) for each in self._path.read_text().split()]

    @contextlib.contextmanager
    def member(self, root=cache.ROOT):
        """Yield the name of a member process that is ready."""
        arguments = self.kafka.bootstrap[0], self.zookeeper.address, self.name, str(self._path)
        line = [*earlier_version.on_python_3(root), "-c", MEMBER, *arguments]
        with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=root) as member:
            yield member.stdout.readline().strip()
        assert member.returncode == 0

    def run(self, action, *options):
        line = commands.command_line(self.kafka, "groups", "--zookeeper", self.zookeeper.address, *options)
        line[4:4] = [action, self.name]
        return commands.run(self._directory, line)

    def rewind(self, offset):
        return self.run("reset", "--topic", self.name, "-p", 0, "--to", offset, "--yes")


@pytest.fixture(params=["current", "0.9.0.1"])
def group(request, zookeeper, tmp_path):
    if request.param == "current":
        group = Group(request.getfixturevalue("kafka"), zookeeper, tmp_path)
        group.kafka.create_topic(group.name, 2)
        yield group
    else:
        with OldKafka(request.param, zookeeper.address) as kafka:
            yield Group(kafka, zookeeper, tmp_path)


def test_pause_survives_a_restart_and_a_rollback(group, tmp_path):
    previous = earlier_version.export(str(tmp_path), earlier_version.RELEASE_0_20)
    group.produce(0, 1, 2)
    with group.member():
        with group.member():
            block_until(lambda: group.handled() == [0, 1, 2])
            assert group.run("pause")[0] == 0
        group.produce(3)
        with group.member():
            assert group.rewind(1)[0] == 0
            lag = json.loads(group.run("lag", "--topic", group.name, "--json")[1])[group.name][group.name]["0"]
            assert (lag["lag"], lag["is_paused"], group.handled()) == (3, True, [0, 1, 2])
            assert group.run("resume")[0] == 0
            block_until(lambda: group.handled() == [0, 1, 2, 1, 2, 3])

        # A 0.20 member ignores the pause, and accepts the confirmation in the other member's znode.
        with group.member(previous) as old_member:
            for status, _, err in group.run("pause", "--api-timeout-ms", 5000), group.rewind(0):
                assert status == 1 and "may still be consuming: %s." % old_member in err
        assert group.run("pause")[0] == group.rewind(3)[0] == 0

    # After a rollback, it resumes at the offset that the paused member has recommitted.
    with group.member(previous):
        block_until(lambda: group.handled() == [0, 1, 2, 1, 2, 3, 3])
