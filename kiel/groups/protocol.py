"""What every assignment protocol has: the plug-in point, and the bytes that members exchange."""
import collections

from kiel.groups.java_order import in_map_order, string_hash, utf16
from kiel.protocol.chunked_decoder import finish
from kiel.protocol.consumer_protocol import (
    AssignedTopicPartitions,
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
    OwnedTopicPartitions,
)

NO_GENERATION = -1

# So many topics, or partitions, take a fraction of a millisecond.
ITEMS_A_STEP = 200

_SUBSCRIPTION = ("topics", "owned", "generation", "user_data", "group_instance_id", "rack")


class Subscription(collections.namedtuple("Subscription", _SUBSCRIPTION)):
    """The subscription that a member sends to the group leader.

    :param topics: a list of topic names
    :param owned: a list of the (topic, partition) pairs that the member owned in `generation`
    :param generation: the generation of `owned`, or -1 if unknown
    :param user_data: assignor-specific bytes, or None
    :param group_instance_id: the id of a static member (KIP-345), or None
    :param rack: the member's rack (KIP-881), or None
    """

    __slots__ = ()

    def __new__(
        cls, topics, owned=(), generation=NO_GENERATION, user_data=None, group_instance_id=None, rack=None
    ):
        return super(Subscription, cls).__new__(
            cls, topics, owned, generation, user_data, group_instance_id, rack
        )


class GroupMembershipProtocol(object):
    """Base class of assignors (partition assignment strategies). The group leader calls :meth:`assign`.

    A custom assignor sets `name` and implements :meth:`assign`. Override :meth:`metadata` if members send more than
    their topics. The methods run on the event loop, so they must be fast and synchronous; an awaitable result causes an
    AllocationError. Keep no state between calls: several consumers may share an instance.
    """

    #: the assignor's name, which all members of a group must share, including Java consumers
    name = None
    #: whether members keep their partitions while rejoining (KIP-429): a partition that moves to another member
    #: must then stay unassigned until its owner has revoked it
    is_cooperative = False

    def metadata(self, topics):
        """Return the bytes sent to the leader; by default, a subscription to `topics` in the Java client's format."""
        return subscription_bytes(topics)

    def assign(self, members, partitions):
        """Return the assignment, {member id: {topic: [partition ids]}}, with an entry for each member.

        `members` is {member id: :class:`Subscription`}. `partitions` is {topic: partition count or list of ids} for the
        existing topics. Assign each partition to exactly one member that subscribes to its topic.
        """
        raise NotImplementedError("%s must implement assign()" % type(self).__name__)

    def join_metadata(self, topics, owned, generation, previous):
        """What kiel asks for as it joins: :meth:`metadata`, with the member's state where that is wanted."""
        return self.metadata(topics)

    def read_metadata(self, data, group_instance_id=None):
        """The :class:`Subscription` in a member's metadata (bytes). ProtocolError if they are none."""
        told = ConsumerProtocolSubscription.from_bytes(data)
        owned = [(each.topic, partition) for each in told.owned_partitions for partition in each.partitions]
        generation = max(told.generation_id, NO_GENERATION)
        return Subscription(
            told.topics, owned, generation, told.user_data, group_instance_id, told.rack_id or None
        )

    def write_assignment(self, assignment):
        """The bytes for a member that is given `assignment` ({topic: [partition ids]})."""
        given = [
            AssignedTopicPartitions(topic=topic, partitions=list(assignment[topic])) for topic in assignment
        ]
        return ConsumerProtocolAssignment(assigned_partitions=given).to_bytes()

    def read_assignment(self, data):
        """{topic: [partition ids]} from what the leader has sent (bytes; empty where it gives nothing).

        ProtocolError if they are no assignment.
        """
        if not data:
            return {}
        listed = {}
        for given in ConsumerProtocolAssignment.from_bytes(data).assigned_partitions:
            if given.partitions:
                listed.setdefault(given.topic, []).extend(given.partitions)
        return listed


