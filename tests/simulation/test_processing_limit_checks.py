"""Each check of the options of process() rejects a history that breaks its rule, and accepts the nearest valid one."""

import dataclasses

import pytest

from tests.simulation.checks import processing_limits as limits
from tests.simulation.history import (
    ABORTED,
    COMMITTED,
    FAILED,
    FAULT,
    PENDING,
    SUCCEEDED,
    Condition,
    Contents,
    Entry,
    HandlerCall,
    Log,
    Routing,
)
from tests.simulation.processing_histories import OPTIONS, history_of, kinds
from tests.simulation.request_trace import Batch, Request

LIMITS = dict(batch_size=None, max_attempts=3, backoff_ms=1000, backoff_max_ms=30000, retry_later_ms=(5000,))
LIMITS.update(handler_timeout_ms=300000, drain_seconds=30)
ORIGINAL = Contents(b"a", 7, (("tag", b"a"),), 1000)
RETRY_HEADERS = (("kiel.record.offset", b"0"), ("kiel.record.timestamp", b"1000"))


def call(ids, start, end, outcome=SUCCEEDED, attempt=1, **options):
    options = {**OPTIONS, **LIMITS, **options}
    return HandlerCall("member", options, 0, ids, attempt, start, end, outcome, stopped_at=end)


def failures(*times):
    return [call([0], time, time + 0.1, FAILED, attempt) for attempt, time in enumerate(times, 1)]


@pytest.mark.parametrize(
    "second, expected",
    [
        (call([1], 1.5, 3), set()),
        (call([1], 1.5, 3, concurrency=1), {"concurrency exceeded"}),
        (call([1], 2, 3, concurrency=1), set()),
        (call([2], 1.5, 3), {"handlers of a key overlap"}),
        (call([2], 1.5, 3, ordering="unordered"), set()),
        (call([1, 2], 2, 3, batch_size=2), set()),
        (call([1, 2], 2, 3), {"invalid batch"}),
        (call([0, 2], 2, 3, batch_size=2), {"invalid batch"}),
    ],
)
def test_call_must_respect_concurrency_keys_and_batch_size(second, expected):
    history = history_of([call([0], 1, 2), second], keys=[b"a", b"b", b"a"])
    assert kinds(history, limits.calls_respect_their_limits) == expected


@pytest.mark.parametrize("times, is_early", [((1, 1.6, 2.7), False), ((1, 1.5, 2.7), True), ((1, 1.6, 2.6), True)])
def test_backoff_must_double(times, is_early):
    found = kinds(history_of(failures(*times)), limits.retries_wait_for_their_backoff)
    assert found == ({"backoff shortened"} if is_early else set())


@pytest.mark.parametrize(
    "times, expected",
    [
        ((1, 2, 3, 9), set()),
        ((1, 2, 9), {"attempts skipped"}),
        ((1, 2, 3, 3.5, 9), {"attempts exceeded"}),
        ((1, 2, 3, 7), {"retry delay shortened"}),
    ],
)
def test_record_must_get_its_attempts_and_its_delay(times, expected):
    history = history_of(failures(*times))
    history.routings = [Routing(4, "member", 0, "put_off")]
    assert kinds(history, limits.records_get_their_attempts) == expected


@pytest.mark.parametrize(
    "options, is_early", [({}, True), (dict(handler_timeout_ms=500), False), (dict(drain_seconds=0.5), False)]
)
def test_handler_may_be_cancelled_only_after_a_timeout(options, is_early):
    history = history_of([call([0], 1, 1.5, PENDING, **options)])
    assert kinds(history, limits.handlers_get_their_time) == ({"handler cancelled early"} if is_early else set())


@pytest.mark.parametrize(
    "partition, changes, is_intact",
    [(0, {}, True), (1, {}, False), (0, dict(key=None), False), (0, dict(headers=RETRY_HEADERS), False)],
)
def test_retry_record_must_keep_its_contents_and_partition(partition, changes, is_intact):
    history = history_of([], keys=[b"a"])
    history.logs = [Log("input", 0, [Entry(0, 0, COMMITTED, ORIGINAL)])]
    copy = ORIGINAL._replace(headers=ORIGINAL.headers + RETRY_HEADERS, timestamp=2000)._replace(**changes)
    history.written = [Log("retry.input", partition, [Entry(0, 0, COMMITTED, copy)])]
    assert kinds(history, limits.moved_records_are_intact) == (set() if is_intact else {"record changed"})


def test_second_dead_letter_needs_a_fault():
    history = history_of([])
    history.written = [Log("dlq.input", 0, [Entry(0, 0, COMMITTED), Entry(1, 0, COMMITTED)])]
    first = Request("member", "produce", 1, handled_at=1, batches=(Batch("dlq.input", 0, (7, 0), 0, (0,), 0),))
    history.requests = [first, dataclasses.replace(first, handled_at=2, batches=(first.batches[0]._replace(offset=1),))]
    assert kinds(history, limits.records_move_once) == {"record moved twice"}
    history.conditions.append(Condition(FAULT, "restart", 1.5, 1.6))
    assert not kinds(history, limits.records_move_once)


@pytest.mark.parametrize("state, expected", [(COMMITTED, {"output reordered"}), (ABORTED, set())])
def test_committed_output_must_keep_key_order(state, expected):
    history = history_of([], keys=[b"a", b"a"])
    history.written = [Log("output", 0, [Entry(0, 1, state), Entry(1, 0, COMMITTED)])]
    assert kinds(history, limits.outputs_keep_key_order) == expected
