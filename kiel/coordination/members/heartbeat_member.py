"""Drives the heartbeat state machine, for consumer groups (KIP-848) and share groups (KIP-932)."""

import base64
import uuid
from typing import Any

from tornado import gen

from kiel.coordination.members.broker_member import BrokerMember
from kiel.exc import AuthorizationError
from kiel.groups import actions, events
from kiel.groups.consumer.membership import HeartbeatMembership
from kiel.protocol import errors
from kiel.runtime import escaping
lazy from kiel.coordination.members.context_interface import MemberContext
lazy from kiel.groups.base_state_machine import Settings
lazy from kiel.protocol.schema import Request, Response

log = escaping.logger(__name__)

LEAVE_EPOCH = -1
STATIC_LEAVE_EPOCH = -2

# The number of metadata refreshes after which an unknown topic id is logged
WARN_AFTER_REFRESHES = 10
# The number of topics that an error message lists
MAX_NAMED_TOPICS = 10

_TOPIC_DENIED = errors.named("TOPIC_AUTHORIZATION_FAILED").code


class HeartbeatMember(BrokerMember):
    """A member whose coordinator assigns the partitions. A subclass builds the request for its type of group."""

    def __init__(self, group: MemberContext, settings: Settings) -> None:
        member_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode("ascii").rstrip("=")
        self.machine: HeartbeatMembership = HeartbeatMembership(settings, member_id)
        super().__init__(group, self.machine)
        self._performers.update({actions.SendGroupHeartbeat: self._heartbeat, actions.SendLeave: self._leave})
        self._is_resolving = False

    def _build_heartbeat(self, action: actions.SendGroupHeartbeat) -> Request:
        """Return the request for `action`."""
        raise NotImplementedError

    def start(self) -> None:
        self.post(events.TopicsNamed(dict(self._client.cluster.topic_names)))
        super().start()

    def metadata_changed(self) -> None:
        """Update the subscription and the topic names."""
        self._tell_subscription()
        self.want(events.TopicsNamed(dict(self._client.cluster.topic_names)))

    def _heartbeat(self, action: actions.SendGroupHeartbeat) -> None:
        self._ask(action, self._build_heartbeat, self._response_timeout_ms)

    def _leave(self, action: actions.SendLeave) -> None:
        self._ask(action, self._build_leave, self._response_timeout_ms)

    def _build_leave(self, action: actions.SendLeave) -> Request:
        epoch = STATIC_LEAVE_EPOCH if self.machine.keeps_place else LEAVE_EPOCH
        return self._build_heartbeat(actions.SendGroupHeartbeat(action.attempt, action.member_id, epoch, None, None))

    def read(self, response: Response) -> None:
        """Pass a heartbeat response to the state machine."""
        action = self._asked.get(id(response.request))
        if action is None:
            return
        if response.error_code:
            subject = "group %s" % self._group.name
            if response.error_code == _TOPIC_DENIED:
                subject += ", " + self._describe_denied_topics()
                # The member cannot rejoin until its pattern has stopped matching the topic.
                self._client.heal_cluster = True
            error = errors.exception(response.error_code, subject, response.error_message)
            self.post(events.Failed(action.attempt, error))
        elif isinstance(action, actions.SendLeave):
            self.post(events.Left(action.attempt))
        else:
            assignment = response.assignment
            interval = response.heartbeat_interval_ms / 1000.0
            if assignment is not None:
                assignment = {each.topic_id: frozenset(each.partitions) for each in assignment.topic_partitions}
            self.post(events.GroupHeartbeatAnswered(action.attempt, response.member_epoch, interval, assignment))
            if self.machine.unresolved and not self._is_resolving:
                self._tasks.spawn(self._resolve_topics())

    def _describe_denied_topics(self) -> str:
        """The coordinator does not say which topic it denied. Name those that metadata reports, or all candidates."""
        topics = self._group.subscription.topics
        topic_errors = self._client.cluster.topic_errors
        denied = [topic for topic in topics if isinstance(topic_errors.get(topic), AuthorizationError)] or topics
        return "topic " + " or ".join(denied[:MAX_NAMED_TOPICS] + ["another"] * (len(denied) > MAX_NAMED_TOPICS))

    @gen.coroutine
    def _resolve_topics(self) -> Any:
        """Refresh metadata until every assigned topic id has a name."""
        self._is_resolving = True
        attempt = 0
        try:
            while self.machine.unresolved and not self._client.closing:
                if attempt == WARN_AFTER_REFRESHES:
                    log.warning("group %s: an assigned topic is missing from the metadata; retrying", self._group.name)
                yield self._client.cluster.heal()
                yield self._tasks.sleep_unless_closing(self._tasks.backoff(attempt))
                attempt += 1
        finally:
            self._is_resolving = False
