"""How brokers treat delayed, repeated and oversized producer requests. The fault simulation relies on this."""

import socket
import struct
import time

import pytest

from kiel.protocol import records, txn_offset_commit
from kiel.protocol.add_offsets_to_txn import AddOffsetsToTxnRequest
from kiel.protocol.coordinator import TRANSACTION, GroupCoordinatorRequest
from kiel.protocol.describe_transactions import DescribeTransactionsRequest
from kiel.protocol.end_txn import EndTxnRequest
from kiel.protocol.init_producer_id import InitProducerIdRequest
from kiel.testing import EmbeddedCluster
from kiel.testing.external_cluster import ExternalCluster
from kiel.testing.server import MAX_REQUEST_BYTES
from tests.support import needs
from tests.support.kafka import KafkaServers
from tests.support.old_kafka import OldKafka
from tests.testing.scenarios.raw_requests import error_of, initialize, repeat, sequenced, stable_offset
from tests.testing.wire import Wire

# The last version of EndTxn and TxnOffsetCommit in which consecutive transactions share an epoch
BEFORE_KIP_890 = 4


def produce(wire, topic, batch):
    result = repeat(lambda: wire.produce(topic, batch), lambda result: error_of(result) != "NOT_LEADER_OR_FOLLOWER")
    return error_of(result) if result.error_code else result.base_offset


def test_new_epoch_rejects_retries_of_stored_batches(wire, topic):
    assert [produce(wire, topic, sequenced(7, epoch, 0)) for epoch in (0, 0, 1)] == [0, 0, 1]
    assert produce(wire, topic, sequenced(7, 0, 0)) == "INVALID_PRODUCER_EPOCH"
    # Each partition has its own epoch.
    assert error_of(wire.produce(topic, sequenced(7, 0, 0), partition=1)) == "NONE"


def test_duplicates_are_recognized_by_sequence_after_the_size_check(wire, topic):
    def batch(value):
        builder = records.BatchBuilder()
        builder.append(int(time.time() * 1000), None, value, None)
        return builder.build(7, 0, 0)

    assert [produce(wire, topic, batch(value)) for value in (b"first", b"other")] == [0, 0]
    assert produce(wire, topic, batch(b"x" * 2**20)) == "MESSAGE_TOO_LARGE"
    assert wire.offset(topic, -1) == 1


def test_oversized_request_closes_the_connection_without_a_response(cluster):
    host, port = cluster.brokers[0].split(":")
    sock = socket.create_connection((host, int(port)), timeout=60)
    try:
        sock.sendall(struct.pack(">i", MAX_REQUEST_BYTES + 1))
        assert sock.recv(1) == b""
    finally:
        sock.close()


def check_restart_keeps_only_the_last_batch(cluster, restart):
    cluster.create_topic("events", 1)
    with Wire(cluster.brokers[0]) as before:
        assert [produce(before, "events", sequenced(7, 0, sequence)) for sequence in range(3)] == [0, 1, 2]
    restart()
    with Wire(cluster.brokers[0]) as after:
        repeat(lambda: after.offset("events", -1), lambda offset: offset == 3)
        results = [produce(after, "events", sequenced(7, 0, sequence)) for sequence in (1, 2, 3)]
    assert results == ["OUT_OF_ORDER_SEQUENCE_NUMBER", 2, 3]


@pytest.mark.embedded
def test_restarted_embedded_broker_keeps_only_the_last_batch():
    with EmbeddedCluster() as cluster:
        check_restart_keeps_only_the_last_batch(cluster, lambda: (cluster.broker_down(1), cluster.broker_up(1)))


@pytest.mark.kafka
@pytest.mark.soak
@pytest.mark.timeout(300)
def test_restarted_kafka_broker_keeps_only_the_last_batch():
    needs.kafka()
    with KafkaServers() as servers, ExternalCluster(servers.bootstrap, pytest.fail) as cluster:
        check_restart_keeps_only_the_last_batch(cluster, lambda: (servers.shut_down(1), servers.start_broker(1)))


def begin(wire, group, producer):
    return error_of(repeat(lambda: wire.ask(AddOffsetsToTxnRequest(group_id=group, **producer), 3)))


def commit_offset(wire, group, topic, producer, offset):
    partitions = [txn_offset_commit.TxnOffsetCommitRequestPartition(committed_offset=offset)]
    topics = [txn_offset_commit.TxnOffsetCommitRequestTopic(name=topic, partitions=partitions)]
    request = txn_offset_commit.TxnOffsetCommitRequest(group_id=group, topics=topics, **producer)
    return error_of(repeat(lambda: wire.ask(request, BEFORE_KIP_890).topics[0].partitions[0]))


def commit(wire, producer):
    return error_of(repeat(lambda: wire.ask(EndTxnRequest(committed=True, **producer), BEFORE_KIP_890)))


def bump_epoch(wire, producer):
    """Return the producer with its new epoch, or the error."""
    response = repeat(lambda: wire.ask(InitProducerIdRequest(transaction_timeout_ms=120000, **producer), 5))
    return error_of(response) if response.error_code else dict(producer, producer_epoch=response.producer_epoch)


def state_of(wire, name):
    request = DescribeTransactionsRequest(transactional_ids=[name])
    described = repeat(
        lambda: wire.ask(request, 0).transaction_states[0], lambda each: "Prepare" not in each.transaction_state
    )
    return described.transaction_state


def test_delayed_end_txn_ends_the_next_transaction_of_its_epoch(wire, group):
    producer = initialize(wire, group)
    assert [begin(wire, group, producer), commit(wire, producer), begin(wire, group, producer)] == ["NONE"] * 3
    assert commit(wire, producer) == "NONE"
    assert state_of(wire, group) == "CompleteCommit"


