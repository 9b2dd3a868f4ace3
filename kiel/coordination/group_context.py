"""A consumer's side of its group: what its parts know of each other, and what they have to tell the application."""
from tornado import gen

from kiel import clock
from kiel.coordination.error_pacing import ErrorPacing
from kiel.coordination.group_offsets import GroupOffsets
from kiel.coordination.ownership import Ownership
from kiel.coordination.polling import Polling
from kiel.exc import UnknownTopicError

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Dict, Optional  # noqa: F401

    from kiel.coordination.member import Member  # noqa: F401
    from kiel.exc import BrokerError  # noqa: F401


class GroupContext(object):
    """:param client: the consumer, of which the parts use what is public: settings, cluster, ``send``
    :param tasks: its Tasks
    :param assignment: its Assignment
    :param subscription: its Subscription

    Once the consumer is connected, ``set_up`` makes the others: ``member`` decides which partitions are its own,
    ``ownership`` takes them and gives them up, ``offsets`` commits, and ``polling`` knows whether the application is
    there.
    """

    def __init__(self, client, tasks, assignment, subscription):
        # type: (Any, Any, Any, Any) -> None
        self.client, self.tasks, self.assignment, self.subscription = client, tasks, assignment, subscription
        self.name = client.group_name
        # (What is None before the consumer is connected)
        self.member = self.offsets = self.ownership = self.polling = None  # type: Any
        self._errors = ErrorPacing()

    def set_up(self, member, callback_seconds, commit_seconds, keeps_offsets_in_zookeeper=False):
        # type: (Member, float, float, bool) -> None
        """`callback_seconds` and `commit_seconds` are as Ownership has them."""
        client = self.client
        self.member = member
        self.offsets = GroupOffsets(self, keeps_offsets_in_zookeeper)
        self.ownership = Ownership(self, callback_seconds, commit_seconds)
        self.polling = Polling(
            client.loop,
            clock.now,
            self.assignment.are_calls,
            self.assignment.is_in_hand,
            client.rebalance_drain_ms / 1000.0,
            member.application_came,
            member.application_went,
        )
        client.cluster.on_change.append(self._note_topics)
        self._note_topics()
        if not keeps_offsets_in_zookeeper:
            # (There they are kept for good.)
            self.tasks.spawn(self.offsets.refresh.run())

    def _note_topics(self):
        # type: () -> None
        self.subscription.note(self.client.cluster)

    def member_changed(self):
        # type: () -> None
        """What the member has, has to give up, or may do anything with, may be something else."""
        if self.member.in_doubt:
            # A call that has gathered some of it hands out nothing of that.
            self.assignment.take_back(self.member.in_doubt)
        self.ownership.withhold()
        self.polling.await_application(self.member.awaits_application)

    # -- what the application is told

    def tell(self, error):
        # type: (Exception) -> None
        """Have the application hear of `error` from its next call, or from one that waits."""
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

    def has_to_tell(self):
        # type: () -> bool
        """Whether `raise_told` would raise something."""
        return self._errors.is_due(clock.now())

    def raise_told(self):
        # type: () -> None
        """Raise what there is to tell, if it is time for that."""
        error = self._errors.take(clock.now())
        if error is not None:
            raise error

    def refusal(self, topic):
        # type: (str) -> Optional[BrokerError]
        """The error with which the brokers refuse a topic's metadata, or None."""
        error = self.client.cluster.topic_errors.get(topic)
        passes = error is None or error.retriable or isinstance(error, UnknownTopicError)
        return None if passes else error

    def refusals(self):
        # type: () -> Dict[str, BrokerError]
        """{topic that the brokers refuse, and nothing is read of: the error}; of what is read its readers tell."""
        readers = self.assignment.fetcher.readers
        unread = [topic for topic in self.client.cluster.topic_errors if not readers.get(topic)]
        refused = {topic: self.refusal(topic) for topic in unread if topic in self.subscription.topics}
        return {topic: error for topic, error in refused.items() if error is not None}
