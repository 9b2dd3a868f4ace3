import contextlib
import re
import socket
import struct
import threading
import time

import pytest

from kiel.exc import ConfigurationError, UsageError
from kiel.protocol import errors, records
from kiel.protocol.metadata import MetadataRequest, MetadataRequestTopic
from kiel.protocol.primitives import Array, String
from kiel.protocol.produce import ProduceRequest
from kiel.testing import apis, names
from tests.support.embedded import embedded_cluster
from tests.testing.wire import Hangup, Wire, batch_of, values_of

pytestmark = pytest.mark.embedded

NOT_LEADER = 6
DOWN = (socket.error, Hangup)


@pytest.fixture
def cluster():
    with embedded_cluster() as cluster:
        yield cluster


@pytest.fixture
def three():
    with embedded_cluster(brokers=3) as cluster:
        yield cluster


def test_addresses(three):
    assert len(set(three.brokers)) == 3
    assert three.bootstrap == ",".join(three.brokers)
    with Wire(three.brokers[0]) as wire:
        brokers = wire.metadata().brokers
    assert ["%s:%d" % (broker.host, broker.port) for broker in brokers] == three.brokers
    assert [broker.node_id for broker in brokers] == [1, 2, 3]


def test_what_is_produced_can_be_fetched(cluster):
    cluster.create_topic("events", partitions=2)
    with Wire(cluster.brokers[0]) as wire:
        assert wire.produce("events", batch_of(b"a", b"b"), 1).base_offset == 0
        assert wire.produce("events", batch_of(b"c", codec=1), 1).base_offset == 2
        assert values_of(wire.fetch("events", 0, 1)) == [b"a", b"b", b"c"]
        assert values_of(wire.fetch("events", 2, 1)) == [b"c"]
        assert values_of(wire.fetch("events", 3, 1)) == []
        assert values_of(wire.fetch("events", 0, 0)) == []
        assert (wire.offset("events", -2, 1), wire.offset("events", -1, 1)) == (0, 3)


def test_create_topic(three):
    three.create_topic("events", 4, replication=2)
    with Wire(three.brokers[0]) as wire:
        topic = wire.metadata("events").topics[0]
    assert [part.partition_index for part in topic.partitions] == [0, 1, 2, 3]
    assert set(len(part.replica_nodes) for part in topic.partitions) == {2}
    with pytest.raises(ConfigurationError, match="events.*exists"):
        three.create_topic("events")


def test_delete_topic(cluster):
    cluster.create_topic("events")
    cluster.delete_topic("events")
    with Wire(cluster.brokers[0]) as wire:
        assert wire.metadata("events").topics[0].error_code == 3
    with pytest.raises(ConfigurationError, match="events"):
        cluster.delete_topic("events")


def test_delete_records(cluster):
    cluster.create_topic("events")
    with Wire(cluster.brokers[0]) as wire:
        for value in (b"a", b"b", b"c"):
            wire.produce("events", batch_of(value))
        cluster.delete_records("events", 0, 2)
        assert wire.offset("events", -2) == 2
        assert wire.fetch("events", 0).error_code == 1
        assert values_of(wire.fetch("events", 2)) == [b"c"]
    with pytest.raises(ConfigurationError, match="events"):
        cluster.delete_records("events", 0, 4)


def test_topic_error(cluster):
    with Wire(cluster.brokers[0]) as wire:
        for error, code in (("TOPIC_AUTHORIZATION_FAILED", 29), (errors.lookup(5), 5), (0, 0)):
            cluster.topic_error("events", error)
            assert wire.metadata("events").topics[0].error_code == code


@pytest.mark.parametrize("api", ["produce", 0, ProduceRequest])
@pytest.mark.parametrize("error", ["NOT_LEADER_OR_FOLLOWER", NOT_LEADER, errors.lookup(NOT_LEADER)])
def test_pushed_errors_come_in_their_order(cluster, api, error):
    cluster.create_topic("events")
    cluster.push_errors(api, [error, 0, "REQUEST_TIMED_OUT"])
    with Wire(cluster.brokers[0]) as wire:
        codes = [wire.produce("events", batch_of(b"a")).error_code for _ in range(4)]
        assert codes == [NOT_LEADER, 0, 7, 0]
        assert wire.offset("events", -1) == 2


