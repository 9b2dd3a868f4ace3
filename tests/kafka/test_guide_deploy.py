"""The Tornado guide's loops read one busy and three idle topics through an upgrade, a deploy and a rollback."""

import json
import os
import sys
import time

import pytest
import six
from tornado import gen, ioloop

import kiel
from tests.support import admin, cache, earlier_version, process
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until

RECORDS_PER_SECOND = 2000
MAX_BURST = 400
PARTITIONS = 6
GUIDE_SETTINGS = {
    "auto_offset_reset": "earliest",
    "fetch_interval_ms": 20,
    "connect_in_background": True,
}

MEMBER = """
import json, logging, sys, time
from tornado import gen, ioloop
import kiel

broker, zookeeper, topics, settings = json.loads(sys.argv[1])
handled = open("handled", "a", 1)
logging.basicConfig()

@gen.coroutine
def handle(number):
    handled.write("%f %d\\n" % (time.time(), number))

@gen.coroutine
def hand_written_loop(consumer, topic, handle):
    while not consumer.closing:
        for value in (yield consumer.consume(topic)):
            yield handle(value)
        consumer.acknowledge(topic)

consume_until_closed = getattr(kiel, "consume_until_closed", hand_written_loop)

@gen.coroutine
def main():
    member = kiel.GroupedConsumer([broker], topics[0], [zookeeper], **settings)
    yield member.connect()
    loops = [consume_until_closed(member, topic, handle) for topic in topics]
    yield member.wait_until_ready()
    open("ready", "w").close()
    yield kiel.run_until_stopped(member, *loops)

ioloop.IOLoop.current().run_sync(main)
"""


class Deploy:
    def __init__(self, *arguments):
        self._arguments = json.dumps(arguments)
        self.members = []
        self.sent_at = []
        self.is_producing = True

    @gen.coroutine
    def start_member(self, root):
        member = process.Server("kiel-member-")
        self.members.append(member)
        member.start(["env", "PYTHONPATH=" + root, sys.executable, "-c", MEMBER, self._arguments])
        yield until(lambda: os.path.exists(os.path.join(member.directory, "ready")), 60, describe=member.log)

    @gen.coroutine
    def stop_oldest(self):
        member = next(each for each in self.members if each.running)
        assert (yield ioloop.IOLoop.current().run_in_executor(None, member.stop)) == 0, member.log()

    @gen.coroutine
    def produce(self, producer, topic):
        began = time.time()
        while self.is_producing:
            sending = [gen.sleep(0.05)]
            due = int((time.time() - began) * RECORDS_PER_SECOND)
            # On an overloaded machine, unlimited bursts would take longer each time.
            for number in range(len(self.sent_at), min(due, len(self.sent_at) + MAX_BURST)):
                self.sent_at.append(time.time())
                sending.append(producer.produce(topic, number, partition=number % PARTITIONS))
            yield sending

    def handled(self):
        """Return [(time, record number)] in the order of handling."""
        rows = []
        for member in self.members:
            with open(os.path.join(member.directory, "handled")) as lines:
                rows += [line.split() for line in lines if line.endswith("\n")]
        return sorted((float(at), int(number)) for at, number in rows)

    def until_handled(self, count):
        def missing():
            return sorted(set(range(count)).difference(number for _, number in self.handled()))

        def describe():
            logs = "\n".join(member.log() for member in self.members)
            return "%d sent, %d missing, from %s\n%s" % (len(self.sent_at), len(missing()), missing()[:10], logs)

        return until(lambda: not missing(), 60, interval=1, describe=describe)


@gen.coroutine
def roll(deploy, producer, topic, roots):
    """Run two members, and replace the oldest with one from each further source tree. Return the figures."""
    try:
        yield producer.connect()
        for root in roots[:2]:
            yield deploy.start_member(root)
        producing = deploy.produce(producer, topic)
        for root in roots[2:]:
            yield deploy.start_member(root)
            yield deploy.stop_oldest()
            yield deploy.until_handled(len(deploy.sent_at) + RECORDS_PER_SECOND)
        deploy.is_producing = False
        yield producing
        yield deploy.until_handled(len(deploy.sent_at))
        handled = deploy.handled()
    finally:
        deploy.is_producing = False
        for member in deploy.members:
            member.close()
        yield producer.close()
    for partition in range(PARTITIONS):
        numbers = [number for _, number in handled if number % PARTITIONS == partition]
        assert numbers == list(range(partition, len(deploy.sent_at), PARTITIONS))
    delays = sorted(at - deploy.sent_at[number] for at, number in handled)
    figures = len(handled), delays[len(delays) // 2], delays[-1]
    raise gen.Return("%d records, median delay %.2f s, longest stall %.1f s" % figures)


@pytest.mark.release
@pytest.mark.timeout(400)
@pytest.mark.parametrize("kind", ["defaults", "guide"])
@pytest.mark.parametrize(
    "commit",
    [earlier_version.RELEASE_0_11, earlier_version.RELEASE_0_13, earlier_version.PREVIOUS_RELEASE],
    ids=["0.11", "0.13", "previous"],
)
@on_loop(timeout=380)
def test_upgrade_deploy_and_rollback_handle_each_record_once(kafka, zookeeper, tmpdir, record_property, commit, kind):
    earlier = earlier_version.export(str(tmpdir), commit)
    topics = ["deploy-%s-%s-%d" % (commit, kind, number) for number in range(4)]
    for topic in topics + ["deploy-%s-%s-unread" % (commit, kind)]:
        kafka.create_topic(topic, partitions=PARTITIONS)
    settings = {}
    if kind == "guide":
        settings = dict(GUIDE_SETTINGS, topics=topics)
        if commit == earlier_version.RELEASE_0_11:
            del settings["fetch_interval_ms"]  # added in 0.12
    deploy = Deploy(kafka.bootstrap[0], zookeeper.address, topics, settings)
    roots = [earlier] * 2 + [cache.ROOT] * 4 + [earlier] * 2
    figures = yield roll(deploy, kiel.Producer(kafka.bootstrap), topics[0], roots)
    record_property("figures", "Deploy from %s (%s): %s" % (commit, kind, figures))


@pytest.mark.release
@pytest.mark.skipif(six.PY2, reason="kiel groups needs Python 3")
@pytest.mark.timeout(600)
@on_loop(timeout=580)
def test_ten_deploys_on_kafka_0_9_beside_a_lag_monitor(zookeeper, record_property):
    @gen.coroutine
    def monitor():
        command = [sys.executable, "-m", "kiel", "groups", "lag", "orders", "--topic", "orders"]
        command += ["-b", old.bootstrap[0], "--zookeeper", zookeeper.address]
        yield until(lambda: len(deploy.members) > 3, 120, interval=1)
        while deploy.is_producing:
            yield [ioloop.IOLoop.current().run_in_executor(None, process.run, command), gen.sleep(2)]

    with OldKafka("0.9.0.1", zookeeper.address, {"num.partitions": PARTITIONS}) as old:
        topics = ["orders", "first"]
        yield until(lambda: admin.topics_of(old.port, "orders").get("orders"))
        settings = dict(GUIDE_SETTINGS, topics=topics)
        deploy = Deploy(old.bootstrap[0], zookeeper.address, topics, settings)
        producer = kiel.Producer(old.bootstrap)
        figures, _ = yield [roll(deploy, producer, "orders", [cache.ROOT] * 22), monitor()]
    record_property("figures", "Ten deploys on Kafka 0.9: " + figures)
