import pytest

from kiel.producing.batch import Identity
from kiel.producing.sequence_numbers import TransactionalSequenceNumbers
from tests.producing.test_batching import accumulator, answer, answered, content, hung_up, only_batch, put

FIRST = Identity(7, 0)
NEXT = Identity(7, 1)


def transactional_accumulator(**changes):
    acc = accumulator(numbering=TransactionalSequenceNumbers(), **changes)
    assert acc.numbering.identity == FIRST
    return acc


def send(acc, *values, **options):
    """Send and acknowledge a batch. Return its ((producer id, epoch, base sequence), values)."""
    put(acc, *values, **options)
    batch = only_batch(acc)
    found = content(batch)
    answered(acc, batch, "NONE")
    return found


def test_sequence_continues_across_transactions_and_resets_with_new_epoch():
    acc = transactional_accumulator()
    acc.numbering.partitions = {("t", 0)}
    acc.numbering.unknown = set()
    assert send(acc, b"a", b"b") == ((7, 0, 0), [b"a", b"b"])
    acc.numbering.partitions = {("t", 0)}  # The next transaction begins.
    assert send(acc, b"c") == ((7, 0, 2), [b"c"])
    acc.numbering.identity = NEXT
    assert send(acc, b"d") == ((7, 1, 0), [b"d"]) and send(acc, b"e") == ((7, 1, 1), [b"e"])


def test_new_producer_id_resets_sequence():
    acc = transactional_accumulator()
    send(acc, b"a")
    acc.numbering.identity = Identity(8, 0)
    assert send(acc, b"b") == ((8, 0, 0), [b"b"])


def test_each_partition_has_its_own_sequence():
    acc = transactional_accumulator()
    send(acc, b"a", b"b")
    assert send(acc, b"c", partition=1) == ((7, 0, 0), [b"c"])
    assert send(acc, b"d") == ((7, 0, 2), [b"d"])


# -- adding partitions to the transaction


def test_batch_waits_until_partition_is_added_to_transaction():
    acc = transactional_accumulator()
    numbering = acc.numbering
    numbering.partitions = {("t", 1)}
    put(acc, b"a")
    put(acc, b"b", partition=1)
    assert only_batch(acc).partition == 1
    assert numbering.unknown == {("t", 0)} and not numbering.lacks_identity
    assert acc.ready(0, lambda *tp: 1) == {}
    numbering.partitions.add(("t", 0))
    assert content(only_batch(acc)) == ((7, 0, 0), [b"a"])


def test_batch_does_not_wait_when_brokers_add_partitions_implicitly():
    acc = transactional_accumulator()
    assert acc.numbering.partitions is None
    assert send(acc, b"a") == ((7, 0, 0), [b"a"]) and acc.numbering.unknown == set()


def test_batch_waits_for_producer_id_and_epoch():
    acc = transactional_accumulator()
    acc.numbering.identity = None
    put(acc, b"a")
    assert acc.ready(0, lambda *tp: 1) == {} and acc.numbering.lacks_identity


# -- after failures


def test_in_doubt_batch_keeps_its_sequence():
    acc = transactional_accumulator()
    put(acc, b"a", b"b")
    hung_up(acc, only_batch(acc))
    batch = only_batch(acc, now=1)
    assert batch.in_doubt and content(batch) == ((7, 0, 0), [b"a", b"b"])


def test_unknown_producer_id_retries_batch_from_sequence_zero():
    acc = transactional_accumulator()
    send(acc, b"a", b"b")
    put(acc, b"c")
    assert answered(acc, only_batch(acc), "UNKNOWN_PRODUCER_ID") == []
    batch = only_batch(acc, now=1)
    assert content(batch) == ((7, 0, 0), [b"c"]) and acc.numbering.identity == FIRST
    answered(acc, batch, "NONE")
    assert send(acc, b"d") == ((7, 0, 1), [b"d"])


