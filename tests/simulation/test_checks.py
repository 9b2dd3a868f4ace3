"""Each check rejects a history that breaks its guarantee, and makes only the documented exceptions."""

import dataclasses

import pytest

from tests.simulation.checks import check
from tests.simulation.checks.records import records_keep_call_order
from tests.simulation.history import (
    ABORTED,
    ACKNOWLEDGED,
    BATCH_LIMIT,
    CLOSING,
    COMMITTED,
    FAILED,
    FAULT,
    FROZEN,
    LATE_END_TXN,
    OPEN,
    PENDING,
    READ_DENIED,
    REQUEST_LIMIT,
    STATE_LOST,
    UNCERTAIN,
    UNOBSERVED,
    WRITE_DENIED,
    Condition,
    Entry,
    History,
    Log,
    Record,
    Transaction,
)
from tests.simulation.request_trace import Batch, Commit, Request
from tests.simulation.settings import choose

TOPIC = "orders"
TIMEOUT = 10


def history_of(records, *logs, conditions=(), has_fault=True, in_flight=5, **settings):
    """`records` are the fields of Records 0, 1 and so on. `conditions` are (kind, subject), and always hold."""
    producer = dict(delivery_timeout_ms=TIMEOUT * 1000, max_in_flight_requests=in_flight, batch_bytes=8000, linger_ms=0)
    history = History(dataclasses.replace(choose(1), **{"workload": "produce", "kafka": "4", **settings}))
    history.settings.producer = producer
    defaults = dict(producer="app", topic=TOPIC, partition=0, finished_at=TIMEOUT)
    history.records = [Record(number, **{**defaults, **fields}) for number, fields in enumerate(records)]
    history.logs = list(logs)
    history.conditions = [Condition(*each, 0) for each in list(conditions) + [(FAULT, "delay")] * has_fault]
    return history


def log_of(*entries, partition=0, **fields):
    """An entry is a record id, or that and a state."""
    pairs = [each if isinstance(each, tuple) else (each, COMMITTED) for each in entries]
    return Log(TOPIC, partition, [Entry(offset, *pair) for offset, pair in enumerate(pairs)], **fields)


def acknowledged(offset=None, **fields):
    return dict(outcome=ACKNOWLEDGED, offset=offset, **fields)


def failed(outcome=FAILED, **fields):
    return dict(outcome=outcome, cause="Error", **fields)


def kinds(history):
    return [violation.kind for violation in check(history)]


# Records


def test_consistent_history_has_no_violations():
    records = [acknowledged(1), failed(), failed(UNCERTAIN), failed(UNCERTAIN), acknowledged(3)]
    assert kinds(history_of(records, log_of(None, 0, 2, 4))) == []


def test_acknowledged_record_must_be_stored():
    assert kinds(history_of([acknowledged(0)], log_of(None))) == ["acknowledged record lost"]


@pytest.mark.parametrize("log", [log_of(None, 0), log_of(0, partition=1)])
def test_acknowledged_record_must_be_at_its_offset(log):
    assert kinds(history_of([acknowledged(0)], log)) == ["wrong offset"]


def test_failed_record_must_be_absent():
    assert kinds(history_of([failed()], log_of(0))) == ["failed record stored (Error)"]


@pytest.mark.parametrize("record", [acknowledged(0), failed(UNCERTAIN), failed(UNOBSERVED)])
def test_duplicate_record_is_a_violation_unless_topic_was_recreated(record):
    assert kinds(history_of([record], log_of(0, 0))) == ["duplicate record"]
    assert kinds(history_of([record], log_of(0), log_of(0, partition=1))) == ["duplicate record"]
    assert kinds(history_of([record], log_of(0, is_deleted=True), log_of(None, 0, created_at=1))) == []


@pytest.mark.parametrize("older", [acknowledged(1), failed(UNCERTAIN), failed(UNOBSERVED)])
def test_record_stored_after_a_newer_acknowledged_one_is_a_violation(older):
    assert kinds(history_of([older, acknowledged(0)], log_of(1, 0))) == [f"{older['outcome']} record reordered"]
    assert kinds(history_of([older, acknowledged(0, producer="other")], log_of(1, 0))) == []


