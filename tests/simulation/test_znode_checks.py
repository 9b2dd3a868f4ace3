"""The znode checks reject the deletion of another member's znode, and a stall after a ZooKeeper restore."""

import pytest

from tests.simulation import consumer_events as events
from tests.simulation.checks import commits, znodes
from tests.simulation.history import Condition
from tests.support.consumer_histories import TP, history_of, kinds


@pytest.mark.parametrize("owner, expected", [("a", []), ("b", ["another member's znode deleted"])])
def test_member_may_delete_only_its_own_znode(owner, expected):
    deletion = Condition(znodes.ZNODE_DELETED, znodes.Deletion("a", owner, "/owners/orders/0"), 1, 1)
    history = history_of("a started", conditions=[deletion])
    assert kinds(znodes.members_delete_only_their_own_znodes, history) == expected


@pytest.mark.parametrize(
    "faults_end_at, kind, tp, time, is_valid",
    [
        (10, events.DELIVERED, TP, 36.9, True),
        (10, events.DELIVERED, TP, 37.1, False),
        (30, events.DELIVERED, TP, 46.9, True),
        (10, events.DELIVERED, TP, 19, False),
        (10, events.DELIVERED, ("orders", 1), 21, False),
        (10, events.GRANTED, TP, 21, False),
    ],
)
def test_partition_must_be_read_in_time_after_a_restore(faults_end_at, kind, tp, time, is_valid):
    history = history_of("a started", conditions=[Condition(znodes.RESTORED, [TP], 20, 20)])
    history.settings.fault_seconds = faults_end_at
    history.consumer_events.append(events.ConsumerEvent(time, "a", kind, tp))
    expected = [] if is_valid else ["stalled after a ZooKeeper restore"]
    assert kinds(znodes.partitions_are_read_after_a_restore, history) == expected


@pytest.mark.parametrize(
    "process, revived_at, is_valid", [("a", 0.25, True), ("b", 0.25, False), ("a", 0.05, False), ("a", 0.35, False)]
)
def test_only_a_position_from_a_revived_session_may_move_the_offset_back(process, revived_at, is_valid):
    revival = Condition(znodes.SESSION_REVIVED, process, revived_at, revived_at)
    history = history_of("a started, b stored 3, a stored 1", conditions=[revival])
    expected = [] if is_valid else ["commit moved the group back"]
    assert kinds(commits.commits_move_back_only_on_request, history) == expected
