"""RoundRobinProtocol: all partitions of all topics are dealt out in turn."""
import itertools

from kiel.groups.protocol import ITEMS_A_STEP, JavaProtocol, in_turn, survey


class RoundRobinProtocol(JavaProtocol):
    """Java's RoundRobinAssignor: assigns the partitions of all topics round-robin to their subscribers.

    With identical subscriptions, the members' partition counts differ by at most one.
    """

    name = "roundrobin"

    def assign_in_steps(self, members, partitions):
        for surveyed in survey(members, partitions):
            yield None
        topics, subscribed = surveyed
        given = dict((member, {}) for member in members)
        turns = itertools.cycle(in_turn(members))
        every = [(topic, partition) for topic in sorted(topics) for partition in topics[topic]]
        for number, (topic, partition) in enumerate(every, 1):
            taker = next(member for member in turns if topic in subscribed[member])
            given[taker].setdefault(topic, []).append(partition)
            if number % ITEMS_A_STEP == 0:
                yield None
        yield given
