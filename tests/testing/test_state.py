"""Coordinator behaviour that takes too long to reach through a socket."""

from kiel.protocol.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from kiel.testing.state.cluster import ClusterState
from kiel.testing.state.transactions import MAX_EPOCH, NO_PRODUCER
from tests.support.loop import on_loop
from tests.support.manual_timers import ManualTimers


@on_loop()
def test_initial_rebalance_delay_collects_members_into_one_generation():
    timers = ManualTimers()
    joined = []
    group = ClusterState(timers, rebalance_delay_ms=3000).group("readers")
    for assignors in "ab", "ba", "cba":
        request = JoinGroupRequest(protocols=[JoinGroupRequestProtocol(name=name) for name in assignors])
        group.join(request, 3, "client", lambda **fields: joined.append(fields))
    delay_ms, expire = timers.pop(group)
    assert (delay_ms, joined) == (3000, [])
    expire()
    assert [(each["generation_id"], each["protocol_name"]) for each in joined] == [(1, "b")] * 3


@on_loop()
def test_exhausted_epoch_gets_a_new_producer_id():
    transaction = ClusterState(ManualTimers()).transactional("writer")
    transaction.initialize(NO_PRODUCER, 1000)
    transaction.epoch = MAX_EPOCH
    old = transaction.producer_id, MAX_EPOCH
    transaction.add(groups=["readers"])
    assert [transaction.end(old, committed=True, bumps_epoch=True) for _ in range(2)] == [0, 0]
    assert (transaction.producer_id, transaction.epoch) == (old[0] + 1, 0)
