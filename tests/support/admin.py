"""What tests ask of a real broker to prepare a topic: over a blocking socket, without starting a JVM."""
import socket
import struct
import time

from kiel.protocol.coordinator import GROUP, GroupCoordinatorRequest
from kiel.protocol.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from kiel.protocol.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from kiel.protocol.delete_records import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from kiel.protocol.delete_topics import DeleteTopicsRequest, DeleteTopicState
from kiel.protocol.elect_leaders import ElectLeadersRequest, TopicPartitions
from kiel.protocol.errors import lookup
from kiel.protocol.list_offsets import LATEST, ListOffsetsPartition, ListOffsetsTopic, OffsetRequest
from kiel.protocol.metadata import MetadataRequest, MetadataRequestTopic
from kiel.protocol.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic

ANSWER_SECONDS = 60


class Refused(Exception):
    """The broker answered with an error."""


def call(port, request, version, timeout=ANSWER_SECONDS):
    """Send one request to 127.0.0.1:`port`: the response. socket.error if none comes in `timeout` seconds."""
    frame = struct.pack(">hhih4s", request.key, version, 1, 4, b"kiel") + request.encode(version)
    connection = socket.create_connection(("127.0.0.1", port), timeout=timeout)
    try:
        connection.sendall(struct.pack(">i", len(frame)) + frame)
        size, _ = struct.unpack(">ii", _read(connection, 8))
        return request.response.decode(_read(connection, size - 4), version)
    finally:
        connection.close()


def _read(connection, size):
    data = b""
    while len(data) < size:
        more = connection.recv(size - len(data))
        if not more:
            raise socket.error("the broker hung up")
        data += more
    return data


def create_topic(port, name, partitions, replication, config, replicas=()):
    """`replicas`, if any, are each partition's brokers, and the two numbers are -1 then."""
    configs = [CreatableTopicConfig(name=key, value=str(value)) for key, value in config.items()]
    assignments = [
        CreatableReplicaAssignment(partition_index=number, broker_ids=each) for number, each in enumerate(replicas)
    ]
    topic = CreatableTopic(
        name=name, num_partitions=partitions, replication_factor=replication, assignments=assignments, configs=configs
    )
    _check(call(port, CreateTopicsRequest(topics=[topic], timeout_ms=ANSWER_SECONDS * 1000), 2).topics)


def delete_topic(port, name):
    request = DeleteTopicsRequest(topics=[DeleteTopicState(name=name)], timeout_ms=ANSWER_SECONDS * 1000)
    _check(call(port, request, 1).responses)


def create_partitions(port, name, total):
    topic = CreatePartitionsTopic(name=name, count=total, assignments=None)
    _check(call(port, CreatePartitionsRequest(topics=[topic], timeout_ms=ANSWER_SECONDS * 1000), 0).results)


def delete_records(port, topic, partition, offset):
    """Drop what lies before `offset`; the broker at `port` has to be the partition's leader."""
    place = DeleteRecordsPartition(partition_index=partition, offset=offset)
    request = DeleteRecordsRequest(
        topics=[DeleteRecordsTopic(name=topic, partitions=[place])], timeout_ms=ANSWER_SECONDS * 1000
    )
    (result,) = call(port, request, 1).topics[0].partitions
    if result.error_code:
        raise Refused("%s[%d]: %s" % (topic, partition, lookup(result.error_code).name))


def elect_preferred(port, topic, partition):
    """Have the first of the partition's replicas lead it again; Refused where that isn't in sync yet."""
    asked = [TopicPartitions(topic=topic, partitions=[partition])]
    answer = call(port, ElectLeadersRequest(topic_partitions=asked, timeout_ms=ANSWER_SECONDS * 1000), 0)
    (result,) = answer.replica_election_results[0].partition_result
    if lookup(result.error_code).name not in ("NONE", "ELECTION_NOT_NEEDED"):
        raise Refused("%s[%d]: %s" % (topic, partition, lookup(result.error_code).name))