class JavaProtocol(GroupMembershipProtocol):
    """An assignor of the Java client's: same name, same bytes, same answers (those of kafka-clients 4.4.0).

    Racks (KIP-881) are read but not regarded: where members give theirs, a Java leader may choose other shares,
    just as even, that are nearer to the members.
    """

    def assign(self, members, partitions):
        return finish(self.assign_in_steps(members, partitions))

    def assign_in_steps(self, members, partitions):
        """A generator of None after each short step, and last of what :meth:`assign` gives."""
        raise NotImplementedError("%s must implement assign_in_steps()" % type(self).__name__)

    def metadata(self, topics, owned=(), generation=NO_GENERATION, previous=None):
        """What a member tells the leader, in bytes: Java's form of a subscription to `topics` (names).

        `owned` is what it has as it joins (of (topic, partition); nothing, where it gave up all before),
        `previous` what it was given last (None: it never was), and `generation` the generation in which it was.
        """
        return subscription_bytes(topics, owned, generation, self.user_data(generation, previous))

    def join_metadata(self, topics, owned, generation, previous):
        return self.metadata(topics, owned, generation, previous)

    def user_data(self, generation, previous):
        """The protocol's own part of the metadata, in bytes, or None."""
        return None


def subscription_bytes(topics, owned=(), generation=NO_GENERATION, user_data=None):
    """A subscription as Java writes it: all of it sorted, in the newest version."""
    listed = by_topic(sorted(owned))
    return ConsumerProtocolSubscription(
        topics=sorted(topics),
        owned_partitions=[OwnedTopicPartitions(topic=topic, partitions=listed[topic]) for topic in listed],
        generation_id=generation,
        user_data=user_data,
    ).to_bytes()


def by_topic(partitions):
    """{topic: [partition ids]} of (topic, partition) pairs, all in the order in which they come."""
    listed = {}
    for topic, partition in partitions:
        if topic in listed:
            listed[topic].append(partition)
        else:
            listed[topic] = [partition]
    return listed


def committed_by_topic(told, topic_type, partition_type):
    """What an OffsetCommit and a TxnOffsetCommit have of {(topic, partition): Committed}, in their own types."""
    return [
        topic_type(
            name=topic,
            partitions=[
                partition_type(
                    partition_index=partition,
                    committed_offset=told[topic, partition].offset,
                    committed_leader_epoch=told[topic, partition].leader_epoch,
                    committed_metadata=told[topic, partition].metadata,
                )
                for partition in partitions
            ],
        )
        for topic, partitions in by_topic(sorted(told)).items()
    ]


def survey(members, partitions):
    """Steps to ({topic: [partition ids, ascending]}, {member id: set of its topics}): what there is to share out.

    The topics are those that exist and that a member is subscribed to, in the order in which a Java leader, which is
    given `members` in this order, goes through them.
    """
    wanted, subscribed, topics, told = {}, {}, None, None
    for member in in_map_order(members):
        if topics is None or members[member].topics != told:  # most groups want the same all over
            told = members[member].topics
            topics = set(told)
            wanted.update((topic, True) for topic in told)
        subscribed[member] = topics
        yield None
    hashes = {}
    for topic in wanted:
        hashes[topic] = string_hash(topic)
        if len(hashes) % ITEMS_A_STEP == 0:
            yield None
    found = {}
    for topic in in_map_order(wanted, hashes):
        ids = partitions.get(topic) or ()
        ids = list(range(ids)) if isinstance(ids, int) else sorted(ids)
        if ids:
            found[topic] = ids
            if len(found) % ITEMS_A_STEP == 0:
                yield None
    yield {topic: found[topic] for topic in in_map_order(found, hashes)}, subscribed


def in_turn(members):
    """Member ids in their order for shares in turn: static members first, by name, then the others by id."""

    def place(member):
        name = members[member].group_instance_id
        return (1, utf16(member)) if name is None else (0, utf16(name))

    return sorted(in_map_order(members), key=place)
