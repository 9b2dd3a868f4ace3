"""The check of ``kiel groups skip`` allows only a record to be missing that is invalid and was requested."""

import pytest

from tests.simulation import checks
from tests.simulation.checks import skips
from tests.simulation.history import History

LOST = "record skipped without a request"


@pytest.mark.parametrize(
    "handled, requested, reported, expected",
    [
        ({0, 2}, {1}, {1}, []),
        ({0, 1, 2}, {1, 2}, set(), []),
        ({0, 2}, set(), set(), [LOST]),
        ({0}, {1}, {1}, [LOST]),
        ({0}, {1, 2}, {1}, [LOST]),
        ({0, 2}, {1, 2}, {1, 2}, ["skip reported for a valid record"]),
    ],
)
def test_only_the_requested_failing_record_may_be_missing(handled, requested, reported, expected):
    history = History(None)
    records = [history.add_record("feed", "t", partition=0) for _ in range(3)]
    history.mark(skips.SKIPS, skips.SkipRun(records, {1}, handled, requested, reported, set(), {}))
    assert [each.kind for each in checks.check(history, skips.CHECKS)] == expected


@pytest.mark.parametrize(
    "handled, shown, expected",
    [
        ({0}, "InjectedFailure", []),
        (set(), "Locked", []),
        (set(), "InjectedFailure", ["record skipped for an error that no command showed"]),
    ],
)
def test_range_may_skip_only_for_the_error_that_it_showed(handled, shown, expected):
    history = History(None)
    records = [history.add_record("feed", "t", partition=0)]
    history.mark(skips.SKIPS, skips.SkipRun(records, set(), handled, {0}, set(), {0}, {0: {shown}}))
    assert [each.kind for each in checks.check(history, skips.CHECKS)] == expected
