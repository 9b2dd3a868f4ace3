"""Each share group check rejects a history that breaks its guarantee, and accepts the documented outcomes."""

import pytest

from tests.simulation.checks import check
from tests.simulation.checks import share_groups as share_checks
from tests.simulation.checks.share_groups import CRASHING, HEALTHY, Job, JobDelivery, Setup
from tests.simulation.history import FAULT, Condition, History

JOB, OTHER, PILL = (Job(number, kind, "jobs", 0, number) for number, kind in enumerate([HEALTHY, HEALTHY, CRASHING]))
FIRST, PENULTIMATE, LAST = (JobDelivery("worker", JOB, count) for count in (1, 4, 5))
WORKER_AND_BROKER = ("worker", 1)

# Conditions are (kind, subject), with an optional start and end.
LAST_DELIVERY_RECEIVED = [
    (share_checks.ENQUEUED, JOB),
    (share_checks.ACQUIRED, LAST),
    (share_checks.RECEIVED, LAST),
    (FAULT, "close"),
]
LOGGED = (share_checks.DROP_LOGGED, "the last delivery (5) of jobs[0] at offsets 0 to 1 ended unfinished")
PILL_DROPPED = [(share_checks.ENQUEUED, PILL), (share_checks.ACQUIRED, LAST._replace(job=PILL))]
CONCURRENT_JOB = [
    (share_checks.RECEIVED, FIRST._replace(job=OTHER)),
    (share_checks.HANDLING, FIRST._replace(job=OTHER), 0, 2),
]


def violations(conditions):
    history = History(None)
    for kind, subject, *times in [(share_checks.SETUP, Setup(5, True, True)), *conditions]:
        history.conditions.append(Condition(kind, subject, *(times or (0, 0))))
    return [violation.kind for violation in check(history, share_checks.CHECKS)]


@pytest.mark.parametrize(
    "kind, conditions",
    [
        (
            "job lost before its last delivery",
            [(share_checks.ENQUEUED, JOB), (share_checks.ACQUIRED, FIRST), (FAULT, "crash")],
        ),
        ("job dropped silently", LAST_DELIVERY_RECEIVED),
        ("last delivery not dead-lettered", [*LAST_DELIVERY_RECEIVED, LOGGED]),
        (
            "healthy job failed",
            [(share_checks.RECEIVED, FIRST), (share_checks.STOPPED, "worker"), (share_checks.DEAD_LETTERED, JOB)],
        ),
        ("healthy job failed", [*LAST_DELIVERY_RECEIVED, (share_checks.DEAD_LETTERED, JOB)]),
        (
            "job near its limit not alone",
            [*CONCURRENT_JOB, (share_checks.RECEIVED, PENULTIMATE), (share_checks.HANDLING, PENULTIMATE, 1, 3)],
        ),
        (
            "job dropped with a poison pill",
            [*LAST_DELIVERY_RECEIVED[:-1], *PILL_DROPPED, (share_checks.CRASHED, "worker")],
        ),
        (
            "job delayed",
            [
                (share_checks.ENQUEUED, JOB),
                (share_checks.RECEIVED, FIRST),
                (share_checks.HANDLING, FIRST, 6, 7),
                (share_checks.FINISHED, JOB),
            ],
        ),
        (
            "request storm",
            [(share_checks.EMPTY_FETCH, WORKER_AND_BROKER, count / 100, count / 100) for count in range(30)],
        ),
        (
            "fetch within the quota window",
            [(share_checks.THROTTLED, WORKER_AND_BROKER), (share_checks.EMPTY_FETCH, WORKER_AND_BROKER, 5, 5)],
        ),
    ],
)
def test_each_broken_share_group_guarantee_is_reported_as_its_violation(kind, conditions):
    assert violations(conditions) == [kind]


@pytest.mark.parametrize(
    "conditions",
    [
        [*LAST_DELIVERY_RECEIVED, (share_checks.FINISHED, JOB)],
        [*LAST_DELIVERY_RECEIVED, (share_checks.CRASHED, "worker")],
        [*LAST_DELIVERY_RECEIVED, (share_checks.STOPPED, "worker"), (share_checks.DEAD_LETTERED, JOB)],
        [*LAST_DELIVERY_RECEIVED, LOGGED, (FAULT, "restart")],
        [(share_checks.ENQUEUED, JOB), (share_checks.ACQUIRED, LAST), (FAULT, "lost_responses")],
        [*CONCURRENT_JOB, (share_checks.RECEIVED, PENULTIMATE), (share_checks.HANDLING, PENULTIMATE, 2, 3)],
    ],
)
def test_documented_outcomes_near_the_delivery_limit_are_not_violations(conditions):
    assert violations(conditions) == []
