"""PartitionAllocator with an ensemble of three ZooKeepers, of which some stand still."""

import pytest

from tests.support.ensemble import NUMBERS, Peer
from tests.support.kafka import free_ports
from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.support.zookeeper import TICK_MS
from tests.zookeeper.test_allocator import SOON, joined, stop, taken_by

# So long a follower believes in a leader that it hears nothing of.
BELIEVES_SECONDS = 120

pytestmark = [pytest.mark.kafka, pytest.mark.slow]


def ensemble():
    addresses = dict(zip(NUMBERS, zip(*[iter(free_ports(2 * len(NUMBERS)))] * 2)))
    ticks = int(BELIEVES_SECONDS * 1000 / TICK_MS)
    return [Peer(number, addresses, init_limit=100, sync_limit=ticks) for number in NUMBERS]


@on_loop(timeout=90)
def test_a_server_that_has_lost_its_leader_vouches_for_no_session(logbook, group):
    """It answers whoever reads, while others may have a leader already that ends sessions."""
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
        # (It is there still, and believes in its leader.)
        assert follower.mode == "follower"
        leader.resume()
        yield until(lambda: member.state == "connected" and member.numbers == [0, 1, 2, 3], SOON)
        yield stop(member)
        logbook.expect("has not responded for the session timeout")