def test_order_check_on_recreated_topic_covers_only_acknowledged_records():
    newer = acknowledged(0, produced_at=2)
    log = log_of(1, 0, created_at=1)
    assert kinds(history_of([failed(UNCERTAIN), newer], log)) == []
    assert kinds(history_of([acknowledged(1), newer], log)) == ["acknowledged record reordered"]


@pytest.mark.parametrize("produced_at, expected", [(0.5, []), (1.5, ["uncertain record reordered"])])
def test_first_producer_id_is_no_notice_that_a_known_topic_was_recreated(produced_at, expected):
    records = [failed(UNCERTAIN, produced_at=produced_at), acknowledged(0, produced_at=4)]
    history = history_of(records, log_of(1, 0, created_at=1))
    history.requests = [
        Request("app", "init_producer_id", 2),
        Request("app", "produce", 3, batches=(Batch(TOPIC, 0, (7, 0), 0, (0,), 1),)),
        Request("app", "init_producer_id", 4),
    ]
    assert [each.kind for each in check(history, [records_keep_call_order])] == expected


# Failures


@pytest.mark.parametrize(
    "condition, is_excused",
    [
        ((WRITE_DENIED, TOPIC), True),
        ((WRITE_DENIED, "other"), False),
        ((CLOSING, "app"), True),
        ((CLOSING, "other"), False),
        ((BATCH_LIMIT, 1000), True),
        ((REQUEST_LIMIT, 2000), False),
    ],
)
def test_early_failure_needs_a_non_retriable_cause(condition, is_excused):
    history = history_of([failed(size=1000, finished_at=1)], conditions=[condition])
    assert kinds(history) == ([] if is_excused else ["early failure (Error)"])


@pytest.mark.parametrize(
    "records, conditions",
    [
        ([failed(UNCERTAIN, finished_at=2)], [(READ_DENIED, TOPIC)]),
        ([failed(finished_at=2)], [(STATE_LOST, TOPIC)]),
        ([failed(UNCERTAIN, produced_at=-9, finished_at=1), failed(UNCERTAIN, finished_at=2)], []),
    ],
)
def test_pipelining_failures_are_allowed_only_with_several_requests_in_flight(records, conditions):
    assert kinds(history_of(records, conditions=conditions)) == []
    assert kinds(history_of(records, conditions=conditions, in_flight=1)) == ["early failure (Error)"]


@pytest.mark.parametrize("size, conditions", [(10, [(STATE_LOST, TOPIC)]), (600, [(BATCH_LIMIT, 1000)]), (9000, [])])
@pytest.mark.parametrize("outcome", [UNCERTAIN, FAILED])
def test_batch_that_cannot_be_retried_fails_early_only_as_uncertain(size, conditions, outcome):
    history = history_of([failed(outcome, size=size, finished_at=1)] * 2, conditions=conditions, in_flight=1)
    assert kinds(history) == ([] if outcome == UNCERTAIN else ["early failure (Error)"] * 2)


def test_early_uncertain_failure_of_a_retriable_batch_is_a_violation():
    history = history_of([failed(UNCERTAIN, finished_at=1)], conditions=[(STATE_LOST, "other"), (BATCH_LIMIT, 1000)])
    assert kinds(history) == ["early failure (Error)"]


def test_record_expiring_at_an_older_records_timeout_is_a_violation():
    assert kinds(history_of([failed(), failed(produced_at=5)])) == ["early failure with an older record"]


def test_small_record_failing_with_an_oversized_one_is_a_violation():
    records = [failed(UNCERTAIN, size=5000), failed(UNCERTAIN, size=10)]
    history = history_of(records, conditions=[(REQUEST_LIMIT, 4000)], has_fault=False)
    assert [(each.kind, each.text[:2]) for each in check(history)] == [("failure without a fault", "r1")]


