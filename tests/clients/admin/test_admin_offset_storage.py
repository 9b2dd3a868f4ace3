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
@pytest.mark.parametrize("major, kind", [(3, kiel.BrokerError), (4, kiel.UnsupportedVersionError)])
@on_loop(timeout=60)
def test_error_names_the_znodes_on_kraft(kiel_cluster, kiel_zookeeper, major, kind):
    kiel_cluster.create_topic("t", 2)
    for api in "offset_fetch", "offset_commit":
        if major == 3:
            kiel_cluster.push_errors(api, ["UNSUPPORTED_VERSION"] * 10)
        else:
            kiel_cluster.set_api_versions(api, 2, 7)
    admin = kiel.Admin(kiel_cluster.brokers, kiel_zookeeper.hosts, offset_storage="zookeeper")
    yield admin.connect()
    for call in (
        admin.committed("g", "t"),
        admin.lag("g", "t"),
        admin.reset_offsets("g", {"t": [0]}, 0),
        admin.set_offsets("g", {"t": {0: 0}}),
    ):
        with pytest.raises(kind, match="/consumers/g/offsets/.*Only then omit offset_storage") as raised:
            yield call
        assert str(raised.value).count("/consumers/") == 1
    yield admin.close()
