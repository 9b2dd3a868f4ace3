"""Share group membership: the heartbeats of the consumer protocol, without exclusive ownership."""

from collections.abc import Callable
from typing import Any

from tornado import gen

from kiel.coordination.members.broker_member import subscribed_topics
from kiel.coordination.members.heartbeat_member import HeartbeatMember
from kiel.exc import ConfigurationError, UnknownTopicError, UnsupportedVersionError
from kiel.groups import events
from kiel.groups.base_state_machine import Settings
from kiel.protocol.share_acknowledge import ShareAcknowledgeRequest
from kiel.protocol.share_fetch import ShareFetchRequest
from kiel.protocol.share_group_heartbeat import ShareGroupHeartbeatRequest
from kiel.share import unassigned_topics
from kiel.share.fetcher import ShareFetcher
from kiel.share.group_configs import SafeDefaults
from kiel.share.lock_tracker import SharePartition
from kiel.type_aliases import TP
lazy from kiel.connection import Connection
lazy from kiel.coordination.subscription import Subscription
lazy from kiel.groups.actions import FindCoordinator, SendGroupHeartbeat
lazy from kiel.protocol.schema import Response

# Kafka's default. The broker does not report the group's session timeout.
SESSION_SECONDS = 45.0

# The heartbeat interval, and the shorter one after a change of the assignment. The broker may ask for less.
HEARTBEAT_SECONDS = 3.0
REBALANCE_CHECK_SECONDS = 0.2

MAX_JOIN_FAILURES = 5


def check_broker(connection: Connection) -> None:
    """Raise UnsupportedVersionError unless the broker serves share groups with record limits and lock renewal."""
    required = {ShareGroupHeartbeatRequest.key: 1, ShareFetchRequest.key: 2, ShareAcknowledgeRequest.key: 2}
    if any(connection.versions.get(key, (0, -1))[1] < version for key, version in required.items()):
        text = "ShareConsumer requires Kafka 4.2 or later; upgrade the broker at %s, or use ManagedConsumer.process()"
        raise UnsupportedVersionError(text % connection.address)
    if connection.features.get("share.version", 0) < 1:
        text = "share groups are disabled on the broker at %s; run kafka-features.sh upgrade --feature share.version=1"
        raise UnsupportedVersionError(text % connection.address)


class ShareMember(HeartbeatMember):
    """``topic_ids`` are those in the latest assignment."""

    group_protocol = "share"
    topic_ids: frozenset[bytes] = frozenset()

    def __init__(self, group: ShareContext, settings: Settings) -> None:
        super().__init__(group, settings)
        self._safe_defaults = SafeDefaults(group.client, group.tasks, self._response_timeout_ms)

    def start(self) -> None:
        super().start()
        self._group.tasks.spawn(unassigned_topics.watch(self._group))

    def read(self, response: Response) -> None:
        if response.assignment is not None and id(response.request) in self._asked:
            self.topic_ids = frozenset(each.topic_id for each in response.assignment.topic_partitions)
        super().read(response)

    @gen.coroutine
    def _find_coordinator(self, action: FindCoordinator) -> Any:
        """The first step of a join waits for the group's configs, and is retried or fails with them."""
        if not self._safe_defaults.is_done:
            error = yield self._safe_defaults.apply()
            if error is not None:
                self.post(events.Failed(action.attempt, error))
                return
        yield super()._find_coordinator(action)

    def _build_heartbeat(self, action: SendGroupHeartbeat) -> ShareGroupHeartbeatRequest:
        return ShareGroupHeartbeatRequest(
            group_id=self._group.name,
            member_id=action.member_id,
            member_epoch=action.epoch,
            rack_id=(self._client.rack or None) if action.topics is not None else None,
            subscribed_topic_names=action.topics,
        )


class ShareContext:
    """Serves the member as its GroupContext and Ownership. Locks protect records, so a revocation waits for nothing.

    :param on_absence: called while the member is out of the group because of `max_poll_interval_ms`
    """

    def __init__(self, fetcher: ShareFetcher, subscription: Subscription, on_absence: Callable[[], None]) -> None:
        self.tasks = fetcher.tasks
        self.name = fetcher.client.group_name
        self.client = fetcher.client
        self.subscription = subscription
        self.ownership = self
        self.rebalances = 0
        self._fetcher = fetcher
        self._on_absence = on_absence
        self.assigned: frozenset[TP] = frozenset()
        self._was_in_doubt = False
        settings = Settings(
            group=self.name,
            topics=subscribed_topics(subscription),
            cooperative=True,
            static=False,
            session_timeout=SESSION_SECONDS,
            heartbeat_interval=HEARTBEAT_SECONDS,
            rebalance_check=REBALANCE_CHECK_SECONDS,
            max_poll_interval=self.client.max_poll_interval_ms / 1000.0,
            max_retries=MAX_JOIN_FAILURES,
            retry_backoff=self.tasks.backoff,
            rebalance_backoff=self.tasks.backoff,
            coordinator_timeout=self.client.api_timeout_ms / 1000.0,
        )
        self.member = ShareMember(self, settings)
        fetcher.member_id = self.member.member_id

    def metadata_changed(self) -> None:
        self.member.metadata_changed()
        self._assign(self.assigned)
        for topic, error in self.client.cluster.topic_errors.items():
            if not self.subscription.covers(topic):
                self._fetcher.withdraw(error)
            elif not (error.retriable or isinstance(error, UnknownTopicError)):
                self._fetcher.report(error)

    def adopt(self, added: frozenset[TP]) -> None:
        self.rebalances += 1
        self._assign(self.assigned | added)

    def lose(self, lost: frozenset[TP]) -> None:
        self._assign(self.assigned - lost)

    def give_up(self, revoked: frozenset[TP], done: Callable[[], None]) -> None:
        self.lose(revoked)
        done()

    def _assign(self, assigned: frozenset[TP]) -> None:
        self.assigned = assigned
        self._was_in_doubt = self.member.machine.is_in_doubt
        ids = self.client.cluster.topic_ids
        # A recreated topic has no share state until the coordinator assigns it under its new id.
        subscribed = [tp for tp in assigned if self.subscription.covers(tp[0])]
        current = [SharePartition(*tp, ids[tp[0]]) for tp in subscribed if ids.get(tp[0]) in self.member.topic_ids]
        self._fetcher.assign(frozenset(() if self._was_in_doubt else current))

    def member_changed(self) -> None:
        if self.member.machine.is_in_doubt != self._was_in_doubt:
            self._assign(self.assigned)
        if self.member.machine.is_stale:
            self._on_absence()

    def report_error(self, error: Exception) -> None:
        if getattr(error, "name", None) == "GROUP_ID_NOT_FOUND":
            text = "group %s is not a share group; choose another name, or delete that group (%s)"
            error = ConfigurationError(text % (self.name, error))
        self._fetcher.report(error)
