"""The leader's part: has the protocol share partitions out, and checks that each gets one owner.

Of ten thousand partitions that takes long, so these are generators of short steps: None after each, the result last.
"""
import collections

from kiel.exc import AllocationError

# An error names no more partitions than this.
MOST_NAMED = 20


def read_members(protocol, members):
    """Steps to {member id: Subscription} in the order in which the coordinator has them, of what it says of each."""
    read, last = collections.OrderedDict(), None
    for each in members:
        told = protocol.read_metadata(each.metadata, each.group_instance_id)
        if last is not None and told.topics == last.topics:  # as in most groups: one list is compared at once
            told = told._replace(topics=last.topics)
        read[each.member_id] = last = told
        yield None
    yield read


def topics_of(members):
    """All topics that the members, {id: Subscription}, are subscribed to, in order."""
    topics, last = set(), None
    for subscription in members.values():
        if subscription.topics is not last:
            last = subscription.topics
            topics.update(last)
    return sorted(topics)


def share(protocol, members, partitions):
    """Steps to {member id: bytes of its assignment}, for members {id: Subscription} and {topic: [partitions]}.

    AllocationError if the protocol (a CheckedAssignor) fails, leaves a partition out, gives one out twice, or gives it
    to a member that isn't subscribed to its topic.
    """
    for given in protocol.assign(members, {topic: ids for topic, ids in partitions.items() if ids}):
        yield None
    for _ in check(protocol, members, partitions, given):
        yield None
    written = {}
    for member in members:
        written[member] = protocol.write_assignment(given.get(member, {}))
        yield None
    yield written


def check(protocol, members, partitions, given):
    """Steps to an AllocationError, unless `given`, {member id: {topic: [partitions]}}, is whole and disjoint."""
    there = {topic: frozenset(partitions.get(topic, ())) for topic in topics_of(members)}
    left, faults = {topic: set(ids) for topic, ids in there.items()}, []
    for member, shares in given.items():
        topics = frozenset(members[member].topics) if member in members else ()
        for topic, ids in shares.items():
            for partition in ids:
                if topic not in topics or partition not in there[topic]:
                    faults.append(("nonexistent, or assigned to an unsubscribed member", (topic, partition)))
                elif partition not in left[topic]:
                    faults.append(("assigned twice", (topic, partition)))
                left.get(topic, set()).discard(partition)
            yield None
    if protocol.is_cooperative:
        # What moves is given to nobody until its owner has given it up.
        for subscription in members.values():
            for topic, partition in subscription.owned:
                left.get(topic, set()).discard(partition)
            yield None
    faults.extend(("unassigned", (topic, partition)) for topic in left for partition in left[topic])
    if faults:
        named = ", ".join("%s[%d] (%s)" % (tp + (what,)) for what, tp in sorted(faults)[:MOST_NAMED])
        raise AllocationError("assignor %s returned an invalid assignment: %s" % (protocol.name, named))
