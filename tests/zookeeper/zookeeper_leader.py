"""Waits for the leader election of a ZooKeeper group."""

from tests.support.waiting import until


def leads(member):
    return until(lambda: member.allocator._assignment.is_leader, 30)
