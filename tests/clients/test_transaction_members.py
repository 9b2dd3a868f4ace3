"""Offsets that a transaction couldn't commit at once, and what has become of it or of the member since."""

import pytest

from kiel import Producer
from kiel.exc import CommitFailedError, TransactionAbortedError
from tests.support.clients import addresses_of, member_of
from tests.support.consuming import Writer
from tests.support.embedded import embedded_cluster
from tests.support.loop import on_loop
from tests.support.waiting import failure, until

pytestmark = pytest.mark.embedded


@pytest.fixture
def cluster():
    with embedded_cluster() as cluster:
        cluster.create_topic("events", 1)
        yield cluster


@on_loop()
def test_offsets_of_a_lost_partition_are_not_committed_when_they_are_tried_again(cluster, logbook):
    with Writer(cluster) as writer:
        writer.write("events", [1, 2])
    member = yield member_of(cluster, "group", ["events"], autocommit=False, heartbeat_interval_ms=50)
    producer = Producer(addresses_of(cluster), transactional_id="counts")
    yield producer.connect()
    transaction = yield producer.transaction().begin()
    while not (yield member.consume("events")):
        pass
    cluster.push_errors("txn_offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 4)
    sending = transaction.send_offsets(member, {"events": {0: 2}})
    cluster.push_errors("heartbeat", ["UNKNOWN_MEMBER_ID"])
    yield until(lambda: not member.allocation["events"], 5)
    error = yield failure(sending)
    assert isinstance(error, TransactionAbortedError) and isinstance(error.cause, CommitFailedError)
    yield transaction.abort()
    yield [producer.close(), member.close()]
    logbook.expect("lost membership of generation")


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_an_answer_that_comes_when_the_transaction_is_aborted_already(cluster, logbook):
    with Writer(cluster) as writer:
        writer.write("events", [1, 2])
    member = yield member_of(cluster, "group", ["events"], autocommit=False)
    # It is tried again when the transaction has timed out.
    pauses = dict(retry_backoff_ms=2000, retry_backoff_max_ms=2000)
    producer = Producer(addresses_of(cluster), transactional_id="late", transaction_timeout_ms=300, **pauses)
    yield producer.connect()
    while not (yield member.consume("events")):
        pass
    transaction = yield producer.transaction().begin()
    cluster.push_errors("txn_offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS", "PRODUCER_FENCED"])
    error = yield failure(transaction.send_offsets(member, {"events": {0: 2}}))
    assert isinstance(error, TransactionAbortedError) and "transaction_timeout_ms" in str(error)
    yield transaction.abort()
    another = yield producer.transaction().begin()
    yield another.send_offsets(member, {"events": {0: 2}})
    yield another.commit()
    yield [producer.close(), member.close()]
    logbook.expect("aborting")
