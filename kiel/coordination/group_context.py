"""Connects the components of a consumer group member, and queues their errors for the application."""
from tornado import gen

from kiel import clock
from kiel.coordination.error_pacing import ErrorPacing
from kiel.coordination.group_offsets import GroupOffsets
from kiel.coordination.ownership import Ownership
from kiel.coordination.polling import Polling
from kiel.coordination.stranded_retries import StrandedRetries
from kiel.exc import UnknownTopicError

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Dict, Optional  # noqa: F401

    from kiel.coordination.member_interface import Member  # noqa: F401
    from kiel.exc import BrokerError  # noqa: F401


class GroupContext(object):
    """State shared by a group member's components.

    ``set_up`` adds the components once the consumer is connected: ``member`` determines the assignment, ``ownership``
    acquires and revokes partitions, ``offsets`` commits, and ``polling`` tracks the application's calls.

    :param client: the consumer; components use only its public settings, cluster and ``send``
    :param tasks: its Tasks
    :param assignment: its Assignment
    :param subscription: its Subscription
    """

    def __init__(self, client, tasks, assignment, subscription):
        # type: (Any, Any, Any, Any) -> None
        self.client, self.tasks, self.assignment, self.subscription = client, tasks, assignment, subscription
        self.name = client.group_name
        # None until the consumer is connected.
        self.member = self.offsets = self.ownership = self.polling = None  # type: Any
        self.stranded_retries = StrandedRetries(self)
        self._errors = ErrorPacing()

    def set_up(self, member, callback_seconds, commit_seconds, keeps_offsets_in_zookeeper=False):
        # type: (Member, float, float, bool) -> None
        """Create the components. See Ownership for `callback_seconds` and `commit_seconds`."""
        client = self.client
        self.member = member
        self.offsets = GroupOffsets(self, keeps_offsets_in_zookeeper)
        self.ownership = Ownership(self, callback_seconds, commit_seconds)
        self.polling = Polling(
            client.loop,
            clock.now,
            self.assignment.has_calls,
            self.assignment.has_unacked,
            client.rebalance_drain_ms / 1000.0,
            lambda: self.member.poll_started(),
            lambda: self.member.poll_ended(),
        )
        client.cluster.on_change.append(self._note_topics)
        self._note_topics()
        if not keeps_offsets_in_zookeeper:
            # Offsets in ZooKeeper never expire.
            self.tasks.spawn(self.offsets.refresh.run())

    def replace_member(self, member):
        # type: (Any) -> None
        """Replace a member that owns no partitions with one of another group protocol, and start it."""
        self.member.stop()
        self.member = member
        member.start()
        if self.polling.is_here:
            member.poll_started()

    @property
    def autocommits(self):
        # type: () -> bool
        """Whether acknowledged offsets are committed automatically. A Processor makes its own commits."""
        return self.client.autocommit and self.assignment.processor is None

    @property
    def rebalance_listener(self):
        # type: () -> Any
        """The object whose ``pre_rebalance_callback`` and ``post_rebalance_callback`` are called."""
        return self.assignment.processor or self.client

    def _note_topics(self):
        # type: () -> None
        self.subscription.note(self.client.cluster)

    def member_changed(self):
        # type: () -> None
        """Apply a possible change in the member's assigned, revoked or withheld partitions."""
        if self.member.in_doubt:
            # Calls in progress must not deliver records that they took from these partitions.
            self.assignment.take_back(self.member.in_doubt)
        self.ownership.withhold()
        self.polling.await_application(self.member.awaits_application)

    # -- errors for the application

    def tell(self, error):
        # type: (Exception) -> None
        """Queue `error` for a waiting call or the next one."""
        if self._errors.put(error):
            self.tasks.spawn(self._wake_when_due())

    @gen.coroutine
    def _wake_when_due(self):
        # type: () -> Any
        pause = self._errors.pause(clock.now())
        if pause > 0:
            yield self.tasks.sleep_unless_closing(pause)
        for topic in [None] + list(self.assignment.calls):
            self.assignment.fetcher.bells.ring(topic)

    def has_pending_error(self):
        # type: () -> bool
        """Whether `raise_told` would raise something."""
        return self._errors.is_due(clock.now())

    def raise_told(self):
        # type: () -> None
        """Raise the queued error if it is due."""
        error = self._errors.take(clock.now())
        if error is not None:
            raise error

    def refusal(self, topic):
        # type: (str) -> Optional[BrokerError]
        """Return the topic's non-retriable metadata error, or None. An unknown topic does not count."""
        error = self.client.cluster.topic_errors.get(topic)
        passes = error is None or error.retriable or isinstance(error, UnknownTopicError)
        return None if passes else error

    def refusals(self):
        # type: () -> Dict[str, BrokerError]
        """Return {topic: metadata error} for subscribed topics without readers. Readers report their own errors."""
        readers = self.assignment.fetcher.readers
        unread = [topic for topic in self.client.cluster.topic_errors if not readers.get(topic)]
        refused = {topic: self.refusal(topic) for topic in unread if topic in self.subscription.topics}
        return {topic: error for topic, error in refused.items() if error is not None}
