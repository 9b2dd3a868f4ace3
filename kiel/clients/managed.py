"""ManagedConsumer: a member of a group that one of Kafka's brokers coordinates."""
from tornado import gen

from kiel import settings
from kiel.clients.group import GroupConsumer, check_name
from kiel.coordination.checked_assignor import CheckedAssignor
from kiel.coordination.classic_member import MOST_MS, ClassicMember
from kiel.coordination.watchdog import Watchdog
from kiel.exc import ConfigurationError
from kiel.groups import RangeProtocol


class ManagedConsumer(GroupConsumer):
    """Shares the partitions of its topics with the other members of its group::

        consumer = ManagedConsumer(["localhost:9092"], "billing", ["orders"])
        await consumer.connect()
        while serving:
            for order in await consumer.consume("orders"):
                handle(order)

    Each partition has one member that consumes it. It begins at the offset that the group has committed, or where
    `auto_offset_reset` says if there is none. Whoever joins, leaves or dies starts a rebalance, which this
    consumer takes part in when the application asks for its next batch.

    :param group: the group's name; members in Java share it, with the same protocol
    :param topics: a list of topics, or a compiled regular expression that their names have to match from the
        first character on; new topics that it matches are found when metadata is refreshed
        (`metadata_max_age_ms`)
    :param membership_protocol: how the group shares partitions out: a class or instance of
        GroupMembershipProtocol, or a list of them in order of preference
    :param autocommit: commit acknowledged offsets without being asked: the first at once, then at most every
        `auto_commit_interval_ms`, and always before partitions are given up and on close
    :param heartbeat_interval_ms: how often, at least, the coordinator hears of this member
    :param session_timeout_ms: how long it may hear nothing before the partitions go to others
    :param rebalance_check_ms: how often this member asks whether another rebalance has begun, for a minute after the
        last one: changes follow one another, as in a deploy. Kafka tells it in answers to heartbeats and in no other
        way, and until the last member knows, the partitions that move stand still.
    :param max_poll_interval_ms: how long the application may stay away from ``consume`` before the partitions go
        to others
    :param rebalance_max_retries: after so many failures in a row to join, a call raises RebalanceError
    :param rebalance_backoff_ms: the wait between them, and (a second at least) before a call after an error tries anew
    :param rebalance_drain_ms: when several topics are consumed at once, how long a rebalance waits until no batch
        is in the application's hands
    :param pre_rebalance_callback: function (consumer, revoked) that is called before partitions, a set of
        (topic, partition), are given up in order; what is acknowledged then is committed after it. It may be a
        coroutine.
    :param post_rebalance_callback: function (consumer, old, new) that is called with the partitions before and
        after a rebalance, before anything of the new ones is handed out, and when partitions were lost. It may be
        a coroutine, and may give {(topic, partition): offset} to start from.
    :param group_instance_id: makes this a static member (KIP-345): it doesn't leave when it is closed, and gets
        its old share when it is back within `session_timeout_ms`
    :param offset_refresh_ms: no committed offset of this member's partitions gets older than this (an hour) where Kafka
        would forget it after a time: before Kafka 2.1

    The other arguments are those of BaseConsumer.
    """

    _has_generations = True

    def __init__(
        self,
        brokers,
        group,
        topics,
        deserializer=None,
        membership_protocol=RangeProtocol,
        autocommit=True,
        auto_commit_interval_ms=100,
        heartbeat_interval_ms=3000,
        session_timeout_ms=30000,
        max_poll_interval_ms=300000,
        rebalance_max_retries=5,
        rebalance_backoff_ms=2000,
        auto_offset_reset="latest",
        post_rebalance_callback=None,
        pre_rebalance_callback=None,
        group_instance_id=None,
        rebalance_drain_ms=30000,
        rebalance_check_ms=200,
        **options
    ):
        super(ManagedConsumer, self).__init__(
            brokers,
            group,
            topics,
            autocommit,
            auto_commit_interval_ms,
            pre_rebalance_callback,
            post_rebalance_callback,
            rebalance_drain_ms,
            deserializer=deserializer,
            auto_offset_reset=auto_offset_reset,
            **options
        )
        if group_instance_id is not None:
            check_name("group_instance_id", group_instance_id)
        self.group_instance_id = group_instance_id
        self._protocols = _check_protocols(membership_protocol)
        self.session_timeout_ms = settings.whole("session_timeout_ms", session_timeout_ms, 1, MOST_MS)
        self.heartbeat_interval_ms = settings.number("heartbeat_interval_ms", heartbeat_interval_ms, 1)
        if heartbeat_interval_ms >= session_timeout_ms:
            raise ConfigurationError("heartbeat_interval_ms has to be less than session_timeout_ms")
        self.max_poll_interval_ms = settings.whole("max_poll_interval_ms", max_poll_interval_ms, 1, MOST_MS)
        self.rebalance_max_retries = settings.whole("rebalance_max_retries", rebalance_max_retries, 1)
        self.rebalance_backoff_ms = settings.number("rebalance_backoff_ms", rebalance_backoff_ms, 0)
        self.rebalance_check_ms = settings.number("rebalance_check_ms", rebalance_check_ms, 1)
        self._watchdog = None

    # -- life

    @gen.coroutine
    def _connect(self):
        yield super(ManagedConsumer, self)._connect()
        self.check_usable()
        self._subscription.update(self.cluster)
        member, seconds = ClassicMember(self._group, self._protocols), self.session_timeout_ms / 1000.0
        self._group.set_up(member, self.max_poll_interval_ms / 1000.0, seconds)
        self._watchdog = Watchdog(self.loop, self.group_name, self.heartbeat_interval_ms / 1000.0, seconds)
        self._watchdog.start()
        self.cluster.on_change.append(member.metadata_changed)
        self._tasks.spawn(self._subscription.look_for_missing(self, self._tasks, lambda: member.group_topics))
        member.start()

    def _before_first_metadata(self):
        # What comes up later is new, also to a member that has nothing of the topic so far.
        self._subscription.follow(self.cluster)

    @gen.coroutine
    def wind_down(self):
        """Commit what is acknowledged, and leave the group."""
        yield super(ManagedConsumer, self).wind_down()
        if self._group.member is None:
            return
        try:
            yield self._group.member.leave()
            yield self._group.ownership.finished()
        finally:
            self._stop()

    @gen.coroutine
    def _close(self, timeout_ms, acknowledge=False):
        try:
            yield super(ManagedConsumer, self)._close(timeout_ms, acknowledge)
        finally:
            if self.closing:
                self._stop()

    def _abandon(self):
        super(ManagedConsumer, self)._abandon()
        self._stop()

    def _stop(self):
        if self._group.member is not None:
            self._group.member.stop()
            self._group.polling.stop()
            self._watchdog.stop()

    # -- answers

    def handle_join_group_response(self, response):
        """Take in that the group has a new generation."""
        self._group.member.read(response)

    def handle_sync_group_response(self, response):
        """Take in this member's share."""
        self._group.member.read(response)

    def handle_heartbeat_response(self, response):
        """Take in that the coordinator has heard of this member."""
        return self._group.member.read(response)

    def handle_leave_group_response(self, response):
        """Take in that the group was left."""
        self._group.member.read(response)


def _check_protocols(given):
    """The instances of what `membership_protocol` names, in order."""
    listed = given if isinstance(given, (list, tuple)) else [given]
    protocols = [_check_protocol(each) for each in listed]
    if not protocols or len({protocol.name for protocol in protocols}) != len(protocols):
        raise ConfigurationError("membership_protocol has to be one or several, of different names: %r" % (given,))
    return protocols


def _check_protocol(given):
    what = "membership_protocol: %r" % (given,)
    try:
        protocol = given() if isinstance(given, type) else given
    except Exception as error:
        raise ConfigurationError("%s can't be made: %r; give an instance" % (what, error))
    if not all(callable(getattr(protocol, method, None)) for method in CheckedAssignor.METHODS):
        raise ConfigurationError("%s is no GroupMembershipProtocol, as RangeProtocol is one" % what)
    if not getattr(protocol, "name", None):
        raise ConfigurationError("%s has no name" % what)
    settings.text("the name of %s" % what, protocol.name)
    settings.flag("is_cooperative of %s" % what, getattr(protocol, "is_cooperative", None))
    return protocol
