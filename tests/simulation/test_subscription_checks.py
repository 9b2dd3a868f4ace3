"""The checks of subscription changes reject bad histories, and accept good ones."""

import types

import pytest

from tests.simulation import checks
from tests.simulation.checks import subscriptions
from tests.simulation.checks.subscriptions import DELIVERED, HANDLED, RESTARTED, STEP, Step
from tests.simulation.history import Condition, History
from tests.simulation.request_trace import Commit

TP = "a", 0
SETTINGS = types.SimpleNamespace(
    client={"request_timeout_ms": 1000, "connect_timeout_ms": 1000}, consumer={"rebalance_drain_ms": 1500}
)


def step(kind, offset=None, is_subscribed=True):
    return Step(kind, "member", TP, offset, is_subscribed)


FIRST = [step(DELIVERED, 0), step(HANDLED, 0)]


@pytest.mark.parametrize(
    "steps, committed, expected",
    [
        ([*FIRST, step(DELIVERED, 1), step(DELIVERED, 1)], 1, []),
        ([*FIRST, step(RESTARTED), step(DELIVERED, 0)], 1, []),
        ([*FIRST, step(DELIVERED, 1, False)], 1, ["removed topic delivered"]),
        ([*FIRST, step(DELIVERED, 2)], 1, ["record skipped"]),
        ([*FIRST, step(DELIVERED, 0)], 1, ["record repeated"]),
        ([step(DELIVERED, 0), Step(DELIVERED, "member", ("b", 0), 0), step(HANDLED, 0), FIRST[0]], 1, []),
        ([*FIRST, step(DELIVERED, 1)], 2, ["unacknowledged record committed"]),
    ],
)
def test_subscription_checks(steps, committed, expected):
    history = History(SETTINGS)
    history.conditions += [Condition(STEP, each, time, time) for time, each in enumerate(steps)]
    history.group_commits = [Commit(10, "member", *TP, committed, "", False)]
    assert [each.kind for each in checks.check(history, subscriptions.CHECKS)] == expected