def test_errors_pushed_for_one_broker(three):
    three.create_topic("events", 2)
    three.set_leader("events", 0, 1)
    three.set_leader("events", 1, 2)
    three.push_errors("fetch", ["KAFKA_STORAGE_ERROR"], broker_id=2)
    three.push_errors("fetch", ["UNKNOWN_SERVER_ERROR"])
    with Wire(three.brokers[0]) as one, Wire(three.brokers[1]) as two:
        assert two.fetch("events", 0, 1).error_code == 56
        assert one.fetch("events", 0, 0).error_code == -1
        assert two.fetch("events", 0, 1).error_code == 0


def test_disconnect_in_place_of_an_answer(cluster):
    cluster.create_topic("events")
    cluster.push_errors("produce", [cluster.DISCONNECT])
    with Wire(cluster.brokers[0]) as wire:
        with pytest.raises(DOWN):
            wire.produce("events", batch_of(b"a"))
    with Wire(cluster.brokers[0]) as wire:
        assert wire.produce("events", batch_of(b"a")).error_code == 0


def test_clear_errors(cluster):
    cluster.create_topic("events")
    cluster.push_errors("produce", [NOT_LEADER] * 10)
    cluster.clear_errors("produce")
    with Wire(cluster.brokers[0]) as wire:
        assert wire.produce("events", batch_of(b"a")).error_code == 0


def test_broker_down_and_up(three):
    with Wire(three.brokers[1]) as wire:
        three.broker_down(2)
        with pytest.raises(DOWN):
            wire.metadata()
    with pytest.raises(DOWN):
        Wire(three.brokers[1])
    with Wire(three.brokers[0]) as wire:
        assert [broker.node_id for broker in wire.metadata().brokers] == [1, 3]
    three.broker_up(2)
    with Wire(three.brokers[1]) as wire:
        assert [broker.node_id for broker in wire.metadata().brokers] == [1, 2, 3]


def test_all_brokers_down_and_up(three):
    three.broker_down()
    for address in three.brokers:
        with pytest.raises(DOWN):
            Wire(address)
    three.broker_up()
    for address in three.brokers:
        with Wire(address) as wire:
            assert len(wire.metadata().brokers) == 3


def test_set_leader(three):
    three.create_topic("events", replication=3)
    with Wire(three.brokers[0]) as wire:
        for leader in (2, 3, 1):
            before = wire.metadata("events").topics[0].partitions[0].leader_epoch
            three.set_leader("events", 0, leader)
            partition = wire.metadata("events").topics[0].partitions[0]
            assert (partition.leader_id, partition.leader_epoch) == (leader, before + 1)
            assert wire.produce("events", batch_of(b"a")).error_code == (0 if leader == 1 else NOT_LEADER)


def test_without_a_leader_the_cluster_stays_alive(cluster):
    cluster.create_topic("events")
    cluster.set_leader("events", 0, None)
    with Wire(cluster.brokers[0]) as wire:
        assert wire.metadata("events").topics[0].partitions[0].leader_id == -1
        assert wire.produce("events", batch_of(b"a")).error_code == NOT_LEADER
        assert wire.fetch("events", 0).error_code == NOT_LEADER
        cluster.set_leader("events", 0, 1)
        assert wire.produce("events", batch_of(b"a")).error_code == 0


def test_rtt(three):
    with Wire(three.brokers[0]) as slow, Wire(three.brokers[1]) as quick:
        three.set_rtt(1, 100)
        began = time.time()
        slow.metadata()
        assert time.time() - began >= 0.09
        three.set_rtt(1, 3600000)
        slow.send(MetadataRequest(topics=[]), 8)
        assert quick.metadata().brokers
        three.set_rtt(None, 0)
        assert slow.receive().brokers


