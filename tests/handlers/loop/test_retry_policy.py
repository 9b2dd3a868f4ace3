"""The decisions of a loop's RetryPolicy, without a consumer or a clock."""

import pytest

from kiel.handlers.loop import retry_policy
from kiel.handlers.loop.retry_policy import (
    HALVE,
    LATE,
    MERGED,
    ORDINARY,
    PART,
    PAUSE,
    POSTPONE,
    POSTPONED,
    UNMERGE,
    RetryPolicy,
)

DELAYS = retry_policy.Backoff(initial=0.125, maximum=1.0, jitter=0.0)
FIRST_FAILURE = retry_policy.FailedCall(
    ORDINARY, [0], size=8, is_batch=True, attempts=1, age=0, duration=0, retry_after=0, delays_others=True
)
MERGING = 0.25
NOT_MERGING = 0.75


def fail(*partitions, **fields):
    """Return an event at time 0. By default, the batch has failed for long enough to be halved."""
    unbuffered = fields.pop("unbuffered", ())
    call = FIRST_FAILURE._replace(partitions=list(partitions), age=1)._replace(**fields)
    return lambda policy: policy.failed(call, DELAYS, unbuffered, 0)


def postpone(partition, seconds, **fields):
    return fail(partition, retry_after=seconds, age=0, **fields)


def succeed(kind=ORDINARY, size=4):
    return lambda policy: policy.succeeded(kind, size, 0)


def release(chance=NOT_MERGING):
    return lambda policy: policy.release(0, chance)


def policy_after(events, has_batches=True):
    policy = RetryPolicy(has_batches)
    for event in events:
        event(policy)
    return policy


@pytest.mark.parametrize(
    "fields, action",
    [
        ({}, PAUSE),
        (dict(age=0.9), PAUSE),
        (dict(age=1), HALVE),
        (dict(duration=8), HALVE),
        (dict(is_batch=False), HALVE),
        (dict(retry_after=0.1), POSTPONE),
        (dict(retry_after=3600, duration=8), POSTPONE),
        (dict(kind=POSTPONED, age=0.5), POSTPONE),
        (dict(kind=POSTPONED, age=2, retry_after=2), HALVE),
        (dict(kind=PART), HALVE),
        (dict(kind=LATE), HALVE),
        (dict(kind=MERGED), UNMERGE),
    ],
)
def test_action_after_a_failure(fields, action):
    policy = retry_policy.RetryPolicy(has_batches=True)
    assert policy.action_for(FIRST_FAILURE._replace(**fields), DELAYS) == action


@pytest.mark.parametrize(
    "split_after, fields, action",
    [
        (0, {}, HALVE),
        (0, dict(retry_after=0.1), POSTPONE),
        (0.5, dict(age=0.4), PAUSE),
        (0.5, dict(age=0.4, duration=0.1), HALVE),
        (60, dict(age=59), PAUSE),
    ],
)
def test_split_after_replaces_the_maximum_backoff(split_after, fields, action):
    policy = RetryPolicy(True, split_after)
    assert policy.action_for(FIRST_FAILURE._replace(**fields), DELAYS) == action


OUTAGE = [fail(0), fail(1), fail(2)]
RETRIED = [fail(0), release()]

# name: (events, chance, release time, (kind, partitions, start))
RETRIES = {
    "first half": ([fail(0, 1, 2, 3, attempts=5)], MERGING, 0.125, (PART, [0, 1], 0.125)),
    "second half": ([fail(0, 1, 2, 3), release()], MERGING, 0.125, (PART, [2, 3], 0.125)),
    "single record": ([fail(0, size=1, attempts=5)], MERGING, 1, (PART, [0], 1)),
    "outage, merged": (OUTAGE, MERGING, 0.125, (MERGED, [0, 1, 2], 0.125)),
    "outage, not merged": (OUTAGE, NOT_MERGING, 0.125, (PART, [0], 0.125)),
    "failed merge": (OUTAGE + [release(MERGING), fail(0, 1, kind=MERGED)], NOT_MERGING, 0.25, (PART, [0], 0.25)),
    "smaller first": (OUTAGE + [release(), fail(0, kind=PART, size=4)], NOT_MERGING, 0.25, (PART, [0], 0.25)),
    "recovery": (OUTAGE + [release(), succeed(PART)], NOT_MERGING, 0, (MERGED, [1, 2], 0)),
    "known bad record": ([fail(9, size=1, attempts=5), succeed()] + OUTAGE, MERGING, 0.125, (MERGED, [0, 1, 2], 0.125)),
    "merge without fetching": (OUTAGE + [fail(3, unbuffered=[3])], MERGING, 0.125, (MERGED, [0, 1, 2], 0.125)),
    "recovery keeps after_ms": ([postpone(9, 60)] + OUTAGE + [release(), succeed(PART)], 0, 0, (MERGED, [1, 2], 0)),
    "slow retry": (RETRIED + [fail(0, kind=PART, duration=8)], MERGING, 8, (PART, [0], 8)),
    "slow outage": (OUTAGE + [release(), fail(0, kind=PART, size=4, duration=8)], NOT_MERGING, 0.25, (PART, [0], 0.25)),
    "slow, alone": (RETRIED + [fail(0, kind=PART, duration=8, delays_others=False)], 0, 0.125, (PART, [0], 0.125)),
    "refetch": ([fail(0, size=1, age=7, unbuffered=[0])], MERGING, 7, (PART, [0], 7)),
    "longest refetch": ([fail(0, size=1, age=600, unbuffered=[0])], MERGING, 30, (PART, [0], 30)),
    "postponed": ([postpone(0, 10)], MERGING, 10, (POSTPONED, [0], 10)),
    "all postponed": ([postpone(0, 10, delays_others=False)], MERGING, 9, (POSTPONED, [0], 10)),
    "throttled": ([postpone(0, 10), postpone(1, 10.5), postpone(2, 60)], NOT_MERGING, 9, (POSTPONED, [0, 1], 10.5)),
    "throttled part": (
        [fail(9, retry_after=3), succeed(), postpone(0, 2), postpone(1, 2)],
        0,
        1,
        (MERGED, [0, 1, 9], 3),
    ),
    "others succeed": ([postpone(0, 10), postpone(1, 10), succeed()], MERGING, 10, (POSTPONED, [0], 10)),
    "failure after a seek": ([fail(0), succeed(), postpone(0, 10)], MERGING, 0.125, (PART, [], 0.125)),
}


