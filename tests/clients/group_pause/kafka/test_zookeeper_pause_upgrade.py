"""Members and commands of kiel 0.21 take part in the pause of a ZooKeeper group, on real servers."""

import asyncio
import subprocess
import uuid

import pytest

import kiel
from tests.support import earlier_version
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [pytest.mark.kafka, pytest.mark.release, pytest.mark.timeout(600)]

# Prints each value until its standard input is closed.
OLD_MEMBER = """
import asyncio, sys
import kiel

async def main(broker, hosts, name, session_ms):
    member = kiel.GroupedConsumer([broker], name, hosts, topics=[name], zk_session_timeout_ms=int(session_ms))
    await member.connect()
    kiel.consume_until_closed(member, name, lambda value: print(value, flush=True))
    await asyncio.to_thread(sys.stdin.read)
    await member.close()

asyncio.run(main(*sys.argv[1:]))
"""


async def run_mixed_group(broker, hosts, root):
    name = "mixed-" + uuid.uuid4().hex
    python = earlier_version.on_python_3(root)

    async def old_command(*words):
        line = [*python, "-m", "kiel", "groups", *words, "-b", broker, "--zookeeper", hosts]
        command = await asyncio.create_subprocess_exec(*line, cwd=root, stderr=subprocess.PIPE)
        _, err = await command.communicate()
        return command.returncode, err.decode()

    async def produce(value):
        for partition in 0, 1:
            await producer.produce(name, value, partition=partition)

    async with kiel.Admin(broker, hosts) as admin, kiel.Producer(broker) as producer:
        await admin.create_topics(name, partitions=2, replication=1)
        line = [*python, "-c", OLD_MEMBER, broker, hosts, name, str(LONG_SESSION_MS)]
        old = await asyncio.create_subprocess_exec(*line, cwd=root, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        options = dict(topics=[name], zk_session_timeout_ms=LONG_SESSION_MS, rebalance_drain_ms=100)
        try:
            async with kiel.GroupedConsumer(broker, name, hosts, **options) as new:
                await until(lambda: len(new.allocator.members) == 2 and len(new.allocation.get(name, ())) == 1)
                await produce(1)
                assert await old.stdout.readline() == b"1\n"
                assert await until(lambda: new.consume(name)) == [1]
                status, err = await old_command("pause", name, "--api-timeout-ms", "10000")
                assert status == 1 and new.name in err
                new.acknowledge(name)
                await admin.pause_group(name)
                assert await admin.committed(name) == {name: {0: 1, 1: 1}}
                assert (await old_command("pause", name))[0] == 0
                await produce(2)
                assert (await old_command("resume", name))[0] == 0
                assert await until(lambda: new.consume(name)) == [2]
                new.acknowledge(name)
                assert await old.stdout.readline() == b"2\n"
        finally:
            old.stdin.close()
            await old.wait()


def test_old_and_new_members_pause_and_an_old_command_waits_for_a_batch(kafka, zookeeper, tmp_path, logbook):
    root = earlier_version.export(str(tmp_path), earlier_version.RELEASE_0_21)
    asyncio.run(run_mixed_group(kafka.bootstrap[0], zookeeper.address, root))
    logbook.expect("is paused; this member")
    logbook.allow("the pause has waited")
