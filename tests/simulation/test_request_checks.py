"""Each check of a producer's requests rejects a trace that breaks its invariant, and accepts the nearest valid one."""

import dataclasses

import pytest

from tests.simulation.checks import check, failures, fencing, requests
from tests.simulation.history import ACKNOWLEDGED, FAILED, FAULT, FENCED, FROZEN, UNCERTAIN, Condition, History, Record
from tests.simulation.request_trace import Batch, Request
from tests.simulation.settings import choose

TOPIC = "orders"


def request(api, at, process="app", **fields):
    defaults = dict(handled_at=at + 0.01, is_answered=True, producer=(7, 0), transactional_id="writer")
    return Request(process, api, at, **{**defaults, **fields})


def produce(at, record_id, *in_flight, producer=(7, 0), sequence=None, **fields):
    batch = Batch(TOPIC, 0, producer, record_id if sequence is None else sequence, (record_id,), record_id)
    return request("produce", at, in_flight=in_flight, producer=producer, batches=(batch,), **fields)


def kinds(each_check, trace, conditions=(), kafka="3.9", records=()):
    history = History(dataclasses.replace(choose(1), kafka=kafka))
    history.requests = trace
    history.conditions = list(conditions)
    history.records = list(records)
    return [violation.kind for violation in check(history, [each_check])]


@pytest.mark.parametrize(
    "fields, is_confirmed",
    [({}, True), (dict(is_answered=False), False), (dict(broker=2), False), (dict(producer=(6, 0)), False)],
)
def test_pipelining_needs_an_acknowledgement_from_the_leader_for_the_epoch(fields, is_confirmed):
    ahead = produce(2, 1)
    trace = [produce(1, 0, **fields), ahead, produce(2.001, 2, ahead)]
    expected = [] if is_confirmed else ["pipelined before an acknowledgement"]
    assert kinds(requests.pipelining_follows_an_acknowledgement, trace) == expected


@pytest.mark.parametrize("count, expected", [(4, []), (5, ["too many batches in flight"])])
def test_at_most_five_batches_are_in_flight(count, expected):
    ahead = [produce(2, 1 + each) for each in range(count)]
    assert kinds(requests.pipelining_follows_an_acknowledgement, [produce(1, 0), produce(2, 9, *ahead)]) == expected


def test_batch_must_not_follow_a_retry_in_flight():
    retry = produce(2, 0)
    assert kinds(requests.retries_are_sent_alone, [produce(1, 0), retry, produce(2, 1, retry)]) == ["retry pipelined"]
    assert not kinds(requests.retries_are_sent_alone, [produce(1, 0), retry, produce(3, 1)])


@pytest.mark.parametrize(
    "fields, expected",
    [
        ({}, []),
        (dict(is_verified=False), ["batch on an unverified connection"]),
        (dict(has_issued_id=False), ["producer id of another cluster"]),
    ],
)
def test_batch_needs_a_verified_connection_and_producer_id(fields, expected):
    assert kinds(requests.batches_use_verified_ids, [produce(1, 0, **fields)]) == expected


@pytest.mark.parametrize(
    "retry, outcome, expected",
    [
        ({}, UNCERTAIN, []),
        ({}, FAILED, ["batch in doubt failed definitely"]),
        (dict(sequence=1), ACKNOWLEDGED, ["batch in doubt renumbered"]),
        (dict(producer=(7, 1)), ACKNOWLEDGED, ["batch in doubt renumbered"]),
    ],
)
def test_batch_in_doubt_keeps_its_sequence_or_fails_as_uncertain(retry, outcome, expected):
    trace = [produce(1, 0, is_answered=False), produce(2, 0, **retry)]
    records = [Record(0, "app", TOPIC, outcome=outcome)]
    assert kinds(requests.batches_in_doubt_keep_their_sequence, trace, records=records) == expected


@pytest.mark.parametrize("sequence, is_answered, violations", [(0, True, 0), (0, False, 1), (1, True, 2)])
def test_only_an_acknowledged_part_under_the_same_sequence_removes_doubt(sequence, is_answered, violations):
    whole = request("produce", 1, batches=(Batch(TOPIC, 0, (7, 0), 0, (0, 1), None),), is_answered=False)
    trace = [whole, produce(2, 0, sequence=sequence, is_answered=is_answered), produce(3, 1, producer=(7, 1))]
    records = [Record(each, "app", TOPIC, outcome=ACKNOWLEDGED) for each in range(2)]
    found = kinds(requests.batches_in_doubt_keep_their_sequence, trace, records=records)
    assert found == ["batch in doubt renumbered"] * violations


@pytest.mark.parametrize("acknowledged_at, timeouts, is_late", [(1.1, 2, False), (0.9, 2, True), (1.1, 4, True)])
def test_record_may_take_two_timeouts_only_while_the_broker_acknowledges(acknowledged_at, timeouts, is_late):
    finished_at = 1 + timeouts * choose(1).producer["delivery_timeout_ms"] / 1000
    records = [
        Record(0, "app", TOPIC, outcome=ACKNOWLEDGED, finished_at=acknowledged_at),
        Record(1, "app", TOPIC, partition=0, outcome=UNCERTAIN, produced_at=1, finished_at=finished_at),
    ]
    assert kinds(failures.records_finish_in_time, [produce(0.5, 0)], records=records) == ["late outcome"] * is_late


