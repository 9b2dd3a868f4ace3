"""Share group membership and administration."""

import itertools
from collections.abc import Callable
from typing import Any

from kiel.protocol import alter_share_group_offsets as alter
from kiel.protocol import delete_share_group_offsets as delete
from kiel.protocol import describe_share_group_offsets as offsets
from kiel.protocol import share_group_describe, share_group_heartbeat
from kiel.protocol.consumer_group_describe import Assignment, TopicPartitions
from kiel.protocol.consumer_group_heartbeat import HeartbeatAssignment, HeartbeatTopicPartitions
from kiel.testing.apis.groups import group_error
from kiel.testing.state.errors import ApiError, attempt, codes
from kiel.testing.state.share_group import ShareGroup
lazy from kiel.protocol.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
)
lazy from kiel.protocol.schema import Request, Response
lazy from kiel.protocol.share_group_describe import ShareGroupDescribeRequest, ShareGroupDescribeResponse
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode, ClusterState
lazy from kiel.testing.state.errors import InjectedError

type Handler[R: Request] = Callable[[BrokerNode, Call[R], InjectedError], Response]


def share_group(cluster: ClusterState, name: str, create: bool = False, must_be_empty: bool = False) -> ShareGroup:
    group = cluster.groups.setdefault(name, ShareGroup(cluster, name)) if create else cluster.groups.get(name)
    if not isinstance(group, ShareGroup):
        raise ApiError(codes.GROUP_ID_NOT_FOUND, "There is no share group %s." % name)
    if must_be_empty and group.members:
        raise ApiError(codes.NON_EMPTY_GROUP)
    return group


def _at_coordinator[R: Request](operation: Callable[[ClusterState, Call[R]], dict[str, Any]]) -> Handler[R]:
    """Return the handler of a request for one group. `operation` returns the response's fields."""

    def handle(broker: BrokerNode, call: Call[R], error: InjectedError) -> Response:
        code = group_error(broker, call.body.group_id, error.code, getattr(call.body, "member_id", ""))
        return call.body.response(**attempt(code, operation, broker.cluster, call))

    return handle


def _heartbeat(cluster: ClusterState, call: Call[share_group_heartbeat.ShareGroupHeartbeatRequest]) -> dict[str, Any]:
    request = call.body
    group = share_group(cluster, request.group_id, create=request.member_epoch == 0)
    epoch, assigned = group.heartbeat(request, call.client_id or "")
    assignment = None
    if assigned is not None:
        topics = [HeartbeatTopicPartitions(topic_id=key, partitions=each) for key, each in assigned.items()]
        assignment = HeartbeatAssignment(topic_partitions=topics)
    interval = int(group.config("share.heartbeat.interval.ms"))
    return dict(member_id=request.member_id, member_epoch=epoch, heartbeat_interval_ms=interval, assignment=assignment)


def handle_describe(
    broker: BrokerNode, call: Call[ShareGroupDescribeRequest], error: InjectedError
) -> ShareGroupDescribeResponse:
    groups = [
        share_group_describe.DescribedShareGroup(
            group_id=name, **attempt(group_error(broker, name, error.code_for(name)), _describe, broker.cluster, name)
        )
        for name in call.body.group_ids
    ]
    return call.body.response(groups=groups)


def _describe(cluster: ClusterState, name: str) -> dict[str, Any]:
    group = share_group(cluster, name)
    names = cluster.names_by_id()
    members = []
    for member_id, member in sorted(group.members.items()):
        topics = [
            TopicPartitions(topic_id=topic_id, topic_name=names[topic_id], partitions=partitions)
            for topic_id, partitions in (member.assignment or {}).items()
            if topic_id in names
        ]
        members.append(
            share_group_describe.DescribedShareMember(
                member_id=member_id,
                member_epoch=member.epoch,
                client_id=member.client_id,
                client_host="/127.0.0.1",
                subscribed_topic_names=member.topics,
                assignment=Assignment(topic_partitions=topics),
            )
        )
    return dict(group_state=group.state_name, group_epoch=group.epoch, assignor_name="simple", members=members)


def handle_describe_offsets(
    broker: BrokerNode, call: Call[DescribeShareGroupOffsetsRequest], error: InjectedError
) -> DescribeShareGroupOffsetsResponse:
    groups = []
    for wanted in call.body.groups:
        fields = attempt(group_error(broker, wanted.group_id, error.code), _start_offsets, broker.cluster, wanted)
        groups.append(offsets.DescribeShareGroupOffsetsResponseGroup(group_id=wanted.group_id, **fields))
    return call.body.response(groups=groups)


def _start_offsets(cluster: ClusterState, wanted: offsets.DescribeShareGroupOffsetsRequestGroup) -> dict[str, Any]:
    windows = share_group(cluster, wanted.group_id).partitions
    topics = []
    named = [(topic.topic_name, each) for topic in wanted.topics or () for each in topic.partitions]
    for topic, tps in itertools.groupby(sorted(windows) if wanted.topics is None else named, lambda tp: tp[0]):
        partitions = [
            offsets.DescribeShareGroupOffsetsResponsePartition(
                partition_index=tp[1],
                start_offset=windows[tp].start if tp in windows else -1,
                lag=windows[tp].lag if tp in windows else -1,
            )
            for tp in tps
        ]
        topics.append(offsets.DescribeShareGroupOffsetsResponseTopic(topic_name=topic, partitions=partitions))
    return dict(topics=topics)


def _alter_offsets(cluster: ClusterState, call: Call[alter.AlterShareGroupOffsetsRequest]) -> dict[str, Any]:
    group = share_group(cluster, call.body.group_id, create=True, must_be_empty=True)
    topics = []
    for topic in call.body.topics:
        partitions = []
        for each in topic.partitions:
            tp = topic.topic_name, each.partition_index
            code = 0 if cluster.has_partition(*tp) else codes.UNKNOWN_TOPIC_OR_PARTITION
            fields = attempt(code, group.reset, tp, each.start_offset)
            partitions.append(alter.AlterShareGroupOffsetsResponsePartition(partition_index=tp[1], **fields))
        topics.append(alter.AlterShareGroupOffsetsResponseTopic(topic_name=topic.topic_name, partitions=partitions))
    return dict(responses=topics)


def _delete_offsets(cluster: ClusterState, call: Call[delete.DeleteShareGroupOffsetsRequest]) -> dict[str, Any]:
    group = share_group(cluster, call.body.group_id, must_be_empty=True)
    names = [topic.topic_name for topic in call.body.topics]
    for tp in [tp for tp in group.partitions if tp[0] in names]:
        group.delete_offset(tp)
    return dict(responses=[delete.DeleteShareGroupOffsetsResponseTopic(topic_name=name) for name in names])


APIS = (
    (share_group_heartbeat.ShareGroupHeartbeatRequest, 1, _at_coordinator(_heartbeat)),
    (share_group_describe.ShareGroupDescribeRequest, 1, handle_describe),
    (offsets.DescribeShareGroupOffsetsRequest, 1, handle_describe_offsets),
    (alter.AlterShareGroupOffsetsRequest, 0, _at_coordinator(_alter_offsets)),
    (delete.DeleteShareGroupOffsetsRequest, 0, _at_coordinator(_delete_offsets)),
)
