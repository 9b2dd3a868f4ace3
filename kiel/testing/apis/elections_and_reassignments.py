"""Replica administration: ElectLeaders, AlterPartitionReassignments and ListPartitionReassignments.

All replicas of a partition share one log, so every running replica is in sync and a reassignment completes at once.
"""

from kiel.protocol import alter_partition_reassignments as alter
from kiel.protocol import elect_leaders, list_partition_reassignments
from kiel.testing.state.errors import ApiError, attempt, codes
lazy from kiel.protocol.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
)
lazy from kiel.protocol.elect_leaders import ElectLeadersRequest, ElectLeadersResponse
lazy from kiel.protocol.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode, ClusterState
lazy from kiel.testing.state.errors import InjectedError

# Election types
PREFERRED = 0
UNCLEAN = 1


def handle_elect_leaders(
    broker: BrokerNode, call: Call[ElectLeadersRequest], error: InjectedError
) -> ElectLeadersResponse:
    cluster = broker.cluster
    request = call.body
    selects_all = request.topic_partitions is None
    if selects_all:
        wanted = [(topic, sorted(leaders)) for topic, leaders in sorted(cluster.topics.items())]
    else:
        wanted = [(each.topic, each.partitions) for each in request.topic_partitions]
    topics = []
    for topic, partitions in wanted:
        results = []
        for partition in partitions:
            fields = attempt(error.code_for(topic, partition), _elect, cluster, topic, partition, request.election_type)
            if not (selects_all and fields["error_code"] == codes.ELECTION_NOT_NEEDED):
                results.append(elect_leaders.PartitionResult(partition_id=partition, **fields))
        topics.append(elect_leaders.ReplicaElectionResult(topic=topic, partition_result=results))
    return elect_leaders.ElectLeadersResponse(replica_election_results=topics)


def _elect(cluster: ClusterState, topic: str, partition: int, election_type: int) -> None:
    if election_type not in (PREFERRED, UNCLEAN):
        raise ApiError(codes.INVALID_REQUEST, "Election type %d is unknown." % election_type)
    cluster.require(topic, partition)
    leader = cluster.topics[topic][partition]
    preferred = cluster.replicas(topic, partition)[0]
    live = cluster.live_replicas(topic, partition)
    if election_type == PREFERRED and preferred not in live:
        raise ApiError(codes.PREFERRED_LEADER_NOT_AVAILABLE)
    if not live:
        raise ApiError(codes.ELIGIBLE_LEADERS_NOT_AVAILABLE)
    if leader in ([preferred] if election_type == PREFERRED else live):
        raise ApiError(codes.ELECTION_NOT_NEEDED)
    cluster.set_leader(topic, partition, live[0])
    cluster.changed.notify_all()


def handle_alter_partition_reassignments(
    broker: BrokerNode, call: Call[AlterPartitionReassignmentsRequest], error: InjectedError
) -> AlterPartitionReassignmentsResponse:
    may_resize = call.body.allow_replication_factor_change
    topics = []
    for topic in call.body.topics:
        results = []
        for each in topic.partitions:
            code = error.code_for(topic.name, each.partition_index)
            fields = attempt(code, _reassign, broker.cluster, topic.name, each, may_resize)
            results.append(alter.ReassignablePartitionResponse(partition_index=each.partition_index, **fields))
        topics.append(alter.ReassignableTopicResponse(name=topic.name, partitions=results))
    return alter.AlterPartitionReassignmentsResponse(
        allow_replication_factor_change=may_resize, error_message=None, responses=topics
    )


def _reassign(cluster: ClusterState, topic: str, wanted: alter.ReassignablePartition, may_resize: bool) -> None:
    partition = wanted.partition_index
    cluster.require(topic, partition)
    if wanted.replicas is None:
        raise ApiError(codes.NO_REASSIGNMENT_IN_PROGRESS)
    cluster.check_replicas([wanted.replicas])
    if not may_resize and len(wanted.replicas) != len(cluster.replicas(topic, partition)):
        raise ApiError(codes.INVALID_REPLICATION_FACTOR, "The request does not allow another replication factor.")
    cluster.reassign(topic, partition, wanted.replicas)


def handle_list_partition_reassignments(
    broker: BrokerNode, call: Call[ListPartitionReassignmentsRequest], error: InjectedError
) -> ListPartitionReassignmentsResponse:
    return list_partition_reassignments.ListPartitionReassignmentsResponse(error_code=error.code, error_message=None)


APIS = (
    (elect_leaders.ElectLeadersRequest, 2, handle_elect_leaders),
    (alter.AlterPartitionReassignmentsRequest, 1, handle_alter_partition_reassignments),
    (list_partition_reassignments.ListPartitionReassignmentsRequest, 0, handle_list_partition_reassignments),
)