@pytest.mark.parametrize("timeouts, expected", [(3, ["expiry during a freeze"]), (4, []), (5, ["late outcome"])])
def test_freeze_postpones_a_deadline_by_its_duration(timeouts, expected):
    timeout = choose(1).producer["delivery_timeout_ms"] / 1000
    freezes = [Condition(FROZEN, "app", 0, 3 * timeout)]
    fields = dict(outcome=FAILED, cause="DeadlineError", produced_at=0, finished_at=timeouts * timeout)
    records = [Record(0, "app", TOPIC, partition=0, **fields)]
    found = kinds(failures.freezes_expire_no_record, [], freezes, records=records)
    assert found + kinds(failures.records_finish_in_time, [], freezes, records=records) == expected


@pytest.mark.parametrize("producer, is_valid", [((7, 1), True), ((7, 0), False), ((8, 0), False)])
def test_batch_after_an_uncertain_failure_needs_a_higher_epoch_of_the_same_id(producer, is_valid):
    trace = [
        produce(1, 0, is_answered=False, transactional_id=None),
        produce(3, 1, producer=producer, transactional_id=None),
    ]
    records = [Record(0, "app", TOPIC, outcome=UNCERTAIN, finished_at=2), Record(1, "app", TOPIC, produced_at=3)]
    expected = [] if is_valid else ["uncertain batch not fenced"]
    assert kinds(requests.uncertain_failure_bumps_the_epoch, trace, records=records) == expected


@pytest.mark.parametrize("epochs, expected", [((0, 1), []), ((1, 0), ["batch of an older epoch"])])
def test_old_epoch_must_resolve_before_the_new_one_starts(epochs, expected):
    trace = [produce(at, at, producer=(7, epoch), transactional_id=None) for at, epoch in enumerate(epochs)]
    assert kinds(requests.old_epoch_resolves_first, trace) == expected


@pytest.mark.parametrize("at, expected", [(2, []), (1, ["results out of order"])])
def test_records_of_a_partition_are_acknowledged_in_order(at, expected):
    records = [
        Record(number, "app", TOPIC, outcome=ACKNOWLEDGED, offset=number, finished_at=each)
        for number, each in enumerate([2, at])
    ]
    assert kinds(requests.results_keep_batch_order, [], records=records) == expected


def test_end_txn_must_wait_for_requests_in_flight():
    ahead = produce(1, 0)
    trace = [ahead, request("end_txn", 1, in_flight=(ahead,)), request("end_txn", 2)]
    assert kinds(requests.transaction_ends_after_its_requests, trace) == ["EndTxn too early"]


@pytest.mark.slow
@pytest.mark.parametrize("kafka, epoch, is_valid", [("3.9", 0, False), ("3.9", 1, True), ("2.4", 0, True)])
def test_transaction_after_a_lost_request_needs_a_new_epoch(kafka, epoch, is_valid):
    trace = [request("end_txn", 1, is_answered=False), request("end_txn", 2), produce(3, 0, producer=(7, epoch))]
    expected = [] if is_valid else ["epoch reused after a lost request"]
    assert kinds(requests.lost_request_ends_its_epoch, trace, kafka=kafka) == expected


@pytest.mark.parametrize("at, expected", [(2.05, []), (3, ["epoch bumped late"])])
def test_epoch_must_be_bumped_as_soon_as_the_transaction_ends(at, expected):
    trace = [request("end_txn", 1, is_answered=False), request("end_txn", 2), request("init_producer_id", at)]
    assert kinds(requests.lost_request_ends_its_epoch, trace) == expected


@pytest.mark.parametrize("epoch, expected", [(1, ["epoch of a lost bump used"]), (2, [])])
def test_transaction_must_not_use_the_epoch_of_a_lost_bump(epoch, expected):
    trace = [
        request("init_producer_id", 1, is_answered=False),
        request("add_partitions_to_txn", 2, producer=(7, epoch)),
    ]
    assert kinds(requests.lost_bump_is_repeated, trace) == expected


def is_fencing_explained(*trace, conditions=()):
    """The producer commits a transaction at 2, and receives FencedError at 10."""
    own = [request("init_producer_id", 1, transaction_timeout=4), request("end_txn", 2)]
    conditions = [Condition(FENCED, "app", 10, 10), *conditions]
    return not kinds(fencing.fenced_error_has_a_cause, [*own, *trace], conditions)


@pytest.mark.parametrize(
    "at, transactional_id, is_rival", [(5, "writer", True), (5, "other", False), (11, "writer", False)]
)
def test_fenced_error_needs_an_earlier_rival_with_the_same_id(at, transactional_id, is_rival):
    other = request("init_producer_id", at, "other", transactional_id=transactional_id)
    assert is_fencing_explained(other) == is_rival


@pytest.mark.parametrize("start, is_explained", [(4, True), (9, False)])
def test_transaction_timeout_explains_fenced_error_only_during_a_fault(start, is_explained):
    fault = Condition(FAULT, "network_partition", start, start + 1)
    assert is_fencing_explained(produce(3, 0, leaves_open=True), conditions=[fault]) == is_explained


@pytest.mark.parametrize("arrival, is_explained", [(2.02, True), (4, False)])
def test_late_request_explains_fenced_error_only_before_the_epoch_could_be_bumped(arrival, is_explained):
    late = request("add_partitions_to_txn", 1.5, handled_at=arrival, is_late=True, leaves_open=True)
    assert is_fencing_explained(late, request("init_producer_id", 5)) == is_explained
