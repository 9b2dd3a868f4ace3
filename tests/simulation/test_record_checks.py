"""The checks of contents, partitions, counts and sizes reject a history that breaks their guarantee."""

import dataclasses

import pytest

from tests.simulation.checks import failures, records, requests
from tests.simulation.history import (
    ACKNOWLEDGED,
    CLOSE_EXPIRED,
    CLOSING,
    COMMITTED,
    FAILED,
    FAULT,
    BulkFailure,
    Condition,
    Contents,
    Entry,
    History,
    Log,
    Record,
)
from tests.simulation.request_trace import Batch, Request
from tests.simulation.settings import choose
from tests.support.consumer_histories import kinds

TOPIC = "orders"
CONTENTS = Contents(b"key", 1, (("tag", b"a"),), None)


def history_of(*logs, count=2, producer=(), **fields):
    """Each log has the record ids of one partition."""
    limits = dict(batch_size=2, batch_bytes=1000, max_request_bytes=1500, max_in_flight_requests=1, buffer_bytes=2000)
    producer = dict(limits, delivery_timeout_ms=10000, **dict(producer))
    history = History(dataclasses.replace(choose(1), kafka="4", producer=producer))
    fields = {"outcome": ACKNOWLEDGED, "contents": CONTENTS, "finished_at": 2, **fields}
    history.records = [Record(number, "app", TOPIC, **fields) for number in range(count)]
    for partition, ids in enumerate(logs):
        entries = [Entry(offset, each, COMMITTED, CONTENTS._replace(timestamp=5)) for offset, each in enumerate(ids)]
        history.logs.append(Log(TOPIC, partition, entries))
    return history


@pytest.mark.parametrize("change", [{}, dict(timestamp=5), dict(timestamp=6), dict(key=None), dict(headers=())])
def test_record_must_be_stored_unchanged(change):
    history = history_of([0], contents=CONTENTS._replace(**change))
    is_same = change in ({}, dict(timestamp=5))
    assert kinds(records.records_are_stored_unchanged, history) == ["record changed"] * (not is_same)


@pytest.mark.parametrize(
    "logs, chosen, is_valid",
    [([[0, 1]], None, True), ([[0], [1]], None, False), ([[], [0]], 1, True), ([[0]], 1, False)],
)
def test_record_must_go_to_its_partition(logs, chosen, is_valid):
    history = history_of(*logs, chosen_partition=chosen)
    assert kinds(records.records_go_to_their_partition, history) == ["wrong partition"] * (not is_valid)


@pytest.mark.parametrize("acknowledged, failed, is_valid", [(1, 1, True), (2, 0, False), (1, 0, False)])
def test_produce_many_must_count_its_records(acknowledged, failed, is_valid):
    history = history_of([0])
    history.bulk_failures = [BulkFailure(history.records, acknowledged, failed)]
    assert kinds(records.bulk_failures_count_their_records, history) == ["wrong count"] * (not is_valid)


@pytest.mark.parametrize("has_fault", [False, True])
def test_only_a_fault_lets_a_producer_without_acknowledgements_lose_or_repeat_a_record(has_fault):
    history = history_of([0, 0], producer=dict(required_acks=0))
    history.conditions = [Condition(FAULT, "restart", 0)] * has_fault
    assert kinds(records.acknowledged_records_are_stored, history) == ["acknowledged record lost"] * (not has_fault)
    assert kinds(records.records_are_stored_once, history) == ["duplicate record"] * (not has_fault)


@pytest.mark.parametrize("size, is_valid", [(10, False), (1800, True)])
def test_only_a_full_buffer_may_refuse_a_record(size, is_valid):
    history = history_of(size=size)
    history.records[1].cause = "BufferFullError"
    assert kinds(failures.only_a_full_buffer_refuses_records, history) == ["buffer space leaked"] * (not is_valid)


@pytest.mark.parametrize("expires_at, is_valid", [(2, True), (5, False)])
def test_close_may_fail_a_record_only_at_its_timeout(expires_at, is_valid):
    history = history_of(count=1, outcome=FAILED, cause="ClosedError")
    history.conditions = [Condition(CLOSING, "app", 1), Condition(CLOSE_EXPIRED, "app", expires_at)]
    assert kinds(failures.retriable_errors_are_retried, history) == ["early failure (ClosedError)"] * (not is_valid)


@pytest.mark.parametrize(
    "batches, expected",
    [
        ([(2, 1000)], []),
        ([(1, 1400)], []),
        ([(3, 100)], ["batch too large"]),
        ([(2, 1400)], ["batch too large"]),
        ([(2, 1000), (2, 1000)], ["request too large"]),
    ],
)
def test_requests_must_respect_their_limits(batches, expected):
    history = history_of()
    sent = tuple(Batch(TOPIC, 0, (7, 0), 0, tuple(range(count)), 0, size) for count, size in batches)
    history.requests = [Request("app", "produce", 1, batches=sent)]
    assert kinds(requests.requests_respect_their_limits, history) == expected