def _check(results):
    for result in results:
        if result.error_code:
            text = getattr(result, "error_message", None)
            raise Refused("%s: %s %s" % (result.name, lookup(result.error_code).name, text or ""))


def metadata(port, topics=()):
    """What the broker knows of the cluster and these topics (creating none); None if it can't be asked."""
    asked = [MetadataRequestTopic(name=name) for name in topics]
    try:
        return call(port, MetadataRequest(topics=asked, allow_auto_topic_creation=False), 4)
    except socket.error:
        return None


def brokers_known(port):
    """How many brokers the one at `port` says are there; 0 if it can't be asked."""
    answer = metadata(port)
    return len(answer.brokers) if answer else 0


def coordinator_of(port, group):
    """The id of the group's coordinator as the broker at `port` sees it; -1 while there is none."""
    return call(port, GroupCoordinatorRequest(coordinator_keys=[group], key_type=GROUP), 2).node_id


def committed(port, group, topic, partitions):
    """{partition: the offset that the group has committed, or None}, from its coordinator at `port`."""
    return {partition: offset for partition, (offset, _) in commits(port, group, topic, partitions).items()}


def commits(port, group, topic, partitions):
    """{partition: (the offset that the group has committed, or None, and the text that is kept with it)}"""
    asked = OffsetFetchRequestGroup(
        group_id=group, topics=[OffsetFetchRequestTopic(name=topic, partition_indexes=list(partitions))]
    )
    answer = call(port, OffsetFetchRequest(groups=[asked]), 5).group(group)
    assert not answer.error_code, answer
    return {
        each.partition_index: (each.committed_offset if each.committed_offset >= 0 else None, each.metadata)
        for each in answer.topics[0].partitions
    }


def wait_for_partitions(ports, name, count):
    """Wait until every broker knows leaders of `count` partitions of the topic (0: knows no such topic)."""
    deadline = time.time() + ANSWER_SECONDS
    for port in ports:
        while _partitions_led(port, name) != count:
            if time.time() > deadline:
                raise AssertionError("the broker at port %d sees %s" % (port, metadata(port, [name])))
            time.sleep(0.02)


def wait_for_metadata(ports, condition):
    """Wait until `condition(topic, partition)` holds for every partition in the metadata of every broker."""
    deadline = time.time() + 3 * ANSWER_SECONDS
    for port in ports:
        while True:
            topics = call(port, MetadataRequest(topics=None), 4).topics
            pending = [(each.name, part) for each in topics for part in each.partitions if not condition(each, part)]
            if not pending:
                break
            assert time.time() < deadline, "the broker at port %d reports %r" % (port, pending)
            time.sleep(0.1)


def _partitions_led(port, name):
    answer = metadata(port, [name])
    if answer is None:
        return None
    partitions = [each for each in answer.topics[0].partitions if each.error_code == 0]
    # A broker names itself as the leader before it has created the partition's log.
    own_ids = [broker.node_id for broker in answer.brokers if broker.port == port]
    own = [each.partition_index for each in partitions if each.leader_id in own_ids]
    return len(partitions) if not own or _serves(port, name, own) else None


def _serves(port, name, partitions):
    asked = [ListOffsetsPartition(partition_index=number, timestamp=LATEST) for number in partitions]
    answer = call(port, OffsetRequest(replica_id=-1, topics=[ListOffsetsTopic(name=name, partitions=asked)]), 1)
    return not any(each.error_code for each in answer.topics[0].partitions)


def topics_of(port, *names):
    """{topic: its partitions that have a leader}, as even the oldest Kafka says it; None if it can't be asked.

    Topics that are named are made if they aren't there; without a name it tells of all.
    """
    try:
        answer = call(port, MetadataRequest(topics=[MetadataRequestTopic(name=name) for name in names]), 0)
    except socket.error:
        return None
    return {
        topic.name: [each.partition_index for each in topic.partitions if each.leader_id >= 0]
        for topic in answer.topics
    }
