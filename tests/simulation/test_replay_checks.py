"""The checks of ``kiel replay`` require each dead letter to be handled, as its original record."""

import pytest

from tests.simulation import checks
from tests.simulation.checks import replays
from tests.simulation.history import History


@pytest.mark.parametrize(
    "topic, handled, expected",
    [
        ("t", {0}, []),
        ("t", set(), ["replayed dead letter lost"]),
        ("retry.g.t.0s", {0}, ["handler got a record that is not its topic's"]),
    ],
)
def test_dead_letter_must_be_handled_as_its_original(topic, handled, expected):
    history = History(None)
    record = history.add_record("feed", "t", partition=0)
    record.offset = 7
    history.mark(replays.REPLAYS, replays.ReplayRun([record], [record], {(record.id, topic, 0, 7)}, handled))
    assert [each.kind for each in checks.check(history, replays.CHECKS)] == expected
