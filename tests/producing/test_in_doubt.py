"""An in-doubt batch keeps its sequence number, fails as uncertain, and is then fenced by a higher epoch."""

import pytest

from kiel.exc import BrokerError, UncertainError
from kiel.producing.batch import Identity
from kiel.producing.sequences import Sequences
from kiel.protocol.leaders import LeaderIdAndEpoch
from kiel.protocol.produce import BatchIndexAndErrorMessage
from tests.producing.test_batching import HUNG_UP, accumulator, answer, answered, content, hung_up, only_batch, put

REJECTIONS = [
    "MESSAGE_TOO_LARGE",
    "INVALID_RECORD",
    "TOPIC_AUTHORIZATION_FAILED",
    "OUT_OF_ORDER_SEQUENCE_NUMBER",
    "UNKNOWN_PRODUCER_ID",
    "INVALID_PRODUCER_EPOCH",
    "UNSUPPORTED_FOR_MESSAGE_FORMAT",
]


def expire_in_doubt(box, **where):
    put(box, b"expired", deadline=10, **where)
    hung_up(box, only_batch(box))
    assert len(box.expire(10)) == 1


def next_numbers(box, **where):
    """Return (producer id, epoch, sequence) of a new batch, and acknowledge it."""
    put(box, b"next", **where)
    batch = only_batch(box, now=20)
    numbers, _ = content(batch)
    answered(box, batch, "NONE")
    return numbers


@pytest.mark.parametrize("doubt", ["disconnect", "NOT_LEADER_OR_FOLLOWER", "REQUEST_TIMED_OUT", "KAFKA_STORAGE_ERROR"])
@pytest.mark.parametrize("name", REJECTIONS)
def test_later_rejection_fails_the_whole_batch_as_uncertain(doubt, name):
    box = accumulator()
    put(box, b"a", b"b")
    if doubt == "disconnect":
        hung_up(box, only_batch(box))
    else:
        answered(box, only_batch(box), doubt)
    record_errors = [BatchIndexAndErrorMessage(batch_index=0)] if name == "INVALID_RECORD" else []
    (outcome,) = answered(box, only_batch(box, now=1), name, record_errors=record_errors)
    assert outcome.waiters == [b"a", b"b"]
    assert isinstance(outcome.error, UncertainError) and outcome.error.cause.name == name
    assert next_numbers(box) == (7, 1, 0)


@pytest.mark.parametrize("name", ["unsent", "NOT_ENOUGH_REPLICAS", "UNKNOWN_TOPIC_OR_PARTITION"])
def test_attempt_that_appended_nothing_leaves_no_doubt(name):
    box = accumulator()
    put(box, b"a", b"b")
    batch = only_batch(box)
    if name == "unsent":
        box.request_ended(batch.broker_id)
        box.unsent(batch, HUNG_UP, 0)
    else:
        answered(box, batch, name)
    assert answered(box, only_batch(box, now=1), "MESSAGE_TOO_LARGE") == []
    assert content(only_batch(box, now=1)) == ((7, 0, 0), [b"a"])


@pytest.mark.parametrize("leader_id, epoch, in_doubt", [(2, 0, False), (2, 1, True), (1, 0, True), (-1, -1, True)])
def test_redirect_leaves_doubt_unless_the_broker_has_never_led_the_partition(leader_id, epoch, in_doubt):
    box = accumulator()
    put(box, b"a")
    batch = only_batch(box)
    response = answer("NOT_LEADER_OR_FOLLOWER")
    response.current_leader = LeaderIdAndEpoch(leader_id=leader_id, leader_epoch=epoch)
    assert box.answered(batch, response, 0) == [] and batch.in_doubt == in_doubt


def test_uncertain_oversized_record_is_at_fault_so_that_produce_many_continues():
    box = accumulator()
    put(box, b"a")
    hung_up(box, only_batch(box))
    (outcome,) = answered(box, only_batch(box, now=1), "MESSAGE_TOO_LARGE")
    assert isinstance(outcome.error, UncertainError) and outcome.is_record_at_fault


def test_waiting_batch_fails_as_uncertain_only_if_it_is_in_doubt():
    box = accumulator()
    put(box, b"in doubt")
    hung_up(box, only_batch(box))
    put(box, b"unsent")
    outcomes = box.fail_waiting(BrokerError(29, "TOPIC_AUTHORIZATION_FAILED", False))
    assert [type(each.error) for each in outcomes] == [UncertainError, BrokerError]


def test_parts_of_an_in_doubt_batch_fail_as_uncertain_without_idempotence():
    box = accumulator(numbering=Sequences(is_on=False))
    put(box, b"a", b"b")
    hung_up(box, only_batch(box))
    assert answered(box, only_batch(box, now=1), "MESSAGE_TOO_LARGE") == []
    (outcome,) = answered(box, only_batch(box, now=1), "MESSAGE_TOO_LARGE")
    assert outcome.waiters == [b"a"] and isinstance(outcome.error, UncertainError)


def test_epoch_is_bumped_only_in_the_partition_that_failed():
    box = accumulator()
    assert next_numbers(box, partition=1) == (7, 0, 0)
    expire_in_doubt(box)
    assert next_numbers(box) == (7, 1, 0)
    assert next_numbers(box, partition=1) == (7, 0, 1)


def test_in_doubt_successor_resolves_under_the_old_epoch_first():
    box = accumulator(batch_size=1)
    next_numbers(box)
    put(box, b"expires", now=1, deadline=10)
    put(box, b"successor", now=1)
    batches = []
    for _ in range(2):
        batches.append(only_batch(box, now=1))
        box.sent(batches[-1:])
    for batch in batches:
        hung_up(box, batch)
    put(box, b"new")
    assert [each.waiters for each in box.expire(10)] == [[b"expires"]]
    successor = only_batch(box, now=10)
    assert content(successor) == ((7, 0, 2), [b"successor"])
    box.sent([successor])
    assert box.ready(10, lambda *tp: 1) == {}
    answered(box, successor, "NONE")
    assert content(only_batch(box, now=10)) == ((7, 1, 0), [b"new"])


def test_new_batch_is_not_pipelined_behind_an_expired_one():
    box = accumulator(batch_size=1)
    next_numbers(box)
    put(box, b"expires", deadline=21)
    expired = only_batch(box, now=1)
    box.sent([expired])
    assert len(box.expire(21)) == 1
    put(box, b"new")
    assert box.ready(21, lambda *tp: 1) == {}
    hung_up(box, expired)
    assert content(only_batch(box, now=21)) == ((7, 1, 0), [b"new"])


def test_idle_partition_still_fences_its_failed_batch():
    box = accumulator()
    expire_in_doubt(box)
    assert box.forget({"t"}) == set()
    assert next_numbers(box) == (7, 1, 0)


def test_exhausted_epoch_takes_a_new_producer_id():
    box = accumulator()
    box.numbering.identity = Identity(7, 2**15 - 1)
    expire_in_doubt(box)
    assert box.numbering.identity is None
    box.numbering.identity = Identity(8, 0)
    assert next_numbers(box) == (8, 0, 0)


def test_refused_epoch_bump_takes_a_new_producer_id():
    box = accumulator()
    expire_in_doubt(box)
    put(box, b"a")
    assert answered(box, only_batch(box, now=10), "UNKNOWN_PRODUCER_ID") == []
    assert box.numbering.identity is None
