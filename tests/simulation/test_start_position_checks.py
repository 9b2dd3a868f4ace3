"""The checks of start positions reject bad histories, and accept good ones."""

import pytest

from tests.simulation import checks
from tests.simulation.checks import start_positions
from tests.simulation.checks.start_positions import (
    ADDED,
    DELIVERED,
    EXPIRED,
    FORGOTTEN,
    PRODUCED,
    READY,
    STEP,
    SUBSCRIBED,
    Step,
)
from tests.simulation.history import Condition, History

TP = "a", 0
NEW = "a", 1
STARTED = [Step(PRODUCED, TP, 0), Step(SUBSCRIBED, None), Step(READY, TP)]


@pytest.mark.parametrize(
    "steps, expected",
    [
        ([*STARTED, Step(PRODUCED, TP, 1), Step(DELIVERED, TP, 1)], []),
        ([*STARTED, Step(PRODUCED, TP, 1)], ["record skipped after readiness"]),
        ([*STARTED, Step(PRODUCED, TP, 1), Step(FORGOTTEN, TP)], []),
        ([*STARTED, Step(ADDED, NEW), Step(PRODUCED, NEW, 0)], ["record skipped after readiness"]),
        ([Step(ADDED, NEW), Step(PRODUCED, NEW, 0), *STARTED], []),
        ([*STARTED, Step(DELIVERED, TP, 0)], ["old record replayed"]),
        ([*STARTED, Step(EXPIRED, TP, 2), Step(DELIVERED, TP, 2)], []),
        ([*STARTED, Step(EXPIRED, TP, 2), Step(DELIVERED, TP, 1)], ["history replayed"]),
    ],
)
def test_start_position_checks(steps, expected):
    history = History(None)
    history.conditions += [Condition(STEP, each, 10 * index, 10 * index) for index, each in enumerate(steps)]
    assert [each.kind for each in checks.check(history, start_positions.CHECKS)] == expected
