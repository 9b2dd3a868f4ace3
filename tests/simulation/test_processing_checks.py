"""Each check of process() rejects a history that breaks its guarantee, and accepts the nearest one that does not."""

import dataclasses

import pytest

from kiel.handlers.tracker import commit_metadata
from tests.simulation.checks import processing, processing_commits
from tests.simulation.history import (
    ABORTED,
    COMMITTED,
    DISTURBED,
    FAILED,
    FAULT,
    SUCCEEDED,
    Condition,
    Entry,
    HandlerCall,
    Log,
    Routing,
)
from tests.simulation.processing_histories import OPTIONS, history_of, kinds
from tests.simulation.request_trace import Batch, Commit, Request

OPTIONS.update(concurrency=10, has_small_buffer=False, transactional_id=None, circuit_breaker_max_open_ms=None)
OPTIONS.update(executor=None, on_failure="dead-letter")


def call(job_id, at, outcome=SUCCEEDED, attempt=1, **options):
    return HandlerCall("member", {**OPTIONS, **options}, 0, [job_id], attempt, at, at + 0.01, outcome)


def violations(calls, **arguments):
    return kinds(history_of(calls, **arguments), *processing.CHECKS)


def test_record_neither_handled_nor_dead_lettered_is_a_violation():
    assert violations([call(0, 1), call(1, 2, FAILED)]) == {"record not handled"}


def test_handling_records_of_one_key_out_of_order_is_a_violation():
    assert violations([call(1, 1), call(0, 2)], keys=[b"a", b"a"]) == {"key order broken"}
    assert not violations([call(0, 1), call(1, 2), call(0, 3)], keys=[b"a", b"a"])
    assert not violations([call(1, 1), call(0, 2)], keys=[None, None])


@pytest.mark.parametrize("has_outage_error", [False, True])
def test_outage_error_that_uses_an_attempt_is_a_violation(has_outage_error):
    failed = dataclasses.replace(call(0, 1, FAILED), has_outage_error=has_outage_error)
    assert not violations([failed, call(0, 2), call(1, 3)])
    counted = violations([failed, call(0, 2, attempt=2), call(1, 3)])
    exhausted = violations([failed, call(1, 3)], dead=[(0, 2)])
    assert counted == ({"outage error used an attempt"} if has_outage_error else set())
    assert exhausted == ({"outage error exhausted a record"} if has_outage_error else set())


@pytest.mark.parametrize("threshold, found", [(2, {"outage exhausted a record"}), (3, set())])
def test_dead_letter_after_circuit_breaker_opens_is_a_violation(threshold, found):
    calls = [call(each, 11 + each, FAILED, circuit_breaker_threshold=threshold) for each in (0, 1)]
    assert violations([*calls, call(0, 21)], dead=[(1, 13)]) == found


@pytest.mark.parametrize(
    "written_at, found", [(9, set()), (12.5, {"outage exhausted a record", "outage error exhausted a record"})]
)
def test_retry_topic_write_is_judged_by_its_time_and_not_its_acknowledgement(written_at, found):
    failed = [dataclasses.replace(call(each, 11 + each, FAILED), has_outage_error=True) for each in (0, 1)]
    history = history_of([*failed, call(0, 21), call(1, 21)])
    write(history, written_at, "retry.readers.700", 1)
    history.routings = [Routing(13, "member", 1, "put_off")]
    assert kinds(history, processing.outage_exhausts_no_record, processing.outage_errors_use_no_attempts) == found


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


@pytest.mark.parametrize("at, found", [(14, {"first attempt delayed"}), (12.1, set())])
def test_open_circuit_breaker_must_not_delay_a_new_key(at, found):
    history = history_of([call(0, 11, FAILED), dataclasses.replace(call(1, at), is_breaker_open=True)])
    history.jobs[1].produced_at = 12
    assert kinds(history, processing.breaker_delays_no_first_attempt) == found


@pytest.mark.parametrize(
    "state, found",
    [
        ({"silent_seconds": 3}, set()),
        ({"silent_seconds": 7}, {"record handled without a session"}),
        ({"is_paused": True}, {"paused record handled"}),
        ({"is_assigned": False}, {"unassigned record handled"}),
    ],
)
def test_handler_behind_a_closed_gate_is_a_violation(state, found):
    assert violations([dataclasses.replace(call(0, 1), **state), call(1, 2)]) == found


@pytest.mark.parametrize("is_permanent, found", [(False, set()), (True, {"permanent error retried"})])
def test_retry_after_a_permanent_error_is_a_violation(is_permanent, found):
    failed = dataclasses.replace(call(0, 1, FAILED), is_permanent=is_permanent)
    assert violations([failed, call(0, 2, attempt=2), call(1, 3)]) == found


