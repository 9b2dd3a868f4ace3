"""A consumer group migrates from GroupedConsumer to ManagedConsumer, or back, and resumes at its committed offsets.

The commands come from docs/migration.rst. GROUPS_TOOL is the class that kafka-consumer-groups.sh runs.
"""

import sys

import pytest
from tornado import gen, ioloop

from tests.kafka.test_grouped import produce
from tests.support import admin, needs, process
from tests.support.clients import grouped_member_of, member_of
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop
from tests.support.managing import App
from tests.support.waiting import until

pytestmark = pytest.mark.slow

GROUPS_TOOL = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"
EXPORT = "--reset-offsets --all-topics --to-current --dry-run --export"
IMPORT = "--reset-offsets --execute --from-file "

# Prints a group's offsets from ZooKeeper in the format that EXPORT uses for offsets in Kafka.
FROM_ZOOKEEPER = """
import sys
from kazoo.client import KazooClient

zookeeper, root = KazooClient(sys.argv[1]), "/consumers/%s/offsets" % sys.argv[2]
zookeeper.start()
for topic in zookeeper.get_children(root):
    for number in zookeeper.get_children("%s/%s" % (root, topic)):
        offset, _ = zookeeper.get("%s/%s/%s" % (root, topic, number))
        print("%s,%s,%s" % (topic, number, offset.decode()))
zookeeper.stop()
"""


def run_groups_tool(servers, group, command):
    """Run kafka-consumer-groups.sh and return a Future of its output."""
    arguments = ["--group", group] + command.split()
    return ioloop.IOLoop.current().run_in_executor(None, servers.tool, GROUPS_TOOL, arguments)


@gen.coroutine
def copy_offsets(servers, group, new, path):
    """Copy the committed offsets of `group` to the group `new`."""
    path.write((yield run_groups_tool(servers, group, EXPORT)))
    yield run_groups_tool(servers, new, IMPORT + str(path))


@gen.coroutine
def consume_with_two_members(servers, topic, join, values):
    """Produce half of `values` before two members join and half afterwards. Return the values they handled."""
    yield produce(servers, topic, values[::2])
    apps = []
    for _ in range(2):
        apps.append(App((yield join()), topic))
    yield until(lambda: [len(app.share) for app in apps] == [2, 2])
    yield produce(servers, topic, values[1::2])
    yield until(lambda: sum(len(app.handled) for app in apps) >= len(values))
    yield [app.stop() for app in apps]
    return sorted(value for app in apps for value in app.values)


@on_loop(timeout=110)
def test_group_migrates_to_managed_consumer_and_back_without_redelivery(kafka, zookeeper, tmpdir):
    topic = "moves"
    group = "g-moves"
    new = "g-moved"
    kafka.create_topic(topic, partitions=4)

    def grouped():
        return grouped_member_of(kafka, zookeeper, group, [topic])

    def managed():
        return member_of(kafka, group, [topic])

    def grouped_in_new_group():
        return grouped_member_of(kafka, zookeeper, new, [topic])

    # The last partition is still empty when the offsets are copied, so it has no committed offset.
    values = [value for value in range(80) if value % 4 != 3]
    assert (yield consume_with_two_members(kafka, topic, grouped, values[:30])) == values[:30]
    assert (yield consume_with_two_members(kafka, topic, managed, values[30:])) == values[30:]
    yield copy_offsets(kafka, group, new, tmpdir.join("offsets.csv"))
    assert (yield consume_with_two_members(kafka, topic, grouped_in_new_group, list(range(80, 120)))) == list(
        range(80, 120)
    )


@on_loop(timeout=110)
def test_rolling_move_to_managed_consumer_and_rollback(kafka, zookeeper, logbook):
    """A GroupedConsumer repeats only the records that it handles before its first rejected commit."""
    topic = group = "rolling"
    kafka.create_topic(topic, partitions=4)

    @gen.coroutine
    def handle(values):
        yield produce(kafka, topic, values)
        ends = dict.fromkeys(range(4), (values[-1] + 1) // 4)
        yield until(lambda: admin.committed(kafka.port(1), group, topic, range(4)) == ends, interval=0.1)

    @gen.coroutine
    def supersede(app, values):
        yield until(lambda: None not in [app.consumer.position(topic, number) for number in range(4)])
        yield handle(values)
        yield until(lambda: app.consumer.health()["state"] == "superseded")

    old = App((yield grouped_member_of(kafka, zookeeper, group, [topic])), topic)
    yield handle(range(20))
    new = App((yield member_of(kafka, group, [topic])), topic)
    yield new.consumer.wait_until_ready()
    yield supersede(old, range(20, 24))
    yield handle(range(24, 40))
    yield old.stop()

    restored = App((yield grouped_member_of(kafka, zookeeper, group, [topic])), topic)
    yield restored.consumer.wait_until_ready()
    yield supersede(restored, range(40, 44))
    yield handle(range(44, 60))
    yield new.stop()
    yield handle(range(60, 80))
    yield restored.stop()

    assert sorted(value for value in old.values if value not in range(20, 24)) == list(range(20))
    assert sorted(new.values) == list(range(20, 60))
    assert sorted(value for value in restored.values if value not in range(40, 44)) == list(range(60, 80))
    assert len(logbook.expect("the group has members in Kafka")) == 2


@pytest.mark.release
@on_loop(timeout=110)
def test_managed_consumer_resumes_from_offsets_imported_from_zookeeper(zookeeper, tmpdir, logbook):
    needs.kafka("3.9.2")
    hosts = zookeeper.address + "/kafka-that-moves"
    with KafkaServers("3.9.2", zookeeper=hosts) as kafka:
        topic = "leaves"
        group = "g-leaves"
        path = tmpdir.join("offsets.csv")
        kafka.create_topic(topic, partitions=4)

        def grouped_with_zk_offsets():
            return grouped_member_of(kafka, zookeeper, group, [topic], offset_storage="zookeeper")

        def managed():
            return member_of(kafka, group, [topic])

        # The second pair of members resumes from the offsets in ZooKeeper.
        for values in list(range(20)), list(range(20, 40)):
            assert (yield consume_with_two_members(kafka, topic, grouped_with_zk_offsets, values)) == values
        logbook.expect("Move them to Kafka before the migration")
        path.write(process.run([sys.executable, "-c", FROM_ZOOKEEPER, hosts, group]))
        yield run_groups_tool(kafka, group, IMPORT + str(path))
        assert (yield consume_with_two_members(kafka, topic, managed, list(range(40, 80)))) == list(range(40, 80))
