"""RangeProtocol: of each topic, each member gets a run of neighbouring partitions."""
from kiel.groups.protocol import JavaProtocol, in_turn, survey


class RangeProtocol(JavaProtocol):
    """Java's RangeAssignor: splits each topic into contiguous ranges whose sizes differ by at most one.

    Topics with the same partitions and subscribers are co-partitioned: one member gets partition 3 of each.
    """

    name = "range"

    def assign_in_steps(self, members, partitions):
        for surveyed in survey(members, partitions):
            yield None
        topics, subscribed = surveyed
        given = dict((member, {}) for member in members)
        order = in_turn(members)
        for topic, ids in topics.items():
            takers = [member for member in order if topic in subscribed[member]]
            least, longer = divmod(len(ids), len(takers))
            start = 0
            for index, member in enumerate(takers[: len(ids)]):
                after = start + least + (index < longer)
                given[member][topic] = ids[start:after]
                start = after
            yield None
        yield given
