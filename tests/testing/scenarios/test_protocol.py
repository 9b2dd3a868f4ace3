"""Exact responses to raw requests, for behaviour that clients hide."""

import pytest

from kiel.protocol import fetch, txn_offset_commit
from kiel.protocol.describe_transactions import DescribeTransactionsRequest
from kiel.protocol.end_txn import EndTxnRequest
from kiel.protocol.heartbeat import HeartbeatRequest
from kiel.protocol.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from kiel.protocol.leave_group import LeaveGroupRequest, MemberIdentity
from kiel.protocol.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from kiel.testing import EmbeddedCluster
from tests.support.batches import flipped
from tests.testing.scenarios.raw_requests import describe, error_of, initialize, repeat, sequenced, stable_offset
from tests.testing.wire import batch_of, values_of

pytestmark = pytest.mark.slow


def test_broker_deduplicates_and_validates_producer_sequence_numbers(wire, topic):
    def produce(epoch, sequence, producer_id=7):
        result = wire.produce(topic, sequenced(producer_id, epoch, sequence))
        return error_of(result) if result.error_code else result.base_offset

    assert [produce(0, sequence) for sequence in range(6)] == [0, 1, 2, 3, 4, 5]
    assert [produce(0, sequence) for sequence in range(1, 6)] == [1, 2, 3, 4, 5]
    assert produce(0, 0) == produce(0, 7) == produce(1, 6) == "OUT_OF_ORDER_SEQUENCE_NUMBER"
    assert produce(1, 0) == 6
    assert produce(0, 6) == "INVALID_PRODUCER_EPOCH"
    # An unknown producer may start anywhere, and sequences wrap around.
    assert [produce(0, sequence, producer_id=8) for sequence in (2**31 - 1, 0)] == [7, 8]


def test_invalid_batches_are_rejected_and_not_appended(wire, topic):
    assert error_of(wire.produce(topic, flipped(batch_of(b"abc"), -2))) == "CORRUPT_MESSAGE"
    assert error_of(wire.produce(topic, batch_of(b"a") * 2)) == "INVALID_RECORD"
    assert error_of(wire.produce(topic, batch_of(b"a" * 2**20))) == "MESSAGE_TOO_LARGE"
    assert error_of(wire.produce(topic, batch_of(b"a"), 2)) == "UNKNOWN_TOPIC_OR_PARTITION"
    assert wire.offset(topic, -1) == 0


def test_fetch_respects_max_bytes_but_returns_at_least_one_batch(wire, topic):
    for value in b"a", b"b", b"c":
        wire.produce(topic, batch_of(value))
    assert values_of(wire.fetch(topic, 0, max_bytes=1)) == [b"a"]
    assert values_of(wire.fetch(topic, 0, max_bytes=2 * len(batch_of(b"a")) + 20)) == [b"a", b"b"]
    assert values_of(wire.fetch(topic, 1)) == [b"b", b"c"]
    assert error_of(wire.fetch(topic, 4)) == "OFFSET_OUT_OF_RANGE"


def test_long_poll_waits_for_min_bytes(cluster, wire, topic):
    wanted = fetch.FetchTopic(topic=topic, partitions=[fetch.FetchPartition(partition_max_bytes=10000)])
    wire.send(fetch.FetchRequest(max_wait_ms=600000, min_bytes=500, topics=[wanted]), 12)
    for value in b"a", b"b" * 500:
        cluster.produce(topic, value, serializer=bytes)
    assert values_of(wire.receive().responses[0].partitions[0]) == [b"a", b"b" * 500]


def test_long_poll_ends_when_max_bytes_is_reached_before_min_bytes(wire, topic):
    for value in b"a", b"b" * 500:
        wire.produce(topic, batch_of(value))
    wanted = fetch.FetchTopic(topic=topic, partitions=[fetch.FetchPartition(partition_max_bytes=10000)])
    request = fetch.FetchRequest(max_wait_ms=600000, min_bytes=500, max_bytes=200, topics=[wanted])
    assert values_of(wire.ask(request, 12).responses[0].partitions[0]) == [b"a"]


def test_fetch_by_unknown_topic_id_returns_unknown_topic_id(wire):
    wanted = fetch.FetchTopic(topic_id=b"x" * 16, partitions=[fetch.FetchPartition()])
    assert error_of(wire.ask(fetch.FetchRequest(topics=[wanted]), 16).responses[0].partitions[0]) == "UNKNOWN_TOPIC_ID"


def join(wire, group, version=9, assignor="range", **fields):
    fields = dict(dict(session_timeout_ms=120000, rebalance_timeout_ms=120000), **fields)
    protocols = [JoinGroupRequestProtocol(name=assignor)]
    return wire.ask(JoinGroupRequest(group_id=group, protocol_type="test", protocols=protocols, **fields), version)


def identity(group, joined, **fields):
    return dict(dict(group_id=group, member_id=joined.member_id, generation_id=joined.generation_id), **fields)


