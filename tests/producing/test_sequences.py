import pytest

from kiel.producing.batch import Identity
from kiel.producing.sequences import TransactionalSequences
from tests.producing.test_batching import accumulator, answer, answered, content, hung_up, only_batch, put

FIRST = Identity(7, 0)
NEXT = Identity(7, 1)


def transactional(**changes):
    box = accumulator(numbering=TransactionalSequences(), **changes)
    assert box.numbering.identity == FIRST
    return box


def sent(box, *values, **where):
    """((producer id, epoch, first number), values) of a batch that goes out and is acknowledged."""
    put(box, *values, **where)
    batch = only_batch(box)
    found = content(batch)
    answered(box, batch, "NONE")
    return found


def test_numbers_go_on_over_transactions_of_one_epoch_and_begin_at_0_under_the_next():
    box = transactional()
    box.numbering.partitions = {("t", 0)}
    box.numbering.unknown = set()
    assert sent(box, b"a", b"b") == ((7, 0, 0), [b"a", b"b"])
    box.numbering.partitions = {("t", 0)}  # (another transaction)
    assert sent(box, b"c") == ((7, 0, 2), [b"c"])
    box.numbering.identity = NEXT
    assert sent(box, b"d") == ((7, 1, 0), [b"d"]) and sent(box, b"e") == ((7, 1, 1), [b"e"])


def test_another_producer_id_begins_at_0_too():
    box = transactional()
    sent(box, b"a")
    box.numbering.identity = Identity(8, 0)
    assert sent(box, b"b") == ((8, 0, 0), [b"b"])


def test_each_partition_has_numbers_of_its_own():
    box = transactional()
    sent(box, b"a", b"b")
    assert sent(box, b"c", partition=1) == ((7, 0, 0), [b"c"])
    assert sent(box, b"d") == ((7, 0, 2), [b"d"])


# -- what the coordinator has to hear of


def test_partitions_wait_until_the_coordinator_has_heard_of_them():
    box = transactional()
    numbering = box.numbering
    numbering.partitions = {("t", 1)}
    put(box, b"a")
    put(box, b"b", partition=1)
    assert only_batch(box).partition == 1
    assert numbering.unknown == {("t", 0)} and not numbering.lacks_identity
    assert box.ready(0, lambda *tp: 1) == {}
    numbering.partitions.add(("t", 0))
    assert content(only_batch(box)) == ((7, 0, 0), [b"a"])


def test_where_brokers_tell_the_coordinator_nothing_waits():
    box = transactional()
    assert box.numbering.partitions is None
    assert sent(box, b"a") == ((7, 0, 0), [b"a"]) and box.numbering.unknown == set()


def test_without_an_epoch_batches_wait():
    box = transactional()
    box.numbering.identity = None
    put(box, b"a")
    assert box.ready(0, lambda *tp: 1) == {} and box.numbering.lacks_identity


# -- after failures


def test_a_batch_that_may_be_in_the_log_keeps_its_number():
    box = transactional()
    put(box, b"a", b"b")
    hung_up(box, only_batch(box))
    batch = only_batch(box, now=1)
    assert batch.in_doubt and content(batch) == ((7, 0, 0), [b"a", b"b"])


def test_a_broker_that_has_forgotten_the_producer_is_sent_the_batch_from_0_on():
    box = transactional()
    sent(box, b"a", b"b")
    put(box, b"c")
    assert answered(box, only_batch(box), "UNKNOWN_PRODUCER_ID") == []
    batch = only_batch(box, now=1)
    assert content(batch) == ((7, 0, 0), [b"c"]) and box.numbering.identity == FIRST
    answered(box, batch, "NONE")
    assert sent(box, b"d") == ((7, 0, 1), [b"d"])


@pytest.mark.parametrize("now, failed", [(9, [[b"b"]]), (10, [])])
def test_sequence_is_not_reused_while_a_delayed_request_may_arrive(now, failed):
    box = transactional()
    put(box, b"a", deadline=10)
    hung_up(box, only_batch(box))
    answered(box, only_batch(box, now=1), "NONE")
    put(box, b"b")
    outcomes = box.answered(only_batch(box), answer("UNKNOWN_PRODUCER_ID"), now)
    assert [each.waiters for each in outcomes] == failed


def test_a_batch_that_may_be_in_a_log_that_has_forgotten_its_producer_fails():
    """To send it again might make a duplicate."""
    box = transactional()
    sent(box, b"a")
    put(box, b"b")
    hung_up(box, only_batch(box))
    (outcome,) = answered(box, only_batch(box, now=1), "UNKNOWN_PRODUCER_ID")
    assert outcome.waiters == [b"b"] and outcome.error.cause.name == "UNKNOWN_PRODUCER_ID"
    assert box.numbering.identity is None


@pytest.mark.parametrize(
    "name", ["OUT_OF_ORDER_SEQUENCE_NUMBER", "INVALID_PRODUCER_EPOCH", "INVALID_PRODUCER_ID_MAPPING"]
)
def test_other_refusals_of_a_number_fail_the_batch_and_end_the_epoch(name):
    box = transactional()
    put(box, b"a")
    (outcome,) = answered(box, only_batch(box), name)
    assert outcome.waiters == [b"a"] and outcome.error.name == name
    assert box.numbering.identity is None
    box.numbering.identity = NEXT
    assert sent(box, b"b") == ((7, 1, 0), [b"b"])


@pytest.mark.parametrize(
    "name", ["MESSAGE_TOO_LARGE", "TOPIC_AUTHORIZATION_FAILED", "INVALID_TIMESTAMP", "TRANSACTION_ABORTABLE"]
)
def test_a_batch_of_which_nothing_was_appended_leaves_its_numbers_to_the_next(name):
    box = transactional()
    sent(box, b"a")
    put(box, b"refused")
    assert len(answered(box, only_batch(box), name)) == 1
    assert box.numbering.identity == FIRST and sent(box, b"b") == ((7, 0, 1), [b"b"])


@pytest.mark.parametrize("name", ["TOPIC_AUTHORIZATION_FAILED", "UNKNOWN_SERVER_ERROR"])
def test_a_batch_that_may_be_in_the_log_ends_its_epoch_when_it_fails(name):
    box = transactional()
    put(box, b"a")
    batch = only_batch(box)
    if name == "TOPIC_AUTHORIZATION_FAILED":
        hung_up(box, batch)
        batch = only_batch(box, now=1)
    assert len(answered(box, batch, name)) == 1
    assert box.numbering.identity is None


def test_a_partition_that_was_forgotten_goes_on_where_it_was_unless_there_is_another_epoch():
    box = transactional()
    for number, identity in enumerate((FIRST, FIRST, NEXT)):
        box.numbering.identity = identity
        assert sent(box, b"a") == ((7, identity.epoch, 0 if identity == NEXT else number), [b"a"])
        assert box.forget({"t"}) == set() and box.numbering.identity == identity


def test_numbers_begin_again_after_the_highest():
    box = transactional()
    sent(box, b"a")
    box._queues["t", 0].sequence = 2**31 - 1
    assert sent(box, b"b", b"c") == ((7, 0, 2**31 - 1), [b"b", b"c"])
    assert sent(box, b"d") == ((7, 0, 1), [b"d"])


def test_a_topic_whose_format_has_no_numbers_takes_no_transaction():
    box = transactional()
    put(box, b"a")
    (outcome,) = answered(box, only_batch(box), "UNSUPPORTED_FOR_MESSAGE_FORMAT")
    assert outcome.waiters == [b"a"] and outcome.error.name == "UNSUPPORTED_FOR_MESSAGE_FORMAT"
