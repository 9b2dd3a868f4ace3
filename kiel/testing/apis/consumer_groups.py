"""The consumer group protocol (KIP-848): ConsumerGroupHeartbeat and ConsumerGroupDescribe."""

import itertools
import re
import uuid
from collections.abc import Iterable
from typing import Any

from kiel.protocol import consumer_group_describe as describe
from kiel.protocol import consumer_group_heartbeat as heartbeat
from kiel.testing.apis.groups import group_error
from kiel.testing.state.assignors import ASSIGNORS
from kiel.testing.state.consumer_group import JOIN, STATIC_LEAVE, ConsumerProtocolGroup, anchored, has_subscription
from kiel.testing.state.errors import ApiError, attempt, codes
lazy from kiel.protocol.consumer_group_describe import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
)
lazy from kiel.protocol.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode, ClusterState
lazy from kiel.testing.state.errors import InjectedError

CONSUMER_MEMBER_TYPE = 1


def handle_consumer_group_heartbeat(
    broker: BrokerNode, call: Call[ConsumerGroupHeartbeatRequest], error: InjectedError
) -> ConsumerGroupHeartbeatResponse:
    code = group_error(broker, call.body.group_id, error.code, call.body.member_id)
    return heartbeat.ConsumerGroupHeartbeatResponse(**attempt(code, _heartbeat, broker.cluster, call))


def _heartbeat(cluster: ClusterState, call: Call[ConsumerGroupHeartbeatRequest]) -> dict[str, Any]:
    request = call.body
    name = call.body.group_id
    if call.version == 0 and request.member_epoch == JOIN:
        request.member_id = request.member_id or uuid.uuid4().hex
    _validate(request)
    if request.member_epoch == JOIN:
        cluster.convert_empty_group(name, ConsumerProtocolGroup(cluster, name))
    fields = _group(cluster, name).heartbeat(request, call.client_id or "")
    if fields.get("assignment") is not None:
        topics = [heartbeat.HeartbeatTopicPartitions(**each) for each in _by_topic(fields["assignment"])]
        fields["assignment"] = heartbeat.HeartbeatAssignment(topic_partitions=topics)
    return fields


def _validate(request: ConsumerGroupHeartbeatRequest) -> None:
    if not request.group_id or not request.member_id:
        raise ApiError(codes.INVALID_REQUEST, "The group id and the member id must not be empty.")
    if request.member_epoch < STATIC_LEAVE or (request.member_epoch == STATIC_LEAVE and not request.instance_id):
        raise ApiError(codes.INVALID_REQUEST, "Epoch %d is invalid for this member." % request.member_epoch)
    may_join = has_subscription(request) and request.rebalance_timeout_ms != -1 and request.topic_partitions == []
    if request.member_epoch == JOIN and not may_join:
        raise ApiError(codes.INVALID_REQUEST, "A join needs a subscription, a rebalance timeout and no partitions.")
    if request.server_assignor is not None and request.server_assignor not in ASSIGNORS:
        raise ApiError(codes.UNSUPPORTED_ASSIGNOR, "The assignors are %s." % " and ".join(sorted(ASSIGNORS)))
    try:
        re.compile(anchored(request.subscribed_topic_regex or ""))
    except re.error as error:
        raise ApiError(codes.INVALID_REGULAR_EXPRESSION, str(error))


def _group(cluster: ClusterState, name: str) -> ConsumerProtocolGroup:
    group = cluster.groups.get(name)
    if group is None:
        raise ApiError(codes.GROUP_ID_NOT_FOUND, "Group %s does not exist." % name)
    if not isinstance(group, ConsumerProtocolGroup):
        text = "Group %s is a %s group. EmbeddedCluster converts only empty classic groups."
        raise ApiError(codes.GROUP_ID_NOT_FOUND, text % (name, group.group_type))
    return group


def _by_topic(partitions: Iterable[tuple[bytes, int]]) -> list[dict[str, Any]]:
    grouped = itertools.groupby(sorted(partitions), lambda tp: tp[0])
    return [dict(topic_id=topic_id, partitions=[number for _, number in tps]) for topic_id, tps in grouped]


def handle_consumer_group_describe(
    broker: BrokerNode, call: Call[ConsumerGroupDescribeRequest], error: InjectedError
) -> ConsumerGroupDescribeResponse:
    groups = [
        describe.DescribedGroup(
            group_id=name, **attempt(group_error(broker, name, error.code_for(name)), _describe, broker, name)
        )
        for name in call.body.group_ids
    ]
    return describe.ConsumerGroupDescribeResponse(groups=groups)


def _describe(broker: BrokerNode, name: str) -> dict[str, Any]:
    group = _group(broker.cluster, name)
    names = broker.cluster.names_by_id()

    def assignment(partitions: Iterable[tuple[bytes, int]]) -> describe.Assignment:
        topics = _by_topic(tp for tp in partitions if tp[0] in names)
        return describe.Assignment(
            topic_partitions=[describe.TopicPartitions(topic_name=names[each["topic_id"]], **each) for each in topics]
        )

    members = [
        describe.Member(
            member_id=member_id,
            instance_id=member.instance_id,
            rack_id=member.rack_id,
            member_epoch=member.epoch,
            client_id=member.client_id,
            client_host="/" + broker.host,
            member_type=CONSUMER_MEMBER_TYPE,
            subscribed_topic_names=member.subscribed_topic_names,
            subscribed_topic_regex=member.subscribed_topic_regex,
            assignment=assignment(member.assigned),
            target_assignment=assignment(member.target),
        )
        for member_id, member in group.members.items()
    ]
    return dict(
        group_state=group.state_name,
        group_epoch=group.epoch,
        assignment_epoch=group.epoch,
        assignor_name=group.assignor,
        members=members,
    )


APIS = (
    (heartbeat.ConsumerGroupHeartbeatRequest, 1, handle_consumer_group_heartbeat),
    (describe.ConsumerGroupDescribeRequest, 1, handle_consumer_group_describe),
)