@pytest.mark.parametrize("name", sorted(RETRIES))
def test_next_retry(name):
    events, chance, release_time, expected = RETRIES[name]
    policy = policy_after(events)
    assert policy.release_time(has_untried_records=False) == release_time
    assert policy.release(release_time, chance) == expected


def test_untried_records_precede_an_early_release():
    assert policy_after([postpone(0, 10), postpone(1, 10)]).release_time(has_untried_records=True) == 10


def test_records_are_not_merged_without_batches():
    assert policy_after(OUTAGE, has_batches=False).release(1, MERGING) == (PART, [0], 1)


@pytest.mark.parametrize(
    "events, pause",
    [
        ([fail(0, age=0, attempts=2)], 0.25),
        ([fail(0)], 0),
        ([postpone(0, 10), postpone(1, 10)], 0),
        (OUTAGE, 0.125),
        (OUTAGE + [fail(3)], 0.25),
        (OUTAGE + [release(), fail(0, kind=PART)], 0),
        (OUTAGE + [succeed()] + OUTAGE, 0.125),
    ],
)
def test_pause_of_the_whole_loop(events, pause):
    assert events[-1](policy_after(events[:-1])) == pause


FAILED_HALF = [release(), fail(0, kind=PART)]
LONG_SEARCH = [fail(0)] + retry_policy.HALVING_FAILURES * FAILED_HALF


@pytest.mark.parametrize(
    "events, is_outage",
    [
        (LONG_SEARCH, False),
        (LONG_SEARCH + 2 * FAILED_HALF, True),
        (LONG_SEARCH + [succeed()] + 3 * FAILED_HALF, True),
        (LONG_SEARCH + [succeed(), succeed()] + 3 * FAILED_HALF, False),
        ([fail(0)] + 2 * [release(), fail(0, kind=PART, size=1)], True),
        ([fail(0)] + 2 * [release(), fail(0, kind=PART, retry_after=1)], True),
        ([fail(0)] + 2 * [release(), fail(0, kind=PART, duration=8)], True),
    ],
)
def test_search_for_a_bad_record_is_not_an_outage(events, is_outage):
    assert (policy_after(events).state == retry_policy.OUTAGE) == is_outage


BOTH_SUCCEED = [release(), succeed(PART), release(), succeed(PART)]


@pytest.mark.parametrize(
    "events, now, limit",
    [
        ([fail(0, 1)] + BOTH_SUCCEED, 9, 4),
        ([fail(0, 1)] + BOTH_SUCCEED, 10, None),
        ([succeed(size=6), fail(0, 1)] + BOTH_SUCCEED, 0, 6),
        ([succeed(size=8), fail(0, 1)] + BOTH_SUCCEED, 0, None),
        ([succeed(size=8)] + 2 * ([fail(0, 1)] + BOTH_SUCCEED), 0, 4),
        ([succeed(size=16)] + 2 * ([fail(0, 1)] + BOTH_SUCCEED), 0, None),
        ([fail(0, 1)] + BOTH_SUCCEED + [fail(0, size=4, age=0)], 0, None),
        ([fail(0, 1, retry_after=2)] + BOTH_SUCCEED, 0, None),
        ([fail(0, 1), release(), succeed(PART), release(), fail(1, kind=PART, size=4)], 0, None),
    ],
)
def test_size_limit(events, now, limit):
    assert policy_after(events).size_limit.records(now) == limit