def test_requests_seen(three):
    with pytest.raises(UsageError, match="track_requests"):
        three.requests()
    three.create_topic("events")
    three.set_leader("events", 0, 2)
    three.track_requests()
    with Wire(three.brokers[0]) as one, Wire(three.brokers[1]) as two:
        one.metadata("events")
        two.produce("events", batch_of(b"a"))
        two.fetch("events", 0)
        seen = three.requests()
        assert [(r.broker_id, r.api_key, r.api) for r in seen] == [
            (1, 3, "metadata"),
            (2, 0, "produce"),
            (2, 1, "fetch"),
        ]
        assert 0 <= seen[2].timestamp - seen[0].timestamp < 10000
        assert three.requests("produce") == three.requests(ProduceRequest) == [seen[1]]
        three.clear_requests()
        assert three.requests() == []
        one.metadata("events")
        assert len(three.requests()) == 1


def test_api_versions(cluster, logbook):
    assert cluster.api_versions()[0][1] >= 9
    cluster.set_api_versions("produce", 3, 7)
    assert cluster.api_versions()[0] == (3, 7)
    cluster.create_topic("events")
    with Wire(cluster.brokers[0]) as wire:
        assert wire.produce("events", batch_of(b"a"), version=7).error_code == 0
        with pytest.raises(DOWN):
            wire.produce("events", batch_of(b"a"), version=8)
    logbook.expect("not advertised")
    cluster.set_api_versions("init_producer_id", None, None)
    assert 22 not in cluster.api_versions()
    with pytest.raises(ConfigurationError, match="highest"):
        cluster.set_api_versions("produce", 0, 99)
    with pytest.raises(ConfigurationError, match="lowest"):
        cluster.set_api_versions("produce", 5, 4)


def sample(kind, version):
    """A value in which every array has one element and every string is "events"."""
    if isinstance(kind, Array):
        return [sample(kind.of, version)]
    if hasattr(kind, "parts"):
        return kind(**{field.name: sample(field.kind, version) for field in kind.parts if field.in_body(version)})
    return u"events" if kind is String else kind.default


@pytest.mark.parametrize("api", sorted(apis.VERSIONS))
def test_every_advertised_version_responds_and_reports_injected_errors(cluster, api):
    key = names.api_key(api)
    lowest, highest = cluster.api_versions()[key]
    cluster.create_topic("events")
    with Wire(cluster.brokers[0]) as wire:
        for version in range(lowest, highest + 1):
            request = sample(apis.REQUESTS[key], version)
            request.acks, request.forgotten_topics_data = 1, []
            wire.ask(request, version)
            cluster.push_errors(api, ["REQUEST_TIMED_OUT"])
            assert re.search(r"error_code=(7|100)\b", repr(wire.ask(request, version)))


@pytest.mark.parametrize("magic, version", [(0, 1), (1, 2)])
@pytest.mark.parametrize("codec", [0, 1])
def test_old_message_formats_get_consecutive_offsets(cluster, magic, version, codec):
    cluster.create_topic("events")
    builder = records.builder(magic, codec)
    for value in b"1", b"2":
        builder.append(1000, None, value, None)
    with Wire(cluster.brokers[0]) as wire:
        assert [wire.produce("events", builder.build(), version=version).base_offset for _ in range(2)] == [0, 2]
    assert [(each.offset, each.value) for each in cluster.records("events")] == [(0, 1), (1, 2), (2, 1), (3, 2)]


@pytest.mark.parametrize("body", [b"", struct.pack(">hhih", 4, 0, 0, -1), struct.pack(">hhih", 3, 9, 0, 500)])
def test_malformed_request_closes_only_its_connection(cluster, body, logbook):
    with contextlib.closing(socket.create_connection(tuple(cluster.bootstrap.split(":")), 60)) as peer:
        peer.sendall(struct.pack(">i", len(body)) + body)
        assert peer.recv(1) == b""
    logbook.expect("closed a connection")
    with Wire(cluster.brokers[0]) as wire:
        assert wire.metadata().brokers


