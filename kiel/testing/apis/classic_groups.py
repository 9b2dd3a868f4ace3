"""The classic group protocol: JoinGroup, SyncGroup, Heartbeat, LeaveGroup and DescribeGroups."""

from tornado.concurrent import Future

from kiel import futures
from kiel.protocol import describe_groups, heartbeat, join_group, leave_group, sync_group
from kiel.testing.apis.groups import group_error
from kiel.testing.state.classic_group import STABLE, ClassicGroup
from kiel.testing.state.errors import codes

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Tuple  # noqa: F401

    from kiel.testing.framing import Call  # noqa: F401
    from kiel.testing.state.cluster import BrokerNode, ClusterState  # noqa: F401
    from kiel.testing.state.errors import InjectedError  # noqa: F401


def _deferred(response_class, **defaults):
    # type: (Any, **Any) -> Tuple[Any, Callable[..., None]]
    """Return a Future of a response, and the callback that resolves it from the response's fields."""
    future = Future()  # type: Any
    return future, lambda **fields: futures.resolve(future, response_class(**dict(defaults, **fields)))


def _request_error(broker, request, error, wrong_type=codes.UNKNOWN_MEMBER_ID):
    # type: (BrokerNode, Any, InjectedError, int) -> int
    if not request.group_id:
        return codes.INVALID_GROUP_ID
    is_classic = isinstance(broker.cluster.group(request.group_id, create=False), ClassicGroup)
    return group_error(broker, request.group_id, error.code, request.member_id) or (0 if is_classic else wrong_type)


def _limit_error(cluster, request):
    # type: (ClusterState, join_group.JoinGroupRequest) -> int
    limit = cluster.broker_configs.integer
    if not limit("group.min.session.timeout.ms") <= request.session_timeout_ms <= limit("group.max.session.timeout.ms"):
        return codes.INVALID_SESSION_TIMEOUT
    group = cluster.group(request.group_id, create=False)
    is_member = request.member_id in group.members or group.static_member(request.group_instance_id)
    return 0 if is_member or len(group.members) < limit("group.max.size") else codes.GROUP_MAX_SIZE_REACHED


def handle_join_group(broker, call, error):
    # type: (BrokerNode, Call, InjectedError) -> Any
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
        group = broker.cluster.group(request.group_id, create=not request.member_id)
        group.join(request, call.version, call.client_id or "", respond)
    return future


def handle_sync_group(broker, call, error):
    # type: (BrokerNode, Call, InjectedError) -> Any
    future, respond = _deferred(sync_group.SyncGroupResponse)
    code = _request_error(broker, call.body, error)
    if code:
        respond(error_code=code)
    else:
        broker.cluster.group(call.body.group_id, create=False).sync(call.body, respond)
    return future


def handle_heartbeat(broker, call, error):
    # type: (BrokerNode, Call, InjectedError) -> Any
    code = _request_error(broker, call.body, error)
    code = code or broker.cluster.group(call.body.group_id, create=False).heartbeat(call.body)
    return heartbeat.HeartbeatResponse(error_code=code)


def handle_leave_group(broker, call, error):
    # type: (BrokerNode, Call, InjectedError) -> Any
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


def handle_describe_groups(broker, call, error):
    # type: (BrokerNode, Call, InjectedError) -> Any
    return describe_groups.DescribeGroupsResponse(
        groups=[_describe(broker, name, call.version, error.code_for(name)) for name in call.body.groups]
    )


def _describe(broker, name, version, injected):
    # type: (BrokerNode, str, int, int) -> Any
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
