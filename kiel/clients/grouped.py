"""GroupedConsumer: a member of a group that ZooKeeper keeps."""
import re

from tornado import gen

from kiel import settings
from kiel.clients.group import GroupConsumer
from kiel.cluster.deletion_tracker import DELETED_AFTER_SECONDS, DeletionTracker
from kiel.coordination.group_offsets import LANE
from kiel.coordination.zookeeper_member import ZookeeperMember
from kiel.exc import ConfigurationError, DeadlineError, KielError, ZooKeeperError
from kiel.groups.protocol import by_topic
from kiel.settings import Number, Setting
from kiel.zookeeper import PartitionAllocator, naive_allocator

# What `topics` is where none are named
ALL = re.compile("")

# How long Tornado's autoreload waits for the ZooKeeper session to end
RELOAD_SECONDS = 2.0

SETTINGS = (
    Setting("zk_hosts", None, "ZooKeeper servers"),
    Setting("partition_allocator", None, "None means round-robin"),
    Setting("allocator_fn", None, "Alias of ``partition_allocator``; pass only one"),
    Setting("zk_session_timeout_ms", Number(100), "ZooKeeper session timeout"),
    Setting("zk_options", None, "Arguments for kazoo"),
    Setting("offset_storage", settings.choice("kafka", "zookeeper"), "Where offsets are committed"),
)


