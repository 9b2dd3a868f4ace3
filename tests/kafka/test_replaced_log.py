"""On Kafka 0.9, commit metadata identifies a record. Earlier members, Admin and the commands can still read it."""

import asyncio
import json
import sys

import pytest
from kazoo.client import KazooClient

import kiel
from kiel.coordination.offsets import commit_tags
from tests.support import cache, commands, earlier_version, process
from tests.support.asyncio_loop import async_test
from tests.support.clients import grouped_member_of
from tests.support.consuming import gathered
from tests.support.group_scripts import Bearing
from tests.support.old_kafka import PARTITIONS, OldKafka
from tests.support.old_topics import Topics
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [pytest.mark.kafka, pytest.mark.slow, pytest.mark.timeout(300)]

# It produces `values`, and stops after the last. Under process(), the value `stuck` never finishes.
WORKER = """
import asyncio, json, sys
import kiel
try:
    from kiel.coordination.offsets import commit_tags
    from kiel.coordination.starts import group_start
except ImportError:  # the earlier version
    from kiel.coordination import commit_tags, group_start

async def main(brokers, topic, options, uses_process, values, stuck):
    handled = []

    async def handle(record):
        if record.value == stuck:
            await asyncio.Event().wait()
        handled.append(record.value)

    async with kiel.Admin(brokers, **options) as admin, kiel.Producer(brokers, **options) as producer:
        async def stored():
            return (await admin.committed(topic, [topic], metadata=True)).get(topic, {}).get(0)

        inherited = await stored()
        options.update(partitions={topic: [0]}, auto_offset_reset="latest", rebalance_drain_ms=100)
        async with kiel.ManagedConsumer(brokers, topic, **options) as worker:
            running = [worker.process(handle, concurrency=4, on_failure="skip")] if uses_process else []
            await worker.wait_until_ready()
            for value in values:
                await producer.produce(topic, value, key=str(value), partition=0)
            while values[-1] not in handled:
                if uses_process:
                    await asyncio.sleep(0.01)
                else:
                    handled += await worker.consume(topic)
                    worker.acknowledge(topic)
        await asyncio.gather(*running)
        text = inherited and inherited.metadata
        tags = [group_start.read(text), commit_tags.is_from_worker(text)]
        print(json.dumps({"handled": sorted(handled), "inherited": tags, "metadata": (await stored()).metadata}))

asyncio.run(main(*json.loads(sys.argv[1])))
"""

# It prints the first `count` values that it receives, commits and leaves.
MEMBER = """
import asyncio, json, sys
import kiel

async def main(brokers, topic, zookeeper, count):
    values = []
    options = dict(topics=[topic], auto_offset_reset="earliest", broker_version="0.9", zk_session_timeout_ms=30000)
    async with kiel.GroupedConsumer(brokers, topic, zookeeper, **options) as member:
        while len(values) < count:
            values += await member.consume(topic)
            member.acknowledge(topic)
    print(json.dumps(values))

asyncio.run(main(*json.loads(sys.argv[1])))
"""


@pytest.fixture(scope="module")
def kafka(running_zookeeper):
    with OldKafka("0.9.0.1", running_zookeeper.address, {"delete.topic.enable": "true"}) as server:
        yield server


@pytest.fixture(scope="module")
def earlier(tmp_path_factory):
    return earlier_version.export(str(tmp_path_factory.mktemp("earlier")), earlier_version.RELEASE_0_19)


@pytest.fixture
def topics(kafka):
    zookeeper = KazooClient(kafka.zookeeper, LONG_SESSION_MS / 1000.0)
    zookeeper.start()
    yield Topics(kafka, zookeeper)
    zookeeper.stop()
    zookeeper.close()


async def write(kafka, topic, values, partitions=(0,)):
    async with kiel.Producer(kafka.bootstrap) as producer:
        for partition in partitions:
            await producer.produce_many(topic, values, partition=partition)


async def stored(kafka, topic):
    async with kiel.Admin(kafka.bootstrap) as admin:
        return (await admin.committed(topic, [topic], metadata=True))[topic]


def run(root, program, *arguments):
    return json.loads(process.run([sys.executable, "-c", program, json.dumps(arguments)], cwd=root))


