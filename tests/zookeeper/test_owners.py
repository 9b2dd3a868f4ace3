"""Partitions that change hands: nobody gives away another's, and a thousand take hardly longer than one."""

from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.zookeeper.test_allocator import SOON, T0, beside, close_session, joined, plain_client, stop, taken_by

MANY = 900


@on_loop(60)
def test_a_member_whose_session_ends_while_it_lets_go_leaves_its_successor_alone(zookeeper, group):
    """kazoo begins another session by itself, and what it was told before is done in that one."""
    member = yield joined(zookeeper.address, group)
    assert (yield taken_by(member, T0)) == {T0}
    link = member.allocator.link
    path = "/kiel/groups/%s/owners/t/0" % group
    transact = link.transact
    known = link.session_id
    with plain_client(zookeeper.address) as successor:

        def transact_late(operations):
            """(The loop is held meanwhile, so that it hears nothing of the end.)"""
            link.transact = transact
            close_session(zookeeper.address, link)
            # Even the version and the text are the same.
            successor.create(path, b"a", ephemeral=True)
            return transact(operations)

        link.transact = transact_late
        yield member.allocator.release([T0])
        _, stat = yield beside(lambda: successor.get(path))
        assert stat.ephemeralOwner == successor.client_id[0]
        assert link.transact is transact
        yield until(lambda: link.session_id != known and member.state == "connected", SOON)
        assert (yield taken_by(member, T0)) == set()
    yield stop(member)


@on_loop(60)
def test_hundreds_of_partitions_change_hands_in_few_transactions(zookeeper, group):
    one, other = yield [joined(zookeeper.address, group, name, MANY) for name in "ab"]
    tps = [("t", number) for number in range(MANY)]
    assert (yield taken_by(one, *tps)) == set(tps)
    assert (yield taken_by(other, *tps)) == set()
    before = last_transaction_id(zookeeper)
    yield one.allocator.release(tps)
    yield until(lambda: len(other.allocator.owners._freed) == MANY, SOON)
    assert (yield taken_by(other, *tps)) == set(tps)
    assert last_transaction_id(zookeeper) - before < MANY / 10
    yield stop(one, other)


def last_transaction_id(zookeeper):
    with plain_client(zookeeper.address) as client:
        client.exists("/")
        return client.last_zxid