def test_delayed_offset_commit_joins_the_next_transaction_of_its_epoch(wire, group, topic):
    producer = initialize(wire, group)
    begin(wire, group, producer)
    assert [commit_offset(wire, group, topic, producer, offset) for offset in (9, 5)] == ["NONE"] * 2
    assert commit(wire, producer) == "NONE"
    assert repeat(lambda: stable_offset(wire, group, topic), lambda offset: offset != "UNSTABLE_OFFSET_COMMIT") == 5


def test_epoch_bump_rejects_delayed_requests(wire, group, topic):
    old = initialize(wire, group)
    assert [begin(wire, group, old), commit(wire, old)] == ["NONE"] * 2
    new = bump_epoch(wire, old)
    assert new["producer_epoch"] == old["producer_epoch"] + 1
    assert begin(wire, group, new) == "NONE"
    assert commit(wire, old) == begin(wire, group, old) == "PRODUCER_FENCED"
    assert commit_offset(wire, group, topic, old, 5) == "INVALID_PRODUCER_EPOCH"
    assert state_of(wire, group) == "Ongoing"


def test_only_the_last_epoch_bump_can_be_repeated(wire, group):
    first = initialize(wire, group)
    second = bump_epoch(wire, first)
    assert bump_epoch(wire, first) == second
    third = bump_epoch(wire, second)
    assert bump_epoch(wire, first) == "PRODUCER_FENCED"
    assert begin(wire, group, third) == "NONE"


@pytest.mark.parametrize("later_bumps, repeated_commit", [(0, "INVALID_TXN_STATE"), (1, "NONE")])
def test_delayed_copy_of_the_last_epoch_bump_hides_a_commit(wire, group, later_bumps, repeated_commit):
    old = initialize(wire, group)
    current = bump_epoch(wire, old)
    for _ in range(later_bumps):
        current = bump_epoch(wire, current)
    assert [begin(wire, group, current), commit(wire, current)] == ["NONE"] * 2
    assert state_of(wire, group) == "CompleteCommit"
    bump_epoch(wire, old)
    assert commit(wire, current) == repeated_commit


@pytest.mark.parametrize("later_bumps", [0, 1])
def test_delayed_epoch_bump_aborts_the_open_transaction(wire, group, later_bumps):
    old = initialize(wire, group)
    current = bump_epoch(wire, old)
    for _ in range(later_bumps):
        current = bump_epoch(wire, current)
    begin(wire, group, current)
    delayed = wire.ask(InitProducerIdRequest(transaction_timeout_ms=120000, **old), 5)
    assert (error_of(delayed), state_of(wire, group)) == ("CONCURRENT_TRANSACTIONS", "CompleteAbort")
    assert commit(wire, current) == bump_epoch(wire, old) == "PRODUCER_FENCED"
    assert bump_epoch(wire, current)["producer_epoch"] == current["producer_epoch"] + 1


def check_bump_during_a_transaction_fences_its_producer(address):
    def ask(request, version):
        return repeat(lambda: wire.ask(request, version))

    with Wire(address) as wire:
        ask(GroupCoordinatorRequest(coordinator_key="writer", key_type=TRANSACTION), 2)
        first = ask(InitProducerIdRequest(transactional_id="writer", transaction_timeout_ms=120000), 4)
        producer = dict(transactional_id="writer", producer_id=first.producer_id, producer_epoch=first.producer_epoch)
        assert begin(wire, "readers", producer) == "NONE"
        assert error_of(ask(InitProducerIdRequest(transaction_timeout_ms=120000, **producer), 4)) == "PRODUCER_FENCED"


@pytest.mark.embedded
def test_embedded_broker_without_kip_890_fences_a_bump_during_a_transaction():
    with EmbeddedCluster() as cluster:
        cluster.set_api_versions("end_txn", 0, BEFORE_KIP_890)
        check_bump_during_a_transaction_fences_its_producer(cluster.brokers[0])


@pytest.mark.release
@pytest.mark.kafka
@pytest.mark.timeout(300)
def test_kafka_without_kip_890_fences_a_bump_during_a_transaction(zookeeper):
    with OldKafka("2.8.2", zookeeper.address) as kafka:
        check_bump_during_a_transaction_fences_its_producer(kafka.bootstrap[0])


def test_producer_is_fenced_only_when_its_successor_has_an_epoch(wire, group):
    old = initialize(wire, group)
    begin(wire, group, old)
    first_attempt = wire.ask(InitProducerIdRequest(transactional_id=group, transaction_timeout_ms=120000), 5)
    assert error_of(first_attempt) == "CONCURRENT_TRANSACTIONS"
    recovered = bump_epoch(wire, old)
    assert recovered["producer_epoch"] == old["producer_epoch"] + 1
    initialize(wire, group)
    assert bump_epoch(wire, recovered) == "PRODUCER_FENCED"


def test_unknown_transactional_id_has_no_producer_id(wire, group):
    # The next producer id is the one that the coordinator would give to this transactional id.
    known = initialize(wire, group)
    unknown_producer = dict(transactional_id=group + "-unknown", producer_id=known["producer_id"] + 1, producer_epoch=0)
    assert begin(wire, group, unknown_producer) == commit(wire, unknown_producer) == "INVALID_PRODUCER_ID_MAPPING"


def test_unknown_transactional_id_accepts_an_epoch_from_another_cluster_once(wire, group):
    unknown_producer = dict(transactional_id=group, producer_id=2**40, producer_epoch=3)
    assert bump_epoch(wire, unknown_producer)["producer_epoch"] == 0
    assert bump_epoch(wire, unknown_producer) == "PRODUCER_FENCED"
