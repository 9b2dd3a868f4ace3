"""The coordinator's state machine for the classic group protocol.

A change of membership moves the group to PREPARING. Once every member has joined, or the rebalance times out, a new
generation begins in COMPLETING. The leader's SyncGroup makes it STABLE. JoinGroup and SyncGroup are answered through
callbacks, which receive the fields of the response.
"""

import collections
import itertools
from collections.abc import Callable
from typing import Any

from kiel.exc import ProtocolError
from kiel.protocol.consumer_protocol import ConsumerProtocolSubscription
from kiel.protocol.join_group import JoinGroupResponseMember
from kiel.testing.state.errors import codes
from kiel.testing.state.group import CoordinatedGroup
lazy from kiel.protocol.heartbeat import HeartbeatRequest
lazy from kiel.protocol.join_group import JoinGroupRequest
lazy from kiel.protocol.sync_group import SyncGroupRequest
lazy from kiel.testing.server import BrokerTimers

type Respond = Callable[..., None]

EMPTY = "empty"
PREPARING = "preparing"
COMPLETING = "completing"
STABLE = "stable"
STATE_NAMES = {EMPTY: "Empty", PREPARING: "PreparingRebalance", COMPLETING: "CompletingRebalance", STABLE: "Stable"}

# JoinGroup versions
REQUIRES_MEMBER_ID = 4  # KIP-394
SKIPS_ASSIGNMENT = 9  # KIP-814


class JoinedMember:
    """A member's latest JoinGroup. ``waiting`` holds the callbacks of its unanswered "join" and "sync" requests."""

    def __init__(self, request: JoinGroupRequest, client_id: str) -> None:
        self.instance_id = request.group_instance_id
        self.client_id = client_id
        # The order is the member's preference, so it counts in comparisons.
        self.protocols = collections.OrderedDict((each.name, each.metadata) for each in request.protocols)
        self.session_timeout_ms = request.session_timeout_ms
        has_timeout = request.rebalance_timeout_ms >= 0
        self.rebalance_timeout_ms = request.rebalance_timeout_ms if has_timeout else request.session_timeout_ms
        self.waiting: dict[str, Respond] = {}

    def fail(self, code: int) -> None:
        while self.waiting:
            self.waiting.popitem()[1](error_code=code)