@pytest.mark.parametrize("now, failed", [(9, [[b"b"]]), (10, [])])
def test_sequence_is_not_reused_while_a_delayed_request_may_arrive(now, failed):
    acc = transactional_accumulator()
    put(acc, b"a", deadline=10)
    hung_up(acc, only_batch(acc))
    answered(acc, only_batch(acc, now=1), "NONE")
    put(acc, b"b")
    outcomes = acc.answered(only_batch(acc), answer("UNKNOWN_PRODUCER_ID"), now)
    assert [each.waiters for each in outcomes] == failed


def test_in_doubt_batch_fails_on_unknown_producer_id():
    """A retry could write a duplicate."""
    acc = transactional_accumulator()
    send(acc, b"a")
    put(acc, b"b")
    hung_up(acc, only_batch(acc))
    (outcome,) = answered(acc, only_batch(acc, now=1), "UNKNOWN_PRODUCER_ID")
    assert outcome.waiters == [b"b"] and outcome.error.cause.name == "UNKNOWN_PRODUCER_ID"
    assert acc.numbering.identity is None


@pytest.mark.parametrize(
    "name", ["OUT_OF_ORDER_SEQUENCE_NUMBER", "INVALID_PRODUCER_EPOCH", "INVALID_PRODUCER_ID_MAPPING"]
)
def test_sequence_or_epoch_error_fails_batch_and_requires_new_epoch(name):
    acc = transactional_accumulator()
    put(acc, b"a")
    (outcome,) = answered(acc, only_batch(acc), name)
    assert outcome.waiters == [b"a"] and outcome.error.name == name
    assert acc.numbering.identity is None
    acc.numbering.identity = NEXT
    assert send(acc, b"b") == ((7, 1, 0), [b"b"])


@pytest.mark.parametrize(
    "name", ["MESSAGE_TOO_LARGE", "TOPIC_AUTHORIZATION_FAILED", "INVALID_TIMESTAMP", "TRANSACTION_ABORTABLE"]
)
def test_next_batch_reuses_sequence_of_rejected_batch(name):
    acc = transactional_accumulator()
    send(acc, b"a")
    put(acc, b"refused")
    assert len(answered(acc, only_batch(acc), name)) == 1
    assert acc.numbering.identity == FIRST and send(acc, b"b") == ((7, 0, 1), [b"b"])


@pytest.mark.parametrize("name", ["TOPIC_AUTHORIZATION_FAILED", "UNKNOWN_SERVER_ERROR"])
def test_failed_in_doubt_batch_requires_new_epoch(name):
    acc = transactional_accumulator()
    put(acc, b"a")
    batch = only_batch(acc)
    if name == "TOPIC_AUTHORIZATION_FAILED":
        hung_up(acc, batch)
        batch = only_batch(acc, now=1)
    assert len(answered(acc, batch, name)) == 1
    assert acc.numbering.identity is None


def test_evicted_topic_continues_its_sequence_unless_epoch_changed():
    acc = transactional_accumulator()
    for number, identity in enumerate((FIRST, FIRST, NEXT)):
        acc.numbering.identity = identity
        assert send(acc, b"a") == ((7, identity.epoch, 0 if identity == NEXT else number), [b"a"])
        assert acc.forget({"t"}) == set() and acc.numbering.identity == identity


def test_sequence_wraps_around_after_int32_max():
    acc = transactional_accumulator()
    send(acc, b"a")
    acc._queues["t"][0].sequence = 2**31 - 1
    assert send(acc, b"b", b"c") == ((7, 0, 2**31 - 1), [b"b", b"c"])
    assert send(acc, b"d") == ((7, 0, 1), [b"d"])


def test_transactional_batch_fails_on_unsupported_message_format():
    acc = transactional_accumulator()
    put(acc, b"a")
    (outcome,) = answered(acc, only_batch(acc), "UNSUPPORTED_FOR_MESSAGE_FORMAT")
    assert outcome.waiters == [b"a"] and outcome.error.name == "UNSUPPORTED_FOR_MESSAGE_FORMAT"
