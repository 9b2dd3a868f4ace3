"""Whether a coordinator has assigned a member's topics, in a KIP-848 consumer group or a share group.

The coordinator may accept a subscription a second or more before it assigns an added topic. A heartbeat response looks
the same then as when other members have all of that topic, so the member describes its group.
"""

from collections.abc import Collection
from typing import Any

from tornado import gen

from kiel.coordination.offsets import LANE
from kiel.exc import KielError, UnsupportedVersionError
from kiel.groups import verdict
from kiel.protocol import errors
from kiel.runtime import escaping
from kiel.runtime.log_once import LogOnce
lazy from kiel.coordination.members.heartbeat_member import HeartbeatMember
lazy from kiel.protocol.schema import Request, Response, Struct

log = escaping.logger(__name__)


class AssignedTopics:
    """:param group: a GroupContext or ShareContext
    :param request_type: the request that describes this type of group
    """

    def __init__(self, group: Any, request_type: type[Request]) -> None:
        self._group = group
        self._request_type = request_type
        # The topics that the member need not wait for, and the member epoch for which that holds
        self._settled: set[str] = set()
        self._epoch = -1
        self._is_describing = False
        self._attempt = 0
        self._log_once = LogOnce(log)

    def awaited(self, topics: Collection[str]) -> str | None:
        """Return an existing topic whose assignment is still to come, or None. Describes the group if necessary."""
        client = self._group.client
        machine = self._group.member.machine
        missing = {topic for topic in topics if topic in client.cluster.topics}
        missing.difference_update(topic for topic, _ in machine.owned)
        if machine.generation == self._epoch:
            missing -= self._settled
        if not missing:
            self._attempt = 0
            return None
        if not (self._is_describing or client.closing):
            self._is_describing = True
            # A health check may run on another thread.
            client.loop.add_callback(lambda: self._group.tasks.spawn(self._refresh(missing)))
        return min(missing)

    @gen.coroutine
    def _refresh(self, missing: set[str]) -> Any:
        group = self._group
        try:
            if group.member.coordinator_id is not None and not group.client.closing:
                yield self._describe(group.member)
            if not (missing <= self._settled or group.client.closing):
                # The topic may have been deleted.
                yield group.client.cluster.heal()
                yield group.tasks.sleep_unless_closing(group.tasks.backoff(self._attempt))
                self._attempt += 1
        finally:
            self._is_describing = False

    @gen.coroutine
    def _describe(self, member: HeartbeatMember) -> Any:
        group = self._group
        broker_id = member.coordinator_id
        if member.machine.generation != self._epoch:
            self._epoch = member.machine.generation
            self._settled = set()
        results = yield group.client.send({broker_id: self._request_type(group_ids=[group.name])}, lane=LANE)
        result = results[broker_id]
        if not isinstance(result, KielError):
            self._settled = _assigned_to_others(result, member.member_id)
        elif isinstance(result, UnsupportedVersionError):
            self._settled = set(group.subscription.topics)
        elif verdict.word(result) == "refused" and getattr(result, "name", None) != "GROUP_ID_NOT_FOUND":
            text = "group %s cannot be described, so this member may be ready before an added topic is assigned: %s"
            # Under "earliest", a late assignment skips no record. A ShareConsumer has no such setting.
            if getattr(group.client, "auto_offset_reset", None) != "earliest":
                self._log_once.warning(text, group.name, result, key=group.name)
            self._settled = set(group.subscription.topics)
        else:
            # The member's heartbeats find a new coordinator, or rejoin.
            log.debug("group %s: describing the group failed; retrying: %s", group.name, result)


def read_description(response: Response) -> Struct | KielError:
    """Return the group in a ConsumerGroupDescribe or ShareGroupDescribe response, or its BrokerError."""
    group: Struct = response.groups[0]
    if group.error_code:
        return errors.exception(group.error_code, "group %s" % group.group_id, group.error_message)
    return group


def _assigned_to_others(group: Struct, member_id: str) -> set[str]:
    """Return the topics of which other members have partitions, and this member gets none with its next heartbeat."""
    others: set[str] = set()
    own: set[str] = set()
    for member in group.members:
        current = _topics(member.assignment)
        # A share group has no separate target assignment.
        target = _topics(getattr(member, "target_assignment", member.assignment))
        if member.member_id != member_id:
            others |= current | target
        elif member.member_epoch < group.assignment_epoch:
            return set()
        else:
            own = current
            # The rest of its target is still being revoked by other members.
            others |= target
    return others - own


def _topics(assignment: Struct) -> set[str]:
    return {each.topic_name for each in assignment.topic_partitions if each.partitions}