def test_record_unresolved_after_delivery_timeout_is_a_violation():
    assert kinds(history_of([dict(outcome=PENDING)])) == ["unresolved Future"]
    assert kinds(history_of([failed(finished_at=TIMEOUT + 2)])) == ["late outcome"]


@pytest.mark.parametrize("count, reading_seconds, is_late", [(300, 0.0001, False), (300, 0, True), (3, 0.0001, True)])
def test_outcome_after_a_freeze_may_wait_for_the_cpu_time_of_other_records(count, reading_seconds, is_late):
    # The freeze adds its 19 s and a tenth of the timeout to the usual limit of 1.1 timeouts.
    due = 19 + 1.2 * TIMEOUT
    history = history_of([failed(finished_at=due + 0.2)] * count, clock_reading_seconds=reading_seconds)
    history.conditions.append(Condition(FROZEN, "app", 1, 20))
    assert kinds(history) == ["late outcome"] * count * is_late


def test_record_produced_after_the_faults_must_be_acknowledged():
    assert kinds(history_of([failed(is_fresh=True)])) == ["no recovery"]


# Transactions


def transaction_history(outcome, *logs, **arguments):
    history = history_of([failed(UNOBSERVED, is_transactional=True)] * 2, *logs, **arguments)
    history.transactions = [Transaction(0, "writer", outcome=outcome, records=history.records)]
    return history


@pytest.mark.parametrize(
    "outcome, allowed_counts", [(COMMITTED, [2]), (UNCERTAIN, [0, 2]), (ABORTED, [0]), (OPEN, [0])]
)
@pytest.mark.parametrize("count", [0, 1, 2])
def test_visible_records_must_match_the_transaction_outcome(outcome, allowed_counts, count):
    log = log_of(*((number, COMMITTED if number < count else ABORTED) for number in range(2)))
    expected = [] if count in allowed_counts else [f"{outcome} transaction torn"]
    assert kinds(transaction_history(outcome, log)) == expected


@pytest.mark.parametrize("is_deleted", [True, False])
def test_committed_transaction_may_lack_only_records_of_a_deleted_topic(is_deleted):
    history = transaction_history(COMMITTED, log_of((0, OPEN), is_deleted=is_deleted), log_of(1))
    assert kinds(history) == ([] if is_deleted else ["committed transaction torn"])


@pytest.mark.slow
@pytest.mark.parametrize("kafka, late_id", [("2.4", "writer"), ("2.4", "other"), ("3.9", "writer")])
def test_late_end_txn_may_break_atomicity_only_before_kip_360(kafka, late_id):
    history = transaction_history(ABORTED, log_of(0), conditions=[(LATE_END_TXN, late_id)], kafka=kafka)
    assert kinds(history) == ([] if (kafka, late_id) == ("2.4", "writer") else ["aborted transaction torn"])


def test_late_end_txn_does_not_exempt_an_earlier_transaction_from_atomicity():
    history = transaction_history(ABORTED, log_of(0), kafka="2.4")
    history.transactions.append(Transaction(1, "writer", records=[Record(2, "app", TOPIC, produced_at=1)]))
    history.conditions.append(Condition(LATE_END_TXN, "writer", 2, 2))
    assert kinds(history) == ["aborted transaction torn"]


@pytest.mark.parametrize(
    "states, expected",
    [
        ((ABORTED, COMMITTED), []),
        ((COMMITTED, COMMITTED), ["input transformed twice"]),
        ((ABORTED, OPEN), ["input not transformed"]),
    ],
)
def test_each_input_record_must_have_exactly_one_committed_output(states, expected):
    records = [acknowledged(), acknowledged(source=0), acknowledged(source=0)]
    assert kinds(history_of(records, log_of(0, *zip((1, 2), states)), workload="transform")) == expected


@pytest.mark.parametrize("at, expected", [(3, []), (1, ["input committed without output"])])
def test_offset_must_not_be_committed_before_its_output(at, expected):
    history = history_of([acknowledged(), acknowledged(source=0, produced_at=2)], log_of(0, 1), workload="transform")
    history.group_commits = [Commit(at, "app", TOPIC, 0, 1, "", False)]
    assert kinds(history) == expected
