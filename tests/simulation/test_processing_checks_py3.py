"""Each check of process() rejects a history that breaks its guarantee, and accepts the nearest one that does not."""

import dataclasses

import pytest

from tests.simulation.checks import check, processing
from tests.simulation.history import FAILED, OUTAGE, SUCCEEDED, Condition, HandlerCall, History, Job, Routing
from tests.simulation.settings import choose

OPTIONS = dict(ordering="key", circuit_breaker_threshold=2, max_records_per_second=None)


def call(job_id, at, outcome=SUCCEEDED, attempt=1, **options):
    return HandlerCall("member", {**OPTIONS, **options}, 0, [job_id], attempt, at, at + 0.01, outcome)


def violations(calls, keys=(b"a", b"b"), dead=(), is_prompt=False):
    """`dead` are (job id, time). An outage lasts from 10 to 20."""
    history = History(dataclasses.replace(choose(1), workload="process", faults=[]))
    history.jobs = {number: Job(number, 0, key, "healthy", 0, is_prompt) for number, key in enumerate(keys)}
    history.calls = calls
    history.routings = [Routing(at, "member", job_id, "dead_lettered") for job_id, at in dead]
    history.dead_letters = {job_id for job_id, _ in dead}
    history.conditions = [Condition(OUTAGE, "dependency", 10, 20)]
    return {violation.kind for violation in check(history, processing.CHECKS)}


def test_record_neither_handled_nor_dead_lettered_is_a_violation():
    assert violations([call(0, 1), call(1, 2, FAILED)]) == {"record not handled"}


def test_handling_records_of_one_key_out_of_order_is_a_violation():
    assert violations([call(1, 1), call(0, 2)], keys=[b"a", b"a"]) == {"key order broken"}
    assert not violations([call(0, 1), call(1, 2), call(0, 3)], keys=[b"a", b"a"])
    assert not violations([call(1, 1), call(0, 2)], keys=[None, None])


@pytest.mark.parametrize("threshold, found", [(2, {"outage exhausted a record"}), (3, set())])
def test_dead_letter_after_circuit_breaker_opens_is_a_violation(threshold, found):
    calls = [call(each, 11 + each, FAILED, circuit_breaker_threshold=threshold) for each in (0, 1)]
    assert violations([*calls, call(0, 21)], dead=[(1, 13)]) == found


@pytest.mark.parametrize("attempt, found", [(2, {"outage used an attempt"}), (1, set())])
def test_counting_attempts_while_circuit_breaker_is_open_is_a_violation(attempt, found):
    calls = [call(0, 11, FAILED), call(1, 12, FAILED), call(0, 13, FAILED, attempt), call(0, 21), call(1, 21)]
    assert violations(calls) == found


@pytest.mark.parametrize("attempt, found", [(2, {"breaker opened without an outage"}), (1, set())])
def test_opening_circuit_breaker_for_inherited_failures_after_a_success_is_a_violation(attempt, found):
    probe = dataclasses.replace(call(0, 4), is_breaker_open=True)
    assert violations([call(0, 1), call(0, 2, FAILED, attempt), call(1, 3, FAILED), probe, call(1, 5)]) == found


def test_dead_lettering_a_record_that_never_failed_is_a_violation():
    assert violations([call(0, 1)], dead=[(1, 2)]) == {"healthy record dead-lettered"}


@pytest.mark.parametrize("at, found", [(2, {"key did not recover"}), (0.1, set())])
def test_delayed_record_of_a_key_that_should_have_recovered_is_a_violation(at, found):
    assert violations([call(0, 0), call(1, at)], is_prompt=True) == found


@pytest.mark.parametrize("gap, found", [(0.1, {"rate limit exceeded"}), (0.5, set())])
def test_exceeding_max_records_per_second_is_a_violation(gap, found):
    assert violations([call(each, 1 + each * gap, max_records_per_second=2) for each in (0, 1)]) == found