class GroupedConsumer(GroupConsumer):
    """A member of a consumer group that is coordinated through ZooKeeper, with a pluggable allocator::

        consumer = GroupedConsumer(["localhost:9092"], "billing", ["localhost:2181"])
        await consumer.connect()
        while serving:
            for order in await consumer.consume("orders"):
                handle(order)

    Only the member that owns a partition's ZooKeeper node consumes it. It starts at the committed offset, or at
    `auto_offset_reset` if there is none.

    :param group: the group id. All members must be GroupedConsumers
    :param zk_hosts: "host:port,host:port" or a list of "host:port"; a chroot may follow the last address
    :param partition_allocator: synchronous function (sorted members, sorted partitions as "topic:number") that returns
        {member: {topic: [numbers]}}. All members must use the same function, and its result must depend only on its
        arguments. The default, ``naive_allocator``, assigns round-robin
    :param allocator_fn: another name for `partition_allocator`; passing both raises ConfigurationError
    :param topics: a list of topics, or a compiled regular expression that is matched at the start of topic names; by
        default, all topics
    :param rebalance_drain_ms: how long a rebalance waits for the application to finish its batch. Records that are
        still unacknowledged are redelivered to the new owner
    :param zk_session_timeout_ms: ZooKeeper session timeout, after which an unresponsive member's partitions are
        reassigned. Servers allow 4,000 to 40,000 by default
    :param zk_options: a dict of additional KazooClient arguments: ``auth_data``, ``default_acl``, ...
    :param offset_storage: where offsets are committed: "kafka", or "zookeeper" (OffsetCommit version 0; requires Kafka
        3 or earlier in ZooKeeper mode)

    `autocommit`, `auto_commit_interval_ms`, `pre_rebalance_callback`, `post_rebalance_callback` and `offset_refresh_ms`
    are as for ManagedConsumer, except that offsets are refreshed on every Kafka version. The other arguments are those
    of BaseConsumer.
    """

    @settings.hints_required
    def __init__(
        self,
        brokers,
        group,
        zk_hosts,
        deserializer=None,
        partition_allocator=None,
        autocommit=True,
        max_wait_time=1000,
        min_bytes=1,
        max_bytes=1024 * 1024,
        topics=None,
        auto_offset_reset="latest",
        auto_commit_interval_ms=100,
        pre_rebalance_callback=None,
        post_rebalance_callback=None,
        rebalance_drain_ms=30000,
        zk_session_timeout_ms=10000,
        zk_options=None,
        offset_storage="kafka",
        allocator_fn=None,
        **options
    ):
        if allocator_fn is None:
            allocator_fn = settings.function("partition_allocator", partition_allocator) or naive_allocator
        elif partition_allocator is not None:
            raise ConfigurationError("allocator_fn is another name for partition_allocator; pass only one of them")
        super(GroupedConsumer, self).__init__(
            brokers,
            group,
            ALL if topics is None else topics,
            autocommit,
            auto_commit_interval_ms,
            pre_rebalance_callback,
            post_rebalance_callback,
            rebalance_drain_ms,
            deserializer=deserializer,
            max_wait_time=max_wait_time,
            min_bytes=min_bytes,
            max_bytes=max_bytes,
            auto_offset_reset=auto_offset_reset,
            **options
        )
        settings.apply(self, SETTINGS, locals())
        self._allocator = PartitionAllocator(
            zk_hosts,
            self.group_name,
            self.name,
            settings.function("allocator_fn", allocator_fn),
            session_timeout_ms=self.zk_session_timeout_ms,
            zk_options=zk_options,
        )
        self._assignment.on_topic_deleted.append(self._share_out_no_more)
        self._assignment.on_topic_recreated.append(self._share_out_anew)
        self._absences = DeletionTracker()  # of (topic, partition) that are shared out, but aren't in the metadata
        self._compared = None  # what was shared out when this was looked at last
        self._is_making_sure = False

    @property
    def allocator(self):
        """The consumer's :class:`~kiel.PartitionAllocator`."""
        return self._allocator

    @allocator.setter
    def allocator(self, allocator):
        if self._connecting is None and isinstance(allocator, PartitionAllocator):
            self._allocator = allocator
        elif allocator is not self._allocator:
            self._overrides.warn_once("allocator takes only a PartitionAllocator, before connect(); use allocator_fn")

    # -- life

    @gen.coroutine
    def _connect(self):
        yield super(GroupedConsumer, self)._connect()
        self.check_usable()
        self._subscription.update(self.cluster)
        self.allocator._attach(self._rebalance, self._group.report_error)
        member = ZookeeperMember(self._group, self.allocator, self.rebalance_drain_ms / 1000.0, self._is_allocated)
        seconds = self.zk_session_timeout_ms / 1000.0
        # Whoever is to have a partition asks the same coordinator where to begin, so the last commit may take its time.
        self._group.set_up(
            member,
            max(seconds, self.rebalance_drain_ms / 1000.0),
            self.api_timeout_ms / 1000.0,
            keeps_offsets_in_zookeeper=self.offset_storage == "zookeeper",
        )
        member.find_coordinator()
        self._tell_topics()
        if self.connect_in_background:
            yield self.allocator._start_in_background(self._partitions(), self.connect_timeout_ms)
        else:
            try:
                yield self.allocator.start(self._partitions(), self.api_timeout_ms)
            except ZooKeeperError as error:
                yield self.close()
                # (On Python 2 "raise" alone has forgotten by now what.)
                raise error
        self.cluster.on_change.append(self._follow_metadata)
        self._subscription.on_change.append(lambda _: self._follow_metadata())
        self._tasks.spawn(self._subscription.look_for_missing(self, self._tasks, list))
        # There may have been news of the topics as well as of the group.
        self._follow_metadata()
        self._rebalance()

    def _before_first_metadata(self):
        self._subscription.follow(self.cluster)

    @gen.coroutine
    def _leave(self):
        """Commit what is acknowledged, and end the session with ZooKeeper: others have the partitions at once."""
        try:
            if self._group.member is not None:
                self._group.member.leave()
                yield self._group.ownership.finished()
        finally:
            self._group.stop()
            self.allocator.link.stop_deadline = self._close_deadline
            yield self.allocator.stop()

    def _before_reload(self):
        self.allocator._abandon_within(RELOAD_SECONDS)

    def _abandon(self):
        super(GroupedConsumer, self)._abandon()
        self.allocator.abandon()

    # -- the group

    def send(self, requests, timeout_ms=None, lane=None):
        if lane == LANE and any(self.cluster.connected(broker_id, lane) is None for broker_id in requests):
            return self._send_when_connected(requests, timeout_ms, lane)
        return super(GroupedConsumer, self).send(requests, timeout_ms, lane)

    send.__doc__ = GroupConsumer.send.__doc__

    @gen.coroutine
    def _send_when_connected(self, requests, timeout_ms, lane):
        """Others may have the partitions by then, and Kafka would take a commit from whoever sends one."""
        ((broker_id, request),) = requests.items()
        topics = request.topics if request.api == "offset_commit" else ()
        tps = [(topic.name, each.partition_index) for topic in topics for each in topic.partitions]
        tenures = self._group.offsets.commits.tenures(tps)
        try:
            yield self.cluster.connection(broker_id, lane)
        except KielError as error:
            self.cluster.heal()
            raise gen.Return({broker_id: error})
        if request.api == "offset_commit" and self._group.member.commit_generation is None:
            raise gen.Return(
                {broker_id: DeadlineError("offset commit was not sent because ZooKeeper stopped responding")}
            )
        if self._group.offsets.commits.tenures(tps) != tenures:
            raise gen.Return({broker_id: DeadlineError("offset commit was not sent because a partition was revoked")})
        results = yield super(GroupedConsumer, self).send(requests, timeout_ms, lane)
        raise gen.Return(results)

    def _rebalance(self):
        if self._group.member is not None:
            self._group.member.news()
            if self._compared is not self.allocator.shared:
                self._learn_of_new_topics()
                self._compare()

    # -- topics

    def _partitions(self):
        """{topic: [numbers]} of this consumer's topics as the metadata has them."""
        return {topic: list(self.cluster.topics[topic]) for topic in self.subscribed if topic in self.cluster.topics}

    def _is_allocated(self):
        shared = self.allocator.shared
        is_shared = all(set(numbers).issubset(shared.get(topic, ())) for topic, numbers in self._partitions().items())
        return is_shared and self.allocator._is_current

    def _tell_topics(self):
        self.allocator.want(None if self._subscription.is_all else self.subscribed)

    def _follow_metadata(self):
        self._subscription.update(self.cluster)
        if not self._subscription.awaits_listing:
            self._tell_topics()
        self._compare()

    def _learn_of_new_topics(self):
        """Another member has heard of them first."""
        new = set(self.allocator.shared).difference(self.cluster.topics, self._compared or ())
        wanted = [topic for topic in new if self.cluster.wants is not None and self.cluster.wants(topic)]
        if wanted:
            self._tasks.spawn(self.cluster.learn_of(wanted))

    def _compare(self):
        """Have the group share out what is new, and not what brokers say again that it isn't there."""
        self._compared = shared = self.allocator.shared
        new = {
            topic: sorted(set(self.cluster.topics[topic]).difference(shared.get(topic, ())))
            for topic in self.subscribed if topic in self.cluster.topics
        }
        if any(new.values()):
            self._tasks.spawn(self._change(self.allocator.add_partitions(new)))
        missing = self._missing(self.cluster.topics)
        self._remove(self._absences.lasting(missing, self.cluster.answers))
        if missing and not self._is_making_sure:
            self._is_making_sure = True
            self._tasks.spawn(self._make_sure({topic for topic, _ in missing}))

    def _missing(self, topics):
        """The (topic, partition) that are shared out, but aren't among the partitions of the {topic: partitions}."""
        return [
            (topic, number)
            for topic, numbers in self.allocator.shared.items() if topic in topics
            for number in numbers.difference(topics[topic])
        ]

    @gen.coroutine
    def _make_sure(self, topics):
        """Ask the brokers for what is missing until they know it, or it isn't shared out any more.

        Another member may have seen new partitions first, and this one's metadata be old.
        """
        yield self.cluster.learn_of(topics)
        while self._missing(self.cluster.topics) and not self.closing:
            yield self.cluster.heal()
            yield self._tasks.sleep_unless_closing(DELETED_AFTER_SECONDS)
        self._is_making_sure = False

    @gen.coroutine
    def _change(self, changed):
        """Wait until ZooKeeper has a change of what is shared out; the application hears why it hasn't."""
        try:
            yield changed
        except ZooKeeperError as error:
            self._group.report_error(error)

    def _remove(self, tps):
        if tps:
            removed = by_topic(sorted(tps))
            self._tasks.spawn(self._share_if_back(removed, self.allocator.remove_partitions(removed)))

    @gen.coroutine
    def _share_if_back(self, topics, removal):
        """Share out again what is back by the time that ZooKeeper has heard of its removal."""
        yield self._change(removal)
        back = {topic: numbers for topic, numbers in self._partitions().items() if topic in topics}
        if back:
            yield self._change(self.allocator.add_partitions(back))

    def _share_out_anew(self, topic):
        """The topic was deleted and made again."""
        if topic in self.cluster.topics:
            self._remove(self._missing({topic: self.cluster.topics[topic]}))

    def _share_out_no_more(self, topic, error):
        """No broker knows the topic any more."""
        self._tasks.spawn(self._share_if_back([topic], self.allocator.remove_topic(topic)))
