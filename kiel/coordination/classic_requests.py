"""Builds classic group protocol requests from the actions of the membership state machine.

`group` is the group id, `instance` the group_instance_id or None, and `action` one of kiel.groups.actions.
"""

from kiel.protocol.heartbeat import HeartbeatRequest
from kiel.protocol.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from kiel.protocol.leave_group import LeaveGroupRequest, MemberIdentity
from kiel.protocol.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic
from kiel.protocol.sync_group import SyncGroupRequest, SyncGroupRequestAssignment

if False:  # Python 2.7 has no typing module.
    from typing import List, Optional, Tuple  # noqa: F401

    from kiel.groups.actions import SendHeartbeat, SendJoin, SendLeave, SendSync  # noqa: F401

PROTOCOL_TYPE = "consumer"


def join(group, instance, action, protocols, session_timeout_ms, rebalance_timeout_ms):
    # type: (str, Optional[str], SendJoin, List[Tuple[str, bytes]], int, int) -> JoinGroupRequest
    """`protocols` is [(name, metadata)] in order of preference."""
    return JoinGroupRequest(
        group_id=group,
        session_timeout_ms=session_timeout_ms,
        rebalance_timeout_ms=rebalance_timeout_ms,
        member_id=action.member_id,
        group_instance_id=instance,
        protocol_type=PROTOCOL_TYPE,
        protocols=[JoinGroupRequestProtocol(name=name, metadata=metadata) for name, metadata in protocols],
    )


def sync(group, instance, action, protocol):
    # type: (str, Optional[str], SendSync, str) -> SyncGroupRequest
    """`protocol` is the name of the group's selected assignor."""
    return SyncGroupRequest(
        group_id=group,
        generation_id=action.generation,
        member_id=action.member_id,
        group_instance_id=instance,
        protocol_type=PROTOCOL_TYPE,
        protocol_name=protocol,
        assignments=[
            SyncGroupRequestAssignment(member_id=member_id, assignment=given)
            for member_id, given in action.assignments.items()
        ],
    )


def heartbeat(group, instance, action):
    # type: (str, Optional[str], SendHeartbeat) -> HeartbeatRequest
    return HeartbeatRequest(
        group_id=group, generation_id=action.generation, member_id=action.member_id, group_instance_id=instance
    )


def leave(group, instance, action):
    # type: (str, Optional[str], SendLeave) -> LeaveGroupRequest
    member = MemberIdentity(
        member_id=action.member_id, group_instance_id=instance, reason="the consumer is leaving the group"
    )
    return LeaveGroupRequest(group_id=group, members=[member])


def committed(group, topic, partition):
    # type: (str, str, int) -> OffsetFetchRequest
    """Build a probe that succeeds only on a coordinator that has loaded the group."""
    topics = [OffsetFetchRequestTopic(name=topic, partition_indexes=[partition])]
    return OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id=group, topics=topics)])
