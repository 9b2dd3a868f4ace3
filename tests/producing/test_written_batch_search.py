"""Pipelined batches whose responses were lost succeed only if the broker recognizes them or they are in the log."""

import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel import DeadlineError, TransactionAbortedError, UncertainError
from kiel.producing import written_batch_search
from kiel.producing.written_batch_search import FETCH_BYTES
from kiel.protocol import records
from kiel.protocol.fetch import FetchResponse
from tests.producing.test_sender import NOT_LEADER, TOPIC_REFUSED, connected, one_topic
from tests.support import transaction_helpers
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import Error, HangUp, Never
from tests.support.waiting import failure, until

VALUES = [b"a", b"b", b"c"]


@gen.coroutine
def lose_responses(cluster, producer, is_first_written=True, foreign=b"foreign"):
    """Pipeline VALUES behind another producer's record, and restart the leader. Return the records' Futures."""
    yield producer.produce("t", b"first")
    held = Future()
    log = cluster.log("t")
    cluster.brokers[0].on("produce", [held])
    futures = [producer.produce("t", value) for value in VALUES]
    yield until(lambda: len(cluster.seen("produce")) == 4)
    builder = records.builder(2)
    builder.append(0, None, foreign, None)
    cluster.append("t", 0, builder.build(999, 0, 1, False))
    if not is_first_written:
        log.producers.clear()
    for call in cluster.seen("produce")[1 if is_first_written else 2 :]:
        cluster.append("t", 0, call.body.topic_data[0].partition_data[0].records)
    for entry in log.producers.values():
        while len(entry.recent) > 1:
            entry.recent.popleft()
    held.set_result(HangUp())
    raise gen.Return(futures)


@pytest.mark.parametrize("response", [None, HangUp(), Error(NOT_LEADER), FetchResponse(responses=[])])
@on_loop()
def test_log_search_recovers_offsets_of_batches_with_lost_responses(response):
    with one_topic() as cluster:
        producer = yield connected(cluster, batch_size=1)
        cluster.brokers[0].on("fetch", [None, response])
        futures = yield lose_responses(cluster, producer, foreign=b"x" * (FETCH_BYTES - 100))
        assert [each.offset for each in (yield futures + [producer.produce("t", b"d")])] == [2, 3, 4, 5]
        assert values_in(cluster.log("t"))[2:] == VALUES + [b"d"]
        yield producer.close()


@pytest.mark.parametrize("error", [AttributeError, MemoryError])
@on_loop()
def test_search_is_repeated_after_an_unexpected_error(error, monkeypatch, logbook):
    class BrokenOnce:
        def batches(self, span):
            monkeypatch.setattr(written_batch_search, "records", records)
            raise error("planted")

    monkeypatch.setattr(written_batch_search, "records", BrokenOnce())
    with one_topic() as cluster:
        producer = yield connected(cluster, batch_size=1)
        futures = yield lose_responses(cluster, producer)
        assert [each.offset for each in (yield futures)] == [2, 3, 4]
        logbook.expect("planted")
        yield producer.close()


@on_loop()
def test_batch_missing_from_log_fails_while_later_batches_succeed(logbook):
    with one_topic() as cluster:
        producer = yield connected(cluster, batch_size=1)
        futures = yield lose_responses(cluster, producer, is_first_written=False)
        assert isinstance((yield failure(futures[0])).cause, UncertainError)
        assert [each.offset for each in (yield futures[1:] + [producer.produce("t", b"d")])] == [2, 3, 4]
        assert values_in(cluster.log("t")) == [b"first", b"foreign", b"b", b"c", b"d"]
        logbook.expect("this one is not in its log")
        yield producer.close()


@pytest.mark.parametrize("cluster_id", ["other", "scripted"])
@on_loop()
def test_match_in_a_replaced_cluster_does_not_acknowledge_the_batch(cluster_id, logbook):
    with one_topic() as cluster:
        producer = yield connected(cluster, batch_size=1)

        def replace(call):
            """The log stays, as if a producer with the same id had written to the new cluster."""
            cluster.cluster_id = cluster_id
            del cluster.topic_ids["t"]

        cluster.brokers[0].on("fetch", [replace])
        futures = yield lose_responses(cluster, producer)
        for future in futures[:2]:
            assert isinstance((yield failure(future)).cause, UncertainError)
        logbook.expect("not acknowledged")
        logbook.expect("so earlier records may be gone")
        yield producer.close()


@pytest.mark.parametrize("code, cause", [(TOPIC_REFUSED, UncertainError), (NOT_LEADER, DeadlineError)])
@on_loop()
def test_unreadable_log_fails_batches_without_duplicating_them(code, cause, logbook):
    with one_topic() as cluster:
        producer = yield connected(cluster, batch_size=1, delivery_timeout_ms=5000)
        cluster.brokers[0].on("fetch", Error(code))
        futures = yield lose_responses(cluster, producer)
        for future in futures[:2]:
            assert isinstance((yield failure(future)).cause, cause)
        assert [each.offset for each in (yield [futures[2], producer.produce("t", b"d")])] == [4, 5]
        logbook.expect("not acknowledged")
        # The search lasts about as long as a refusal must before it is logged.
        logbook.allow("Fetch for topic t [0] has been refused")
        yield producer.close()


@on_loop()
def test_close_interrupts_search_and_logs_every_failed_record(logbook):
    with one_topic() as cluster:
        producer = yield connected(cluster, batch_size=1)
        cluster.brokers[0].on("fetch", Never())
        futures = yield lose_responses(cluster, producer)
        yield until(lambda: cluster.seen("fetch"))
        assert isinstance((yield failure(producer.close(timeout_ms=10))), DeadlineError)
        assert [each.exception() is None for each in futures] == [False, False, True]
        logbook.expect("1 more records failed")
        logbook.expect("1 records were not acknowledged")


@pytest.mark.parametrize("protocol", transaction_helpers.TRANSACTION_VERSIONS)
@pytest.mark.parametrize("may_read", [True, False])
@on_loop()
def test_transaction_commits_only_if_log_search_verifies_its_batches(protocol, may_read, logbook):
    with transaction_helpers.scripted_cluster(protocol) as cluster:
        producer = yield transaction_helpers.connected_producer(cluster, batch_size=1)
        transaction = yield transaction_helpers.begin_transaction(producer)
        cluster.brokers[0].on("fetch", [None if may_read else Error(TOPIC_REFUSED)])
        futures = yield lose_responses(cluster, producer)
        committing = transaction.commit()
        if not may_read:
            assert isinstance((yield failure(committing)), TransactionAbortedError)
            assert isinstance(futures[0].exception().cause, TransactionAbortedError)
            logbook.expect("TOPIC_AUTHORIZATION_FAILED")
            committing = transaction_helpers.commit_values(producer, b"first", *VALUES)
        yield committing
        assert transaction_helpers.completed_transactions(cluster)[-1] == ("committed", [b"first"] + VALUES)
        yield producer.close()
