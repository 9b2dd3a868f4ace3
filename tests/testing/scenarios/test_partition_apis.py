"""DescribeTopicPartitions, DescribeProducers, leader elections and reassignments."""

from kiel.protocol import alter_partition_reassignments as reassignments
from kiel.protocol import describe_producers, elect_leaders, records
from kiel.protocol.describe_topic_partitions import Cursor, DescribeTopicPartitionsRequest, TopicRequest
from kiel.protocol.end_txn import EndTxnRequest
from kiel.protocol.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from tests.testing.scenarios.raw_requests import error_of, initialize, repeat


def page(wire, names, limit, cursor=None):
    request = DescribeTopicPartitionsRequest(
        topics=[TopicRequest(name=name) for name in names],
        response_partition_limit=limit,
        cursor=cursor and Cursor(topic_name=cursor[0], partition_index=cursor[1]),
    )
    response = wire.ask(request, 0)
    topics = [
        (topic.name, error_of(topic) if topic.error_code else [each.partition_index for each in topic.partitions])
        for topic in response.topics
    ]
    return topics, response.next_cursor and (response.next_cursor.topic_name, response.next_cursor.partition_index)


def test_partitions_are_paginated_in_name_order(cluster, wire, topic):
    second = topic + "b"
    missing = topic + "c"
    cluster.create_topic(second, 2)
    names = [missing, second, topic]
    assert page(wire, names, 0) == ([(topic, [0])], (topic, 1))
    assert page(wire, names, 2) == ([(topic, [0, 1])], (second, 0))
    assert page(wire, names, 2, (topic, 1)) == ([(topic, [1]), (second, [0])], (second, 1))
    assert page(wire, names, 2, (second, 1)) == ([(second, [1]), (missing, "UNKNOWN_TOPIC_OR_PARTITION")], None)
    assert page(wire, [topic], 2, (topic, 5)) == ([(topic, [])], None)
    assert page(wire, [], 1, (topic + "a", 1)) == ([(second, [0])], (second, 1))


def test_invalid_cursor_or_name_is_refused(wire, topic):
    for cursor in (topic, -1), ("other", 0):
        assert page(wire, [topic], 9, cursor) == ([(topic, "INVALID_REQUEST")], None)
    assert page(wire, ["no spaces"], 9) == ([("no spaces", "INVALID_TOPIC_EXCEPTION")], None)


def test_described_partition_has_its_leader_and_replicas(wire, topic):
    (found,) = wire.ask(DescribeTopicPartitionsRequest(topics=[TopicRequest(name=topic)]), 0).topics
    first = found.partitions[0]
    assert (first.leader_id, first.leader_epoch, first.replica_nodes, first.isr_nodes) == (1, 0, [1], [1])
    assert first.eligible_leader_replicas == first.last_known_elr == first.offline_replicas == []
    assert found.topic_authorized_operations == 3576 and found.topic_id != b"\0" * 16


def producers(wire, topic, partition=0):
    topics = [describe_producers.TopicRequest(name=topic, partition_indexes=[partition])]
    return wire.ask(describe_producers.DescribeProducersRequest(topics=topics), 0).topics[0].partitions[0]


def two_records(*producer):
    builder = records.BatchBuilder()
    for timestamp in 2000, 1000:
        builder.append(timestamp, None, b"1", None)
    return builder.build(*producer)


def test_idempotent_producer_is_described(wire, topic):
    assert producers(wire, topic).active_producers == []
    wire.produce(topic, two_records(7, 3, 10))
    expected = describe_producers.ProducerState(
        producer_id=7, producer_epoch=3, last_sequence=11, last_timestamp=2000, coordinator_epoch=-1
    )
    assert producers(wire, topic).active_producers == [expected]
    assert error_of(producers(wire, topic, 2)) == "UNKNOWN_TOPIC_OR_PARTITION"
    assert error_of(producers(wire, "no spaces")) == "INVALID_TOPIC_EXCEPTION"


def test_open_transaction_has_a_start_offset(wire, topic, group):
    wire.produce(topic, two_records())
    producer = initialize(wire, group)
    data = [PartitionProduceData(records=two_records(producer["producer_id"], 0, 0, True))]
    topics = [TopicProduceData(name=topic, partition_data=data)]
    request = ProduceRequest(transactional_id=group, acks=-1, timeout_ms=60000, topic_data=topics)
    repeat(lambda: wire.ask(request, 12).responses[0].partition_responses[0])
    assert producers(wire, topic).active_producers[0].current_txn_start_offset == 2
    repeat(lambda: wire.ask(EndTxnRequest(committed=True, **producer), 5))
    ended = repeat(lambda: producers(wire, topic).active_producers[0], lambda each: each.current_txn_start_offset == -1)
    assert (ended.producer_epoch, ended.last_sequence, ended.coordinator_epoch) == (1, -1, 0)


def test_election_is_not_needed_for_a_preferred_leader(wire, topic):
    for election_type in 0, 1:
        wanted = [elect_leaders.TopicPartitions(topic=topic, partitions=[0, 2])]
        response = wire.ask(elect_leaders.ElectLeadersRequest(election_type=election_type, topic_partitions=wanted), 2)
        errors = [error_of(each) for each in response.replica_election_results[0].partition_result]
        assert errors == ["ELECTION_NOT_NEEDED", "UNKNOWN_TOPIC_OR_PARTITION"]
    response = wire.ask(elect_leaders.ElectLeadersRequest(topic_partitions=None), 2)
    assert not any(each.partition_result for each in response.replica_election_results)


def test_invalid_reassignments_are_refused(wire, topic):
    def reassign(replicas, partition=0):
        partitions = [reassignments.ReassignablePartition(partition_index=partition, replicas=replicas)]
        topics = [reassignments.ReassignableTopic(name=topic, partitions=partitions)]
        response = wire.ask(reassignments.AlterPartitionReassignmentsRequest(topics=topics), 1)
        return error_of(response.responses[0].partitions[0])

    assert reassign([1]) == "NONE"
    assert reassign([]) == reassign([1, 1]) == reassign([9]) == "INVALID_REPLICA_ASSIGNMENT"
    assert reassign(None) == "NO_REASSIGNMENT_IN_PROGRESS"
    assert reassign([1], 2) == "UNKNOWN_TOPIC_OR_PARTITION"