@async_test
async def test_group_reads_all_of_a_recreated_topic(kafka, topics, running_zookeeper, logbook):
    def member(group):
        # With a long wait, the topic is recreated and refilled during one fetch, which reports no error.
        return grouped_member_of(kafka, running_zookeeper, topic + group, [topic], max_wait_time=4000)

    topic = await topics.create("orders")
    old = ["old %d" % each for each in range(10)]
    new = ["new %d" % each for each in range(30)]
    await write(kafka, topic, old)
    stopped = await member("-stopped")
    assert await gathered(stopped, topic, 10, start=None) == old
    await stopped.close(acknowledge=True)
    running = Bearing(await member("-running"), topic)
    await until(lambda: running.values == old, 60)

    await topics.delete(topic)
    await write(kafka, topic, new)
    await until(lambda: running.values == old + new, 60)
    await running.stop()
    restarted = await member("-stopped")
    assert await gathered(restarted, topic, 30, start=None) == new
    await restarted.close()
    logbook.expect("offset 10 belongs to a log that was truncated or recreated")
    assert len(logbook.expect("redelivers up to 10 records")) == 2
    logbook.allow("does not exist")


@pytest.mark.parametrize("uses_process", [False, True])
@async_test
async def test_rollback_and_upgrade_keep_progress_and_tags(kafka, topics, earlier, uses_process):
    topic = await topics.create("worker")
    first = run(cache.ROOT, WORKER, kafka.bootstrap, topic, {}, uses_process, [0, 1, 2], 1)
    rolled_back = run(earlier, WORKER, kafka.bootstrap, topic, {"broker_version": "0.9"}, uses_process, [3, 4], 3)
    upgraded = run(cache.ROOT, WORKER, kafka.bootstrap, topic, {}, uses_process, [5], None)
    runs = first, rolled_back, upgraded
    assert ["kiel-record=" in commit_tags.decoded(each["metadata"]) for each in runs] == [True, False, True]
    expected = [[0, 2], [1, 4], [3, 5]] if uses_process else [[0, 1, 2], [3, 4], [5]]
    assert [each["handled"] for each in runs] == expected
    start, is_from_worker = rolled_back["inherited"]
    assert start is not None and is_from_worker
    assert upgraded["inherited"] == rolled_back["inherited"]


@async_test
async def test_partitions_move_to_an_earlier_member_and_back(kafka, topics, running_zookeeper, earlier):
    topic = await topics.create("shared")
    partitions = range(PARTITIONS)
    await write(kafka, topic, ["before"], partitions)
    app = Bearing(await grouped_member_of(kafka, running_zookeeper, topic, [topic]), topic)
    await until(lambda: len(app.values) == PARTITIONS, 60)
    arguments = earlier, MEMBER, kafka.bootstrap, topic, running_zookeeper.address, 1
    other = asyncio.get_running_loop().run_in_executor(None, run, *arguments)
    await until(lambda: len(app.consumer.allocation[topic]) < PARTITIONS, 60)
    await write(kafka, topic, ["shared"], partitions)
    received = await other
    await until(lambda: len(app.consumer.allocation[topic]) == PARTITIONS, 60)
    await write(kafka, topic, ["after"], partitions)
    await until(lambda: app.values.count("after") == PARTITIONS, 60)
    await app.stop()
    assert set(received) == {"shared"}
    assert sorted(app.values + received) == sorted(["before", "shared", "after"] * PARTITIONS)


@async_test
async def test_commands_read_and_reset_a_tagged_offset(kafka, topics, running_zookeeper, tmp_path):
    def groups(*arguments):
        line = [sys.executable, "-m", "kiel", "groups", *arguments, "--brokers", kafka.bootstrap[0]]
        status, output, errors = commands.run(tmp_path, line + ["--zookeeper", running_zookeeper.address])
        assert status == 0, errors
        return output

    topic = await topics.create("reset")
    await write(kafka, topic, [0, 1, 2])
    member = await grouped_member_of(kafka, running_zookeeper, topic, [topic])
    await gathered(member, topic, 3, start=None)
    await member.close(acknowledge=True)
    assert "kiel-record=3,2," in (await stored(kafka, topic))[0].metadata

    await topics.delete(topic)
    await write(kafka, topic, [10, 11, 12, 13, 14])
    lag = json.loads(groups("lag", topic, "--topic", topic, "--json"))
    assert [lag[topic][topic]["0"][name] for name in ("committed", "end", "lag")] == [3, 5, 2]
    # An operator's choice stands, even if it is the old offset.
    groups("reset", topic, "--offsets", topic + ":0=3", "--yes")
    member = await grouped_member_of(kafka, running_zookeeper, topic, [topic])
    assert await gathered(member, topic, 2, start=None) == [13, 14]
    await member.close()
