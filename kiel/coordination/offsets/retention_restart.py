"""Restarts the offset retention of a paused ZooKeeper group that a client has once joined through Kafka.

From Kafka 2.1, the retention of such a group counts from when its last member left (KIP-211), whatever is committed
later. Only another member restarts it, so a paused member joins and leaves. Kafka rejects commits meanwhile, usually
for ``group.initial.rebalance.delay.ms``. The caller therefore holds the PauseLock, and no partition has an owner.
"""

from typing import Any

from tornado import gen

from kiel.coordination.offsets.offset_recommit import KEPT_FOR_MEMBERS
from kiel.groups.protocol import subscription_bytes
from kiel.protocol import errors
from kiel.protocol.describe_groups import DescribeGroupsRequest
from kiel.protocol.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from kiel.protocol.leave_group import LeaveGroupRequest, MemberIdentity
from kiel.protocol.offset_commit import OffsetCommitRequest
lazy from kiel.connection.connection import Connection

# The coordinator removes a member that has failed to leave after this time. Brokers allow 6 s or more by default.
SESSION_MS = 10000

_MEMBER_ID_REQUIRED = errors.named("MEMBER_ID_REQUIRED").code
_GROUP_ID_NOT_FOUND = errors.named("GROUP_ID_NOT_FOUND").code


@gen.coroutine
def restart_retention(connection: Connection, group: str) -> Any:
    """Join and leave `group` at its coordinator, if commits do not restart its retention. Raises KielError."""
    if connection.versions[OffsetCommitRequest.key][1] < KEPT_FOR_MEMBERS:
        return
    (described,) = (yield connection.send(DescribeGroupsRequest(groups=[group]))).groups
    if described.error_code == _GROUP_ID_NOT_FOUND:
        # That is a group of the consumer protocol (KIP-848), whose retention counts from each commit.
        return
    _check(described.error_code, group)
    if described.group_state != "Empty" or not described.protocol_type:
        return
    joined = yield connection.send(_join_request(group, described.protocol_type, ""))
    if joined.error_code == _MEMBER_ID_REQUIRED:
        joined = yield connection.send(_join_request(group, described.protocol_type, joined.member_id))
    _check(joined.error_code, group)
    members = [MemberIdentity(member_id=joined.member_id)]
    left = yield connection.send(LeaveGroupRequest(group_id=group, members=members))
    _check(left.member_error(joined.member_id), group)


def _join_request(group: str, protocol_type: str, member_id: str) -> JoinGroupRequest:
    return JoinGroupRequest(
        group_id=group,
        session_timeout_ms=SESSION_MS,
        rebalance_timeout_ms=SESSION_MS,
        member_id=member_id,
        protocol_type=protocol_type,
        protocols=[JoinGroupRequestProtocol(name="range", metadata=subscription_bytes([]))],
    )


def _check(code: int, group: str) -> None:
    if code:
        raise errors.exception(code, about="group %s" % group)
