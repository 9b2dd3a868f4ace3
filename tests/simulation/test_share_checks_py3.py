"""Each check of a share group's history rejects a bad one."""

import pytest

from tests.simulation.checks import share_groups as facts
from tests.simulation.checks.share_groups import CRASHING, HEALTHY, Job, JobDelivery, Setup
from tests.simulation.history import FAULT, Condition, History

JOB, OTHER, PILL = (Job(number, kind, "jobs", 0, number) for number, kind in enumerate([HEALTHY, HEALTHY, CRASHING]))
FIRST, PENULTIMATE, LAST = (JobDelivery("worker", JOB, count) for count in (1, 4, 5))
LINK = ("worker", 1)

# Conditions are (kind, subject), with an optional start and end.
HELD_LAST = [(facts.ENQUEUED, JOB), (facts.ACQUIRED, LAST), (facts.RECEIVED, LAST), (FAULT, "close")]
LOGGED = (facts.DROP_LOGGED, "the last delivery (5) of jobs[0] at offsets 0 to 1 ended unfinished")
PILL_DROPPED = [(facts.ENQUEUED, PILL), (facts.ACQUIRED, LAST._replace(job=PILL))]
BESIDE = [(facts.RECEIVED, FIRST._replace(job=OTHER)), (facts.HANDLING, FIRST._replace(job=OTHER), 0, 2)]


def violations(conditions):
    history = History(None)
    for kind, subject, *times in [(facts.SETUP, Setup(5, True, True)), *conditions]:
        history.conditions.append(Condition(kind, subject, *(times or (0, 0))))
    return [violation.kind for check in facts.CHECKS for violation in check(history)]


@pytest.mark.parametrize(
    "kind, conditions",
    [
        ("job lost before its last delivery", [(facts.ENQUEUED, JOB), (facts.ACQUIRED, FIRST), (FAULT, "crash")]),
        ("job dropped silently", HELD_LAST),
        ("last delivery not dead-lettered", [*HELD_LAST, LOGGED]),
        ("healthy job failed", [(facts.RECEIVED, FIRST), (facts.STOPPED, "worker"), (facts.DEAD_LETTERED, JOB)]),
        ("healthy job failed", [*HELD_LAST, (facts.DEAD_LETTERED, JOB)]),
        ("job near its limit not alone", [*BESIDE, (facts.RECEIVED, PENULTIMATE), (facts.HANDLING, PENULTIMATE, 1, 3)]),
        (
            "job dropped with a poison pill",
            [*HELD_LAST[:-1], *PILL_DROPPED, (facts.CRASHED, "worker")],
        ),
        (
            "job delayed",
            [(facts.ENQUEUED, JOB), (facts.RECEIVED, FIRST), (facts.HANDLING, FIRST, 6, 7), (facts.FINISHED, JOB)],
        ),
        ("request storm", [(facts.EMPTY_FETCH, LINK, count / 100, count / 100) for count in range(30)]),
        ("fetch within the quota window", [(facts.THROTTLED, LINK), (facts.EMPTY_FETCH, LINK, 5, 5)]),
    ],
)
def test_bad_history_is_rejected(kind, conditions):
    assert violations(conditions) == [kind]


@pytest.mark.parametrize(
    "conditions",
    [
        [*HELD_LAST, (facts.FINISHED, JOB)],
        [*HELD_LAST, (facts.CRASHED, "worker")],
        [*HELD_LAST, (facts.STOPPED, "worker"), (facts.DEAD_LETTERED, JOB)],
        [*HELD_LAST, LOGGED, (FAULT, "restart")],
        [(facts.ENQUEUED, JOB), (facts.ACQUIRED, LAST), (FAULT, "lost_responses")],
        [*BESIDE, (facts.RECEIVED, PENULTIMATE), (facts.HANDLING, PENULTIMATE, 2, 3)],
    ],
)
def test_documented_outcome_is_accepted(conditions):
    assert violations(conditions) == []
