"""GroupedConsumers of kiel 0.20 on Python 2.7 are replaced one at a time by current ones, and back."""

import pytest

import kiel
from tests.kafka.guide_deploy import GUIDE_SETTINGS, PARTITIONS, Deploy, roll
from tests.support import admin, cache, earlier_version
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def pythons(tmp_path_factory):
    """The members, in the order of their start. Both releases share the group during the upgrade and the rollback."""
    release = earlier_version.export(str(tmp_path_factory.mktemp("release")), earlier_version.RELEASE_0_20)
    old = earlier_version.on_python_2(release)
    new = earlier_version.on_python_3(cache.ROOT)
    return [old, old, new, new, old, old]


@on_loop(timeout=380)
def test_upgrade_and_rollback_handle_each_record_once(kafka, zookeeper, pythons, record_property):
    topics = ["python-upgrade-busy", "python-upgrade-idle"]
    for topic in topics:
        kafka.create_topic(topic, partitions=PARTITIONS)
    deploy = Deploy(kafka.bootstrap[0], zookeeper.address, topics, dict(GUIDE_SETTINGS, topics=topics))
    figures = yield roll(deploy, kiel.Producer(kafka.bootstrap), topics[0], pythons)
    record_property("figures", f"Upgrade from Python 2.7: {figures}")


@on_loop(timeout=380)
def test_upgrade_and_rollback_with_offsets_in_zookeeper_on_kafka_0_9(zookeeper, pythons, record_property):
    topic = "python-upgrade-old-broker"
    with OldKafka("0.9.0.1", zookeeper.address, {"num.partitions": PARTITIONS}) as broker:
        yield until(lambda: admin.topics_of(broker.port, topic).get(topic))
        settings = dict(GUIDE_SETTINGS, topics=[topic], offset_storage="zookeeper")
        deploy = Deploy(broker.bootstrap[0], zookeeper.address, [topic], settings)
        figures = yield roll(deploy, kiel.Producer(broker.bootstrap), topic, pythons)
    record_property("figures", f"Upgrade from Python 2.7 on Kafka 0.9: {figures}")