class ClassicGroup(CoordinatedGroup):
    group_type = "classic"

    def __init__(self, timers: BrokerTimers, initial_delay_ms: int) -> None:
        super().__init__()
        self.members: dict[str, JoinedMember] = {}
        self.state = EMPTY
        self.generation = 0
        self.leader = ""
        self.protocol = ""
        self.assignments: dict[str, bytes] = {}
        self._timers = timers
        self._initial_delay_ms = initial_delay_ms
        self._is_delayed = False
        self._issued_ids: set[str] = set()  # not yet used to join
        self._numbers = itertools.count(1)

    @property
    def state_name(self) -> str:
        return STATE_NAMES[self.state]

    def is_subscribed(self, topic: str) -> bool:
        subscriptions = (data for member in self.members.values() for data in member.protocols.values())
        try:
            return any(topic in ConsumerProtocolSubscription.from_bytes(data).topics for data in subscriptions)
        except ProtocolError:
            # Like Kafka, assume that an unreadable subscription includes every topic.
            return True

    # Validation

    def _member_error(self, member_id: str, generation: int, instance_id: str | None) -> int:
        if self.static_member(instance_id) not in ("", member_id):
            return codes.FENCED_INSTANCE_ID
        if member_id not in self.members:
            return codes.UNKNOWN_MEMBER_ID
        return 0 if generation == self.generation else codes.ILLEGAL_GENERATION

    def commit_error(self, member_id: str, generation: int, instance_id: str | None, transactional: bool) -> int:
        if generation < 0 and (not self.members or (transactional and not member_id)):
            return 0
        code = self._member_error(member_id, generation, instance_id)
        if code or transactional:
            return code
        self._renew_session(member_id)
        return codes.REBALANCE_IN_PROGRESS if self.state == COMPLETING else 0

    def _is_common(self, protocol: str) -> bool:
        return all(protocol in member.protocols for member in self.members.values())

    def _join_error(self, request: JoinGroupRequest) -> int:
        has_other_type = self.members and request.protocol_type != self.protocol_type
        if has_other_type or not any(self._is_common(each.name) for each in request.protocols):
            return codes.INCONSISTENT_GROUP_PROTOCOL
        if not request.member_id or request.member_id in self._issued_ids:
            return 0
        return self._member_error(request.member_id, self.generation, request.group_instance_id)

    # Requests

    def join(self, request: JoinGroupRequest, version: int, client_id: str, respond: Respond) -> None:
        code = self._join_error(request)
        if code:
            return respond(error_code=code)
        member_id = request.member_id or "member-%d" % next(self._numbers)
        if not request.member_id and request.group_instance_id is None and version >= REQUIRES_MEMBER_ID:
            self._issued_ids.add(member_id)
            return respond(error_code=codes.MEMBER_ID_REQUIRED, member_id=member_id)
        self._issued_ids.discard(member_id)
        self.protocol_type = request.protocol_type
        member = JoinedMember(request, client_id)
        replaced_id = self.static_member(request.group_instance_id)
        if replaced_id and not request.member_id:
            fields = self._replace(replaced_id, member_id, member, version)
        else:
            fields = self._register(member_id, member)
        member.waiting["join"] = respond
        if fields is None:
            self.rebalance()
        else:
            self._respond(member_id, "join", fields)

    def _register(self, member_id: str, member: JoinedMember) -> dict[str, Any] | None:
        """Add or update a member. Return its JoinGroup response if no rebalance is needed."""
        previous = self.members.get(member_id)
        self.members[member_id] = member
        if previous is None:
            return None
        previous.fail(codes.REBALANCE_IN_PROGRESS)
        is_retry = self.state == COMPLETING or (self.state == STABLE and member_id != self.leader)
        return self.join_result(member_id) if is_retry and previous.protocols == member.protocols else None

    def _replace(self, old_id: str, new_id: str, member: JoinedMember, version: int) -> dict[str, Any] | None:
        """Fence a static member's predecessor (KIP-345). Return as ``_register()`` does."""
        self._evict(old_id, codes.FENCED_INSTANCE_ID)
        self.members[new_id] = member
        self.assignments[new_id] = self.assignments.pop(old_id, b"")
        old_leader = self.leader
        if old_leader == old_id:
            self.leader = new_id
        if self.state != STABLE or self._select_protocol() != self.protocol:
            return None
        if version >= SKIPS_ASSIGNMENT:
            return dict(self.join_result(new_id), skip_assignment=self.leader == new_id)
        return dict(self.join_result(new_id), leader=old_leader, members=[])

    def sync(self, request: SyncGroupRequest, respond: Respond) -> None:
        code = self.heartbeat(request)
        if code:
            return respond(error_code=code)
        member = self.members[request.member_id]
        member.fail(codes.REBALANCE_IN_PROGRESS)
        member.waiting["sync"] = respond
        if self.state == COMPLETING and request.member_id == self.leader:
            self._timers.cancel(self)
            self.state = STABLE
            self.assignments = {each.member_id: each.assignment for each in request.assignments}
        if self.state == STABLE:
            for member_id in self._waiting_for("sync"):
                assignment = self.assignments.get(member_id, b"")
                fields = dict(protocol_type=self.protocol_type, protocol_name=self.protocol, assignment=assignment)
                self._respond(member_id, "sync", fields)

    def heartbeat(self, request: HeartbeatRequest | SyncGroupRequest) -> int:
        code = self._member_error(request.member_id, request.generation_id, request.group_instance_id)
        if code:
            return code
        self._renew_session(request.member_id)
        return codes.REBALANCE_IN_PROGRESS if self.state == PREPARING else 0

    def leave(self, member_id: str, instance_id: str | None) -> int:
        if member_id in self._issued_ids:
            self._issued_ids.remove(member_id)
            return 0
        member_id = member_id or self.static_member(instance_id)
        code = self._member_error(member_id, self.generation, instance_id)
        if not code:
            self.remove(member_id)
        return code

    def _waiting_for(self, kind: str) -> list[str]:
        return [member_id for member_id, member in self.members.items() if kind in member.waiting]

    def _respond(self, member_id: str, kind: str, fields: dict[str, Any]) -> None:
        self._renew_session(member_id)
        self.members[member_id].waiting.pop(kind)(**fields)

    # Sessions

    def _renew_session(self, member_id: str) -> None:
        timeout_ms = self.members[member_id].session_timeout_ms
        self._timers.start((self, member_id), timeout_ms, lambda: self._expire(member_id))

    def _expire(self, member_id: str) -> None:
        # A member cannot send heartbeats while it waits for a response. The response renews its session.
        if not self.members[member_id].waiting:
            self.remove(member_id)

    def remove(self, member_id: str) -> None:
        if member_id in self.members:
            self._evict(member_id, codes.UNKNOWN_MEMBER_ID)
            self.rebalance()

    def _evict(self, member_id: str, code: int) -> None:
        self._timers.cancel((self, member_id))
        self.members.pop(member_id).fail(code)

    # Rebalances

    def rebalance(self) -> None:
        """Start a rebalance unless one is running, and complete it if every member has joined."""
        if not self.members:
            self._timers.cancel(self)
            self.state = EMPTY
            self.leader = ""
            self.protocol = ""
            self.assignments = {}
            return
        if self.state != PREPARING:
            self._is_delayed = self.state == EMPTY and self._initial_delay_ms > 0
            self.state = PREPARING
            for member_id in self._waiting_for("sync"):
                self._respond(member_id, "sync", {"error_code": codes.REBALANCE_IN_PROGRESS})
            timeout_ms = self._initial_delay_ms if self._is_delayed else self._rebalance_timeout_ms()
            self._timers.start(self, timeout_ms, self._complete_join)
        if not self._is_delayed and len(self._waiting_for("join")) == len(self.members):
            self._complete_join()

    def _rebalance_timeout_ms(self) -> int:
        return max(member.rebalance_timeout_ms for member in self.members.values())

    def _complete_join(self) -> None:
        """Begin the next generation without the dynamic members that have not joined."""
        for member_id, member in list(self.members.items()):
            if not member.waiting and member.instance_id is None:
                self._evict(member_id, codes.UNKNOWN_MEMBER_ID)
        if not self.members:
            return self.rebalance()
        joined = self._waiting_for("join")
        if not joined:
            return self._timers.start(self, self._rebalance_timeout_ms(), self._complete_join)
        self.generation += 1
        self.state = COMPLETING
        self.protocol = self._select_protocol()
        self.assignments = {}
        if self.leader not in joined:
            self.leader = joined[0]
        self._timers.start(self, self._rebalance_timeout_ms(), lambda: self.remove(self.leader))
        for member_id in joined:
            self._respond(member_id, "join", self.join_result(member_id))

    def _select_protocol(self) -> str:
        """Each member votes for the first of its assignors that all members support."""
        members = list(self.members.values())
        common = [name for name in members[0].protocols if self._is_common(name)]
        votes = [next(name for name in member.protocols if name in common) for member in members]
        return max(common, key=votes.count)

    def join_result(self, member_id: str) -> dict[str, Any]:
        members = [
            JoinGroupResponseMember(
                member_id=key, group_instance_id=member.instance_id, metadata=member.protocols[self.protocol]
            )
            for key, member in (self.members.items() if member_id == self.leader else ())
        ]
        return dict(
            generation_id=self.generation,
            protocol_type=self.protocol_type,
            protocol_name=self.protocol,
            leader=self.leader,
            member_id=member_id,
            members=members,
        )