@pytest.mark.parametrize("delays, found", [((), {"permanent error retried"}), ((2000,), set())])
def test_fault_explains_a_retry_after_a_permanent_error_only_with_a_second_copy(delays, found):
    failed = dataclasses.replace(call(0, 1, FAILED, retry_later_ms=delays), is_permanent=True)
    history = history_of([failed, call(0, 2, attempt=2)], conditions=[Condition(DISTURBED, "member", 1, 2)])
    assert kinds(history, processing.permanent_errors_are_not_retried) == found


@pytest.mark.parametrize("retried, found", [([[0, 1]], set()), ([[0], [1]], {"outage split a batch"})])
def test_batch_that_is_split_by_its_first_outage_error_is_a_violation(retried, found):
    def batch(ids, at, outcome):
        made = call(0, at, outcome, circuit_breaker_threshold=None)
        return dataclasses.replace(made, record_ids=ids, has_outage_error=outcome == FAILED)

    calls = [batch([0, 1], 1, FAILED)] + [batch(ids, at, SUCCEEDED) for at, ids in enumerate(retried, 2)]
    assert violations(calls) == found


# Commits


def commit(at, offset, finished=(), is_late=False):
    metadata = commit_metadata.write(commit_metadata.CommitMetadata(offset, 0, list(finished), {}))
    return Commit(at, "member", "input", 0, offset, metadata, is_late)


def write(history, at, topic, job_id, state=COMMITTED):
    """Write the job to offset 0 of a new partition."""
    batch = Batch(topic, len(history.written), (7, 0), 0, (job_id,), 0)
    history.written.append(Log(topic, batch.partition, [Entry(0, job_id, state)]))
    history.requests.append(Request("member", "produce", at, handled_at=at, batches=(batch,)))


@pytest.mark.parametrize(
    "stored, is_valid",
    [(commit(2, 1), True), (commit(2, 2), False), (commit(2, 0, [(1, 2)]), False), (commit(4, 2), True)],
)
def test_commit_and_its_metadata_must_not_pass_an_unfinished_job(stored, is_valid):
    history = history_of([call(0, 1), call(1, 3)])
    history.group_commits = [stored]
    expected = set() if is_valid else {"unfinished job committed"}
    assert kinds(history, processing_commits.commits_keep_unfinished_jobs) == expected


@pytest.mark.parametrize("at, found", [(1.5, set()), (2.5, {"unfinished job committed"})])
def test_commit_may_pass_a_job_once_it_is_in_a_retry_topic(at, found):
    history = history_of([call(0, 1, FAILED), call(0, 3)])
    write(history, at, "retry.readers.700", 0)
    history.group_commits = [commit(2, 1)]
    assert kinds(history, processing_commits.commits_keep_unfinished_jobs) == found


@pytest.mark.parametrize(
    "commits, is_valid", [([commit(3, 1)], True), ([commit(3, 0)], False), ([commit(4, 1)], False)]
)
def test_output_must_commit_in_the_same_transaction_as_its_offset(commits, is_valid):
    history = history_of([call(0, 1, transactional_id="member")])
    write(history, 2, "output", 0)
    history.requests.append(Request("member", "end_txn", 3, handled_at=3))
    history.group_commits = commits
    expected = set() if is_valid else {"result committed without its offset"}
    assert kinds(history, processing_commits.results_commit_with_their_jobs) == expected


@pytest.mark.parametrize("is_late, found", [(False, {"commit moved back"}), (True, set())])
def test_only_a_late_commit_may_move_the_group_back(is_late, found):
    history = history_of([])
    history.group_commits = [commit(1, 2), commit(2, 1, is_late=is_late)]
    assert kinds(history, processing_commits.commits_move_forward) == found


@pytest.mark.parametrize(
    "states, found",
    [((ABORTED, COMMITTED), set()), ((ABORTED,), {"output lost"}), ((COMMITTED, COMMITTED), {"output duplicated"})],
)
def test_transactional_job_must_have_one_committed_output(states, found):
    history = history_of([call(0, 1, transactional_id="member")], keys=[b"a"])
    for state in states:
        write(history, 2, "output", 0, state)
    assert kinds(history, processing_commits.jobs_have_one_result) == found


@pytest.mark.parametrize(
    "condition, is_excused",
    [
        (Condition(DISTURBED, "member", 6, 6), True),
        (Condition(DISTURBED, "other", 6, 6), False),
        (Condition(FAULT, "restart", 6, 7), True),
        (Condition(FAULT, "restart", 0, 1), False),
        (Condition(FAULT, "restart", 9, 10), False),
        (Condition(FAULT, "close", 6, 6), False),
    ],
)
def test_finished_job_is_repeated_only_after_a_fault_that_touched_it(condition, is_excused):
    history = history_of([call(0, 5), dataclasses.replace(call(0, 8), process="other")], conditions=[condition])
    expected = set() if is_excused else {"finished job repeated"}
    assert kinds(history, processing_commits.finished_jobs_are_not_repeated) == expected
