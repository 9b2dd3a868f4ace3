"""The Tornado guide's loops read one busy and three idle topics through an upgrade, a deploy and a rollback."""

import sys

import pytest
from tornado import gen, ioloop

import kiel
from tests.kafka.guide_deploy import GUIDE_SETTINGS, PARTITIONS, Deploy, roll
from tests.support import admin, cache, earlier_version, process
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until

CURRENT = earlier_version.on_python_3(cache.ROOT)


@pytest.mark.release
@pytest.mark.timeout(400)
@pytest.mark.parametrize("kind", ["defaults", "guide"])
@pytest.mark.parametrize(
    "commit",
    [
        earlier_version.RELEASE_0_11,
        earlier_version.RELEASE_0_13,
        earlier_version.RELEASE_0_20,
        earlier_version.PREVIOUS_RELEASE,
    ],
    ids=["0.11", "0.13", "0.20", "previous"],
)
@on_loop(timeout=380)
def test_upgrade_deploy_and_rollback_handle_each_record_once(kafka, zookeeper, tmpdir, record_property, commit, kind):
    earlier = earlier_version.on_python_3(earlier_version.export(str(tmpdir), commit))
    topics = ["deploy-%s-%s-%d" % (commit, kind, number) for number in range(4)]
    for topic in topics + ["deploy-%s-%s-unread" % (commit, kind)]:
        kafka.create_topic(topic, partitions=PARTITIONS)
    settings = {}
    if kind == "guide":
        settings = dict(GUIDE_SETTINGS, topics=topics)
        if commit == earlier_version.RELEASE_0_11:
            del settings["fetch_interval_ms"]  # added in 0.12
    deploy = Deploy(kafka.bootstrap[0], zookeeper.address, topics, settings)
    pythons = [earlier] * 2 + [CURRENT] * 4 + [earlier] * 2
    figures = yield roll(deploy, kiel.Producer(kafka.bootstrap), topics[0], pythons)
    record_property("figures", "Deploy from %s (%s): %s" % (commit, kind, figures))


@pytest.mark.release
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
        figures, _ = yield [roll(deploy, producer, "orders", [CURRENT] * 22), monitor()]
    record_property("figures", "Ten deploys on Kafka 0.9: " + figures)
