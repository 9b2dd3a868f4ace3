"""The checks of ``kiel groups pause`` reject a record during the pause, and any replay but the range of the reset."""

import pytest

from tests.simulation import checks
from tests.simulation.checks import pauses
from tests.simulation.history import DISTURBED, Condition, History


@pytest.mark.parametrize(
    "handled, disturbed_at, expected",
    [
        ([(0.5, 0), (3.1, 1), (3.2, 2)], None, []),
        ([(2, 1), (3.1, 1), (3.2, 2)], None, ["handler running during a pause"]),
        ([(2, 1), (3.1, 1), (3.2, 2)], 1.5, ["handler running during a pause"]),
        ([(2, 1), (3.1, 1), (3.2, 2)], 0.5, []),
        ([(0.5, 1), (3.2, 2)], 3.1, ["record not replayed after a reset"]),
        ([(3.1, 0), (3.2, 1), (3.3, 2)], 3.1, ["record before a reset's offset handled"]),
        ([(3.1, 1), (3.2, 1), (3.3, 2)], 1.5, ["record replayed twice after a reset"]),
        ([(3.1, 1), (3.2, 1), (3.3, 2)], 3.15, []),
    ],
)
def test_only_the_range_may_be_handled_and_only_after_the_pause(handled, disturbed_at, expected):
    history = History(None)
    history.now = lambda: 5
    records = [history.add_record("feed", "t", partition=0) for _ in range(3)]
    history.conditions += [
        Condition(pauses.GROUP_PAUSED, "g", 1, 3),
        Condition(pauses.REPLAYING, pauses.Replay(records[1:], records[:1]), 3, 4),
    ]
    for time, number in handled:
        for kind in pauses.HANDLING, pauses.HANDLED:
            history.conditions.append(Condition(kind, pauses.Handled("m", number), time, time))
    if disturbed_at is not None:
        history.conditions.append(Condition(DISTURBED, "m", disturbed_at, disturbed_at))
    assert [each.kind for each in checks.check(history, pauses.CHECKS)] == expected


@pytest.mark.parametrize(
    "start, end, is_rejected", [(0, 1, False), (0.5, 1.1, True), (0.5, 3.5, True), (2.9, 3.5, True), (3, 4, False)]
)
def test_no_part_of_a_handler_call_may_overlap_the_pause(start, end, is_rejected):
    history = History(None)
    history.conditions += [
        Condition(pauses.GROUP_PAUSED, "g", 1, 3),
        Condition(pauses.HANDLING, pauses.Handled("m", 0), start, end),
    ]
    assert len(checks.check(history, [pauses.paused_group_handles_nothing])) == is_rejected
