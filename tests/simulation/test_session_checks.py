"""The session checks reject activity in an unconfirmed session and misused member ids, and nothing else."""

import pytest

from tests.simulation import checks
from tests.simulation import consumer_events as events
from tests.simulation.checks import commits, sessions
from tests.simulation.history import FROZEN, REMOVED, Condition, History
from tests.support.consumer_histories import history_of, kinds

COMMIT = "commit without a confirmed session"
DELIVERY = "delivery without a confirmed session"
MOVED_BACK = "commit moved the group back"


@pytest.mark.parametrize(
    "process, kind, since, time, expected",
    [
        ("a", events.STORED, 5, 5.1, [COMMIT]),
        ("a", events.STORED_LATE, 5, 9, [COMMIT]),
        ("a", events.STORED, 3.9, 5, []),
        ("a", events.STORED, 8.1, 8.2, []),
        ("b", events.STORED, 5, 5.1, []),
        ("a", events.DELIVERED, 3, 5, [DELIVERY]),
        ("a", events.DELIVERED, 7.5, 7.6, [DELIVERY]),
        ("a", events.DELIVERED, 5, 7, []),
        ("a", events.DELIVERED, 5, 7.5, [DELIVERY]),
        ("a", events.DELIVERED, 7.5, 8.1, []),
    ],
)
def test_unconfirmed_member_must_stall(process, kind, since, time, expected):
    history = History(None)
    history.conditions += [Condition(sessions.UNCONFIRMED, "a", 4, 8), Condition(FROZEN, "a", 6, 7)]
    history.consumer_events.append(events.ConsumerEvent(time, process, kind, ("t", 0), 1, 1, since))
    assert [each.kind for each in checks.check(history, sessions.CHECKS)] == expected


@pytest.mark.parametrize(
    "script, is_valid",
    [
        ("a stored 1, b started, a stored_late 3 pending, b stored 2", True),
        ("a stored 2, b started, a stored_late 3 pending, b stored 1", False),
        ("a stored 1, b started, b stored_late 3, b stored 2", False),
    ],
)
def test_new_owner_may_replace_only_a_commit_that_was_in_flight_when_it_started(script, is_valid):
    assert kinds(commits.commits_move_back_only_on_request, history_of(script)) == [MOVED_BACK] * (not is_valid)


@pytest.mark.parametrize("removed_at, expected", [(0.5, ["member did not leave"]), (2, [])])
def test_absent_member_must_leave_unless_it_was_removed_after_joining(removed_at, expected):
    history = History(None)
    changes = [Condition(sessions.JOINED, "a", 1, 1), Condition(REMOVED, "a", removed_at, removed_at)]
    history.conditions += [*sorted(changes, key=lambda each: each.start), Condition(sessions.ABSENT, "a", 4, 8)]
    assert kinds(sessions.member_leaves_its_group, history) == expected


@pytest.mark.parametrize(
    "users, expected", [("a", []), ("", ["member id abandoned"]), ("ab", ["member used another's id"])]
)
def test_member_id_must_be_used_by_its_own_process(users, expected):
    history = History(None)
    history.conditions += [Condition(kind, ("a", "id"), 1, 1) for kind in (sessions.ID_ISSUED, sessions.ID_PENDING)]
    history.conditions += [Condition(sessions.ID_USED, (process, "id"), 2, 2) for process in users]
    assert [each.kind for each in checks.check(history, sessions.CHECKS)] == expected
