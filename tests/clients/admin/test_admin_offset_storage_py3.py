"""Admin's `offset_storage`. The tests of the commands use it on real brokers."""

import pytest

import kiel
from tests.support.loop import on_loop


def test_unknown_storage_is_rejected():
    with pytest.raises(kiel.ConfigurationError, match="offset_storage"):
        kiel.Admin("127.0.0.1:9092", offset_storage="zk")


@pytest.mark.real_time
@on_loop(timeout=60)
def test_deleting_offsets_in_zookeeper_is_refused(kiel_cluster, kiel_zookeeper):
    kiel_cluster.create_topic("t")
    admin = kiel.Admin(kiel_cluster.brokers, kiel_zookeeper.hosts, offset_storage="zookeeper")
    yield admin.connect()
    yield admin.set_offsets("g", {"t": {0: 5}})
    for call in (
        admin.delete_groups("g"),
        admin.delete_offsets("g", {"t": [0]}),
        admin.set_offsets("g", {"t": {0: None}}),
    ):
        with pytest.raises(kiel.UsageError, match="cannot delete offsets in ZooKeeper"):
            yield call
    assert (yield admin.committed("g", "t")) == {"t": {0: 5}}
    yield admin.close()


@pytest.mark.real_time
@on_loop(timeout=60)
def test_error_names_the_setting_on_kafka_4(kiel_cluster, kiel_zookeeper):
    kiel_cluster.create_topic("t")
    for api in "offset_fetch", "offset_commit":
        kiel_cluster.set_api_versions(api, 2, 7)
    admin = kiel.Admin(kiel_cluster.brokers, kiel_zookeeper.hosts, offset_storage="zookeeper")
    yield admin.connect()
    for call in admin.lag("g", "t"), admin.reset_offsets("g", {"t": [0]}, 0):
        with pytest.raises(kiel.UnsupportedVersionError, match=r"omit offset_storage \(--offset-storage\)"):
            yield call
    yield admin.close()
