"""CooperativeStickyProtocol: sticky shares, reached without giving up what is kept (KIP-429)."""
import struct

from kiel.groups.protocol import NO_GENERATION, by_topic
from kiel.groups.sticky import StickySharing

_generation = struct.Struct(">i")


class CooperativeStickyProtocol(StickySharing):
    """Java's CooperativeStickyAssignor: sticky assignment with incremental cooperative rebalancing.

    A partition that moves stays unassigned until its owner has revoked it. A second rebalance then assigns it.
    """

    name = "cooperative-sticky"
    is_cooperative = True

    def assign_in_steps(self, members, partitions):
        if not members:
            yield {}
            return
        for shared in self.share(members, partitions):
            yield None
        given, moving = shared
        if moving is None:
            moving = _moving(members, given)
        shares = {}
        for member in members:
            shares[member] = by_topic(each for each in given[member] if moving.get(each) != member)
            yield None
        yield shares

    def user_data(self, generation, previous):
        return _generation.pack(generation)

    def had(self, subscription):
        generation, data = subscription.generation, subscription.user_data
        # members whose subscription has no generation (before version 2) tell it in their user data
        if generation == NO_GENERATION and data is not None and len(data) >= _generation.size:
            generation = _generation.unpack_from(data)[0]
        return subscription.owned, generation


def _moving(members, given):
    """{partition: its new member} of what is given to one and owned by another that doesn't keep it."""
    added, revoked = {}, set()
    for member, partitions in given.items():
        before, after = set(members[member].owned), set(partitions)
        added.update((partition, member) for partition in after - before)
        revoked |= before - after
    return dict((partition, added[partition]) for partition in revoked if partition in added)
