"""Transactional offset commits that are retried after the member lost its partitions or the transaction ended."""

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
def test_send_offsets_retry_does_not_commit_lost_partition(cluster, logbook):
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
def test_send_offsets_retry_after_transaction_timeout_does_not_fence_producer(cluster, logbook):
    with Writer(cluster) as writer:
        writer.write("events", [1, 2])
    member = yield member_of(cluster, "group", ["events"], autocommit=False)
    # The backoff is so long that the transaction times out before the retry.
    backoff = dict(retry_backoff_ms=2000, retry_backoff_max_ms=2000)
    producer = Producer(addresses_of(cluster), transactional_id="late", transaction_timeout_ms=300, **backoff)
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