@pytest.mark.parametrize(
    "call",
    [
        lambda cluster: cluster.create_topic(""),
        lambda cluster: cluster.create_topic(None),
        lambda cluster: cluster.create_topic("events", 0),
        lambda cluster: cluster.create_topic("events", replication=2),
        lambda cluster: cluster.set_leader("events", -1, 1),
        lambda cluster: cluster.set_leader("events", 0, 2),
        lambda cluster: cluster.broker_down(2),
        lambda cluster: cluster.broker_up("1"),
        lambda cluster: cluster.set_rtt(1, -1),
        lambda cluster: cluster.set_coordinator("producer", "id", 1),
        lambda cluster: cluster.set_coordinator("group", "id", 7),
        lambda cluster: cluster.push_errors("produced", [1]),
        lambda cluster: cluster.push_errors("produce", ["NO_SUCH_ERROR"]),
        lambda cluster: cluster.push_errors("produce", [True]),
        lambda cluster: cluster.push_errors("produce", [1], broker_id=2),
        lambda cluster: cluster.set_api_versions("api_77", 0, 1),
        lambda cluster: cluster.create_topic("no spaces"),
        lambda cluster: cluster.create_topic("events", configs={"retention": 1}),
        lambda cluster: cluster.produce("events", object()),
        lambda cluster: cluster.produce("events", 1, partition=4),
        lambda cluster: cluster.produce_many("events", "abc"),
        lambda cluster: cluster.values("missing"),
        lambda cluster: cluster.wait_until_caught_up("readers", []),
    ],
)
def test_bad_arguments(cluster, call):
    with pytest.raises(ConfigurationError):
        call(cluster)
    with Wire(cluster.brokers[0]) as wire:
        assert wire.metadata().brokers


def test_memory_limit_refuses_until_records_are_deleted(logbook):
    with embedded_cluster(max_bytes=2000) as cluster, Wire(cluster.brokers[0]) as wire:
        for free in lambda: cluster.delete_records("events", 0, 1), lambda: cluster.delete_topic("events"):
            cluster.produce("events", "a" * 1000)
            refused = wire.produce("events", batch_of(b"b" * 1000))
            assert not errors.lookup(refused.error_code).retriable and "max_bytes=2000" in refused.error_message
            assert cluster.values("events") == ["a" * 1000]
            free()
        cluster.produce("events", "a" * 1000)
    assert len(logbook.expect("EmbeddedCluster is full")) == 1


def test_auto_created_topics_have_four_partitions(cluster):
    with Wire(cluster.brokers[0]) as wire:
        (topic,) = wire.ask(MetadataRequest(topics=[MetadataRequestTopic(name="new")]), 12).topics
    assert len(topic.partitions) == 4


def test_stopped_brokers_stay_leaders_but_leave_the_isr(three):
    three.create_topic("events", 2, 3, {"min.insync.replicas": 3})
    three.broker_down(2)
    with Wire(three.brokers[0]) as wire:
        partitions = wire.metadata("events").topics[0].partitions
        assert [(each.leader_id, sorted(each.isr_nodes)) for each in partitions] == [(1, [1, 3]), (2, [1, 3])]
        assert errors.lookup(wire.produce("events", batch_of(b"a")).error_code).name == "NOT_ENOUGH_REPLICAS"


def test_a_cluster_is_closed_once_and_for_all():
    cluster = embedded_cluster()
    address = cluster.brokers[0]
    cluster.close()
    cluster.close()
    with pytest.raises(DOWN):
        Wire(address)
    with pytest.raises(UsageError, match="closed"):
        cluster.create_topic("events")


def test_clusters_side_by_side():
    with embedded_cluster() as one, embedded_cluster() as other:
        one.create_topic("events")
        with Wire(one.brokers[0]) as wire:
            assert wire.metadata("events").topics[0].error_code == 0
        with Wire(other.brokers[0]) as wire:
            assert wire.metadata("events").topics[0].error_code == 3


def test_requests_are_served_beside_busy_threads(cluster):
    cluster.create_topic("events", 4)
    codes = []

    def work(partition):
        with Wire(cluster.brokers[0]) as wire:
            for _ in range(50):
                codes.append(wire.produce("events", batch_of(b"a"), partition).error_code)

    threads = [threading.Thread(target=work, args=(partition,)) for partition in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert codes == [0] * 200