def sync(wire, group, joined, assignment=b""):
    assignments = [SyncGroupRequestAssignment(member_id=joined.member_id, assignment=assignment)]
    return wire.ask(SyncGroupRequest(assignments=assignments, **identity(group, joined)), 4)


def heartbeat(wire, group, joined, **fields):
    return error_of(wire.ask(HeartbeatRequest(**identity(group, joined, **fields)), 4))


def test_join_and_heartbeat_validate_member_id_protocol_and_generation(wire, group):
    first = join(wire, group)
    assert error_of(first) == "MEMBER_ID_REQUIRED"
    joined = join(wire, group, member_id=first.member_id)
    assert (joined.generation_id, joined.leader) == (1, first.member_id)
    assert join(wire, group, member_id=first.member_id) == joined
    assert error_of(join(wire, group, member_id="stranger")) == "UNKNOWN_MEMBER_ID"
    assert error_of(join(wire, group, assignor="other")) == "INCONSISTENT_GROUP_PROTOCOL"
    assert heartbeat(wire, group, joined) == "NONE"
    assert heartbeat(wire, group, joined, generation_id=2) == "ILLEGAL_GENERATION"


def test_static_member_resumes_without_a_rebalance(wire, group):
    old = join(wire, group, group_instance_id="a")
    sync(wire, group, old, b"assigned")
    new = join(wire, group, group_instance_id="a")
    assert (new.generation_id, new.leader, new.skip_assignment) == (old.generation_id, new.member_id, True)
    assert sync(wire, group, new).assignment == b"assigned"
    assert heartbeat(wire, group, old, group_instance_id="a") == "FENCED_INSTANCE_ID"
    wire.ask(LeaveGroupRequest(group_id=group, members=[MemberIdentity(group_instance_id="a")]), 5)
    assert describe(wire, group).group_state == "Empty"


def test_session_expiry_completes_a_rebalance(cluster, wire, group):
    # 6 s is Kafka's minimum.
    silent = join(wire, group, 3, session_timeout_ms=200 if isinstance(cluster, EmbeddedCluster) else 6000)
    sync(wire, group, silent)
    joined = join(wire, group, 3)
    assert [member.member_id for member in joined.members] == [joined.member_id]
    assert heartbeat(wire, group, silent) == "UNKNOWN_MEMBER_ID"


def test_rebalance_timeout_removes_members_that_do_not_join_or_sync(wire, group):
    sync(wire, group, join(wire, group, 3, rebalance_timeout_ms=200))
    joined = join(wire, group, 3, rebalance_timeout_ms=200)
    assert [member.member_id for member in joined.members] == [joined.member_id]
    repeat(lambda: heartbeat(wire, group, joined), lambda error: error == "UNKNOWN_MEMBER_ID")


def commit_offset(wire, group, topic, producer):
    partitions = [txn_offset_commit.TxnOffsetCommitRequestPartition(committed_offset=5)]
    topics = [txn_offset_commit.TxnOffsetCommitRequestTopic(name=topic, partitions=partitions)]
    request = txn_offset_commit.TxnOffsetCommitRequest(group_id=group, topics=topics, **producer)
    return error_of(repeat(lambda: wire.ask(request, 5).topics[0].partitions[0]))


def end(wire, producer, committed):
    return repeat(lambda: wire.ask(EndTxnRequest(committed=committed, **producer), 5))


def test_offsets_are_unstable_until_commit_and_end_txn_is_idempotent(wire, group, topic):
    producer = initialize(wire, group)
    assert error_of(end(wire, producer, True)) == "INVALID_TXN_STATE"
    assert commit_offset(wire, group, topic, producer) == "NONE"
    assert stable_offset(wire, group, topic) == "UNSTABLE_OFFSET_COMMIT"
    (described,) = wire.ask(DescribeTransactionsRequest(transactional_ids=[group]), 0).transaction_states
    assert described.transaction_state == "Ongoing"
    assert [end(wire, producer, True).producer_epoch for _ in range(2)] == [1, 1]
    assert error_of(end(wire, producer, False)) == "INVALID_TXN_STATE"
    assert stable_offset(wire, group, topic) == 5
    assert initialize(wire, group)["producer_epoch"] == 2
    assert error_of(end(wire, producer, True)) == "PRODUCER_FENCED"
    assert commit_offset(wire, group, topic, producer) == "INVALID_PRODUCER_EPOCH"


# Kafka looks for expired transactions only every 10 s.
@pytest.mark.parametrize(
    "cluster", ["embedded", pytest.param("kafka", marks=[pytest.mark.kafka, pytest.mark.soak])], indirect=True
)
def test_transaction_is_aborted_after_its_timeout(wire, group, topic):
    producer = initialize(wire, group, timeout_ms=100)
    commit_offset(wire, group, topic, producer)
    repeat(lambda: stable_offset(wire, group, topic), lambda offset: offset == -1)
    assert [error_of(end(wire, producer, committed)) for committed in (True, False)] == ["INVALID_TXN_STATE", "NONE"]
