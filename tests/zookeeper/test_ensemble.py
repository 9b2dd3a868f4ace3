"""PartitionAllocator with a three-server ZooKeeper ensemble whose leader is paused."""

import pytest

from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.support.zookeeper_ensemble import ensemble
from tests.zookeeper.test_allocator import SOON, joined, stop, taken_by

pytestmark = [pytest.mark.kafka, pytest.mark.slow]


@on_loop(timeout=90)
def test_session_is_in_doubt_while_the_zookeeper_leader_is_paused(logbook, group):
    """The follower still serves reads, while the other servers may already have a new leader that expires sessions."""
    peers = ensemble()
    first, second, third = peers
    with first, second, third:
        yield until(lambda: sorted(str(peer.mode) for peer in peers) == ["follower", "follower", "leader"])
        (leader,) = [peer for peer in peers if peer.mode == "leader"]
        follower = next(peer for peer in peers if peer is not leader)
        member = yield joined(follower.address, group, session_timeout_ms=6000)
        assert (yield taken_by(member, ("t", 0))) == {("t", 0)}
        leader.pause()
        yield until(lambda: member.state == "silent")
        # The follower is still running and has not noticed that the leader is paused.
        assert follower.mode == "follower"
        leader.resume()
        yield until(lambda: member.state == "connected" and member.numbers == [0, 1, 2, 3], SOON)
        yield stop(member)
        logbook.allow("has not responded for the session timeout")
