"""The classic group protocol: JoinGroup, SyncGroup, Heartbeat, LeaveGroup and DescribeGroups."""

from collections.abc import Callable

from tornado.concurrent import Future

from kiel.protocol import describe_groups, heartbeat, join_group, leave_group, sync_group
from kiel.runtime import futures
from kiel.testing.apis.groups import group_error
from kiel.testing.state.classic_group import STABLE, ClassicGroup
from kiel.testing.state.errors import codes
lazy from kiel.protocol.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
lazy from kiel.protocol.heartbeat import HeartbeatRequest, HeartbeatResponse
lazy from kiel.protocol.join_group import JoinGroupRequest, JoinGroupResponse
lazy from kiel.protocol.leave_group import LeaveGroupRequest, LeaveGroupResponse
lazy from kiel.protocol.schema import Request, Response
lazy from kiel.protocol.sync_group import SyncGroupRequest, SyncGroupResponse
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode, ClusterState
lazy from kiel.testing.state.errors import InjectedError


def _deferred[R: Response](response_class: type[R], **defaults: object) -> tuple[Future[R], Callable[..., None]]:
    """Return a Future of a response, and the callback that resolves it from the response's fields."""
    future: Future[R] = Future()
    return future, lambda **fields: futures.resolve(future, response_class(**dict(defaults, **fields)))


def _request_error(
    broker: BrokerNode, request: Request, error: InjectedError, wrong_type: int = codes.UNKNOWN_MEMBER_ID
) -> int:
    if not request.group_id:
        return codes.INVALID_GROUP_ID
    is_classic = isinstance(broker.cluster.group(request.group_id, create=False), ClassicGroup)
    return group_error(broker, request.group_id, error.code, request.member_id) or (0 if is_classic else wrong_type)


def _classic_group(cluster: ClusterState, name: str, create: bool = False) -> ClassicGroup:
    group = cluster.group(name, create)
    assert isinstance(group, ClassicGroup), "_request_error() refuses other groups"
    return group


def _limit_error(cluster: ClusterState, request: JoinGroupRequest) -> int:
    limit = cluster.broker_configs.integer
    if not limit("group.min.session.timeout.ms") <= request.session_timeout_ms <= limit("group.max.session.timeout.ms"):
        return codes.INVALID_SESSION_TIMEOUT
    group = cluster.group(request.group_id, create=False)
    is_member = request.member_id in group.members or group.static_member(request.group_instance_id)
    return 0 if is_member or len(group.members) < limit("group.max.size") else codes.GROUP_MAX_SIZE_REACHED


def handle_join_group(
    broker: BrokerNode, call: Call[JoinGroupRequest], error: InjectedError
) -> Future[JoinGroupResponse]:
    cluster = broker.cluster
    request = call.body
    if request.group_id in cluster.groups and not error.code:
        cluster.convert_empty_group(request.group_id, cluster.group_class(cluster.timers, cluster.rebalance_delay_ms))
    code = _request_error(broker, request, error, codes.INCONSISTENT_GROUP_PROTOCOL)
    future, respond = _deferred(join_group.JoinGroupResponse, member_id=request.member_id)
    code = code or _limit_error(cluster, request)
    if code:
        respond(error_code=code)
    else:
        group = _classic_group(cluster, request.group_id, create=not request.member_id)
        group.join(request, call.version, call.client_id or "", respond)
    return future


def handle_sync_group(
    broker: BrokerNode, call: Call[SyncGroupRequest], error: InjectedError
) -> Future[SyncGroupResponse]:
    future, respond = _deferred(sync_group.SyncGroupResponse)
    code = _request_error(broker, call.body, error)
    if code:
        respond(error_code=code)
    else:
        _classic_group(broker.cluster, call.body.group_id).sync(call.body, respond)
    return future


def handle_heartbeat(broker: BrokerNode, call: Call[HeartbeatRequest], error: InjectedError) -> HeartbeatResponse:
    code = _request_error(broker, call.body, error)
    code = code or _classic_group(broker.cluster, call.body.group_id).heartbeat(call.body)
    return heartbeat.HeartbeatResponse(error_code=code)


def handle_leave_group(broker: BrokerNode, call: Call[LeaveGroupRequest], error: InjectedError) -> LeaveGroupResponse:
    request = call.body
    code = _request_error(broker, call.body, error, wrong_type=0)
    group = broker.cluster.group(request.group_id, create=False)
    if call.version < 3:
        return leave_group.LeaveGroupResponse(error_code=code or group.leave(request.member_id, None))
    members = [
        leave_group.MemberResponse(
            member_id=each.member_id,
            group_instance_id=each.group_instance_id,
            error_code=group_error(broker, request.group_id, code, each.member_id)
            or group.leave(each.member_id, each.group_instance_id),
        )
        for each in request.members
    ]
    is_per_member = code in (codes.UNKNOWN_MEMBER_ID, codes.FENCED_INSTANCE_ID)
    return leave_group.LeaveGroupResponse(error_code=0 if is_per_member else code, members=members)


def handle_describe_groups(
    broker: BrokerNode, call: Call[DescribeGroupsRequest], error: InjectedError
) -> DescribeGroupsResponse:
    return describe_groups.DescribeGroupsResponse(
        groups=[_describe(broker, name, call.version, error.code_for(name)) for name in call.body.groups]
    )


def _describe(broker: BrokerNode, name: str, version: int, injected: int) -> describe_groups.DescribedGroup:
    group = broker.cluster.groups.get(name)
    code = group_error(broker, name, injected)
    if code or not isinstance(group, ClassicGroup):
        code = code or (codes.GROUP_ID_NOT_FOUND if version >= 6 else 0)
        return describe_groups.DescribedGroup(error_code=code, group_id=name, group_state="Dead")
    is_stable = group.state == STABLE
    members = [
        describe_groups.DescribedGroupMember(
            member_id=member_id,
            group_instance_id=member.instance_id,
            client_id=member.client_id,
            client_host="/" + broker.host,  # Every client is on the loopback interface.
            member_metadata=member.protocols[group.protocol] if is_stable else b"",
            member_assignment=group.assignments.get(member_id, b"") if is_stable else b"",
        )
        for member_id, member in group.members.items()
    ]
    return describe_groups.DescribedGroup(
        group_id=name,
        group_state=group.state_name,
        protocol_type=group.protocol_type,
        protocol_data=group.protocol if is_stable else "",
        members=members,
    )


APIS = (
    (join_group.JoinGroupRequest, 9, handle_join_group),
    (sync_group.SyncGroupRequest, 5, handle_sync_group),
    (heartbeat.HeartbeatRequest, 4, handle_heartbeat),
    (leave_group.LeaveGroupRequest, 5, handle_leave_group),
    (describe_groups.DescribeGroupsRequest, 6, handle_describe_groups),
)
