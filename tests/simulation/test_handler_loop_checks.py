"""The check of consume_until_closed() requires exactly the records that precede each partition's bad one."""

import pytest

from tests.simulation import checks
from tests.simulation.checks import handler_loops
from tests.simulation.history import History

HELD = "bad record held healthy ones"
WRONG = "loop lost, repeated or reordered a record"


@pytest.mark.parametrize(
    "finished, expected",
    [
        ([3, 0, 4], []),
        ([0, 3], [HELD]),
        ([3, 4], [HELD]),
        ([0, 2, 3, 4], [WRONG]),
        ([0, 0, 3, 4], [WRONG]),
        ([0, 4, 3], [WRONG]),
    ],
)
def test_healthy_records_must_finish_once_and_in_order(finished, expected):
    history = History(None)
    records = [history.add_record("feed", "t", partition=each) for each in (0, 0, 0, 1, 1)]
    history.mark(handler_loops.BAD_RECORDS, handler_loops.LoopRun("loop", records, {1}, finished))
    assert [each.kind for each in checks.check(history, handler_loops.CHECKS)] == expected


@pytest.mark.parametrize(
    "dead_letters, committed, expected",
    [
        ([1, 1], {0, 1, 2}, []),
        ([], {0, 1, 2}, ["loop committed an unhandled record"]),
        ([1, 2], {0, 1, 2}, ["loop dead-lettered a healthy record"]),
        ([], {0}, ["rejected record held its partition"]),
    ],
)
def test_rejected_record_is_handled_only_with_its_dead_letter(dead_letters, committed, expected):
    history = History(None)
    records = [history.add_record("feed", "t", partition=0) for _ in range(3)]
    run = handler_loops.RejectingRun("loop", records, {1}, [0, 2], dead_letters, committed)
    history.mark(handler_loops.REJECTIONS, run)
    assert [each.kind for each in checks.check(history, handler_loops.CHECKS)] == expected


@pytest.mark.parametrize(
    "finished, expected", [([0, 1, 2], []), ([0, 1, 1, 2], [WRONG]), ([0, 1], ["slow work stopped a loop"])]
)
def test_slow_work_neither_repeats_a_call_nor_stops_the_loop(finished, expected):
    history = History(None)
    records = [history.add_record("feed", "t", partition=0) for _ in range(3)]
    history.mark(handler_loops.SLOW_WORK, handler_loops.LoopRun("loop", records, set(), finished))
    assert [each.kind for each in checks.check(history, handler_loops.CHECKS)] == expected
