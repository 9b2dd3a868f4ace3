"""Partition ownership transfer: a member never deletes another's owner znode, and transfers are batched."""

import pytest

from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.zookeeper.test_allocator import SOON, T0, beside, close_session, joined, plain_client, stop, taken_by

pytestmark = pytest.mark.slow

PARTITIONS = 900


@on_loop(60)
def test_release_after_session_expiry_keeps_the_successors_owner_znode(zookeeper, group):
    """kazoo automatically starts a new session, and sends the requests queued for the old session in the new one."""
    member = yield joined(zookeeper.address, group)
    assert (yield taken_by(member, T0)) == {T0}
    link = member.allocator.link
    path = "/kiel/groups/%s/owners/t/0" % group
    transact = link.transact
    old_session_id = link.session_id
    with plain_client(zookeeper.address) as successor:

        def transact_late(operations):
            """Expire the session first. This blocks the event loop, so the member does not notice the expiry."""
            link.transact = transact
            close_session(zookeeper.address, link)
            # The successor's znode even has the same version and data.
            successor.create(path, b"a", ephemeral=True)
            return transact(operations)

        link.transact = transact_late
        yield member.allocator.release([T0])
        _, stat = yield beside(lambda: successor.get(path))
        assert stat.ephemeralOwner == successor.client_id[0]
        assert link.transact is transact
        yield until(lambda: link.session_id != old_session_id and member.state == "connected", SOON)
        assert (yield taken_by(member, T0)) == set()
    yield stop(member)


@on_loop(60)
def test_hundreds_of_partitions_are_transferred_in_few_transactions(zookeeper, group):
    one, other = yield [joined(zookeeper.address, group, name, PARTITIONS) for name in "ab"]
    tps = [("t", number) for number in range(PARTITIONS)]
    assert (yield taken_by(one, *tps)) == set(tps)
    assert (yield taken_by(other, *tps)) == set()
    before = last_transaction_id(zookeeper)
    yield one.allocator.release(tps)
    yield until(lambda: len(other.allocator.owners._freed) == PARTITIONS, SOON)
    assert (yield taken_by(other, *tps)) == set(tps)
    assert last_transaction_id(zookeeper) - before < PARTITIONS / 10
    yield stop(one, other)


def last_transaction_id(zookeeper):
    with plain_client(zookeeper.address) as client:
        client.exists("/")
        return client.last_zxid
