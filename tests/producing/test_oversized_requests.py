"""A broker that closes the connection on oversized requests, and disconnects that only look like it."""

import pytest

from kiel import exc
from tests.producing.test_batching import accumulator, hung_up, only_batch, put
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, KAFKA_4_4, HangUp, Late
from tests.support.transaction_helpers import (
    TRANSACTION_VERSIONS,
    begin_transaction,
    commit_values,
    completed_transactions,
    connected_producer,
    scripted_cluster,
)
from tests.support.waiting import failure, until

LIMIT = 20000
BATCH_BYTES = 10000
LARGE = b"x" * 30000


def disconnect_if_oversized(call):
    size = sum(len(part.records) for topic in call.body.topic_data for part in topic.partition_data)
    return HangUp() if size > LIMIT else None


def idempotent_producer(cluster, **options):
    return connected_producer(cluster, transactional_id=None, batch_bytes=BATCH_BYTES, **options)


@pytest.mark.parametrize("versions", [KAFKA_4_4, KAFKA_0_10], ids=["4.4", "0.10"])
@on_loop()
def test_oversized_record_fails_alone_as_uncertain(versions, logbook):
    with scripted_cluster(versions=versions) as cluster:
        cluster.brokers[0].on("produce", disconnect_if_oversized)
        producer = yield idempotent_producer(cluster)
        before, large, after = [producer.produce("t", value) for value in (b"before", LARGE, b"after")]
        error = yield failure(large)
        assert isinstance(error.cause, exc.UncertainError)
        assert "a record of 300" in str(error) and "max_request_bytes" in str(error)
        yield [before, after]
        assert values_in(cluster.log("t")) == [b"before", b"after"]
        logbook.expect("socket.request.max.bytes")
        yield producer.close()


@on_loop()
def test_small_records_are_not_pipelined_behind_an_oversized_one(logbook):
    with scripted_cluster() as cluster:
        cluster.brokers[0].on("produce", lambda call: Late(0.01, disconnect_if_oversized(call)))
        producer = yield idempotent_producer(cluster, batch_size=1)
        yield producer.produce("t", b"first")
        large = producer.produce("t", LARGE)
        yield [producer.produce("t", b"%d" % number) for number in range(3)]
        assert isinstance((yield failure(large)).cause, exc.UncertainError)
        assert values_in(cluster.log("t")) == [b"first", b"0", b"1", b"2"]
        logbook.expect("socket.request.max.bytes")
        yield producer.close()


@on_loop(timeout=30)
def test_many_oversized_records_do_not_make_small_ones_expire(logbook):
    with scripted_cluster() as cluster:
        cluster.brokers[0].on("produce", disconnect_if_oversized)
        producer = yield idempotent_producer(
            cluster, delivery_timeout_ms=4000, retry_backoff_ms=200, retry_backoff_max_ms=200
        )
        error = yield failure(producer.produce_many("t", [LARGE] * 20 + [b"small"]))
        assert (error.acknowledged, error.failed) == (1, 20)
        logbook.expect("socket.request.max.bytes")
        yield producer.close()


@pytest.mark.parametrize("size, cause", [(5000, exc.UncertainError), (len(LARGE), exc.DeadlineError)])
@on_loop()
def test_oversized_record_fails_early_only_if_a_smaller_one_waits_for_buffer_space(size, cause, logbook):
    with scripted_cluster(partitions=2) as cluster:
        cluster.brokers[0].on("produce", disconnect_if_oversized)
        producer = yield idempotent_producer(cluster, buffer_bytes=len(LARGE) + 1000, delivery_timeout_ms=2000)
        large = producer.produce("t", LARGE, partition=0)
        other = producer.produce("t", b"x" * size, partition=1)
        assert isinstance((yield failure(large)).cause, cause)
        yield until(other.done)
        assert (other.exception() is None) == (size < LIMIT)
        assert values_in(cluster.log("t", 1)) == [b"x" * size] * (size < LIMIT)
        logbook.expect("socket.request.max.bytes")
        logbook.allow("delivery_timeout_ms expired")
        yield producer.close()


@pytest.mark.parametrize("values, size", [([LARGE], "a record of 300"), ([b"x" * 3000] * 10, "a batch of 30")])
@on_loop()
def test_batch_that_blocks_no_smaller_record_is_retried_until_its_delivery_timeout(values, size, logbook):
    with scripted_cluster() as cluster:
        cluster.brokers[0].on("produce", disconnect_if_oversized)
        producer = yield connected_producer(cluster, transactional_id=None, delivery_timeout_ms=1000)
        error = yield failure(producer.produce_many("t", values))
        assert isinstance(error.cause, exc.DeadlineError) and size in str(error)
        logbook.expect("set max_request_bytes below that limit")
        yield producer.close()


@on_loop()
def test_disconnects_are_not_blamed_on_the_size_of_a_small_batch(logbook):
    with scripted_cluster() as cluster:
        cluster.brokers[0].on("produce", HangUp())
        producer = yield idempotent_producer(cluster, delivery_timeout_ms=1000)
        error = yield failure(producer.produce("t", b"small"))
        assert "closed the connection" in str(error) and "max_request_bytes" not in str(error)
        logbook.expect("delivery_timeout_ms expired")
        yield producer.close()


@on_loop()
def test_multi_partition_requests_shrink_after_disconnects():
    with scripted_cluster(partitions=8) as cluster:
        cluster.brokers[0].on("produce", disconnect_if_oversized)
        producer = yield idempotent_producer(cluster)
        values = [b"%3000d" % number for number in range(16)]
        yield [producer.produce("t", value, partition=number % 8) for number, value in enumerate(values)]
        for partition in range(8):
            assert values_in(cluster.log("t", partition)) == values[partition::8]
        yield producer.close()


@on_loop()
def test_max_request_bytes_limits_batches():
    with scripted_cluster() as cluster:
        cluster.brokers[0].on("produce", disconnect_if_oversized)
        producer = yield connected_producer(cluster, transactional_id=None, max_request_bytes=LIMIT)
        values = [b"%3000d" % number for number in range(16)]
        yield [producer.produce("t", value) for value in values]
        assert values_in(cluster.log("t")) == values and cluster.brokers[0].accepted == 1
        yield producer.close()


@pytest.mark.parametrize("values", [[LARGE], [LARGE, LARGE + b"!"], [b"small"] * 2], ids=["one", "two", "small"])
@on_loop()
def test_repeated_disconnects_neither_fail_nor_duplicate_records(values):
    def append_and_disconnect(call):
        cluster.brokers[0].usual(call)
        return HangUp()

    with scripted_cluster() as cluster:
        cluster.brokers[0].on("produce", append_and_disconnect, times=8)
        producer = yield idempotent_producer(cluster)
        yield [producer.produce("t", value) for value in values]
        assert values_in(cluster.log("t")) == values
        yield producer.close()


@on_loop()
def test_record_of_an_accepted_size_survives_repeated_disconnects():
    with scripted_cluster() as cluster:
        producer = yield idempotent_producer(cluster)
        yield producer.produce("t", LARGE)
        cluster.brokers[0].on("produce", HangUp(), times=8)
        yield [producer.produce("t", LARGE), producer.produce("t", b"small")]
        assert values_in(cluster.log("t")) == [LARGE, LARGE, b"small"]
        yield producer.close()


@on_loop()
def test_record_wrongly_failed_as_oversized_does_not_lose_next_record(logbook):
    def append_and_disconnect(call):
        cluster.brokers[0].usual(call)
        return disconnect_if_oversized(call)

    with scripted_cluster() as cluster:
        cluster.brokers[0].on("produce", append_and_disconnect)
        producer = yield idempotent_producer(cluster)
        large = producer.produce("t", LARGE)
        assert (yield producer.produce("t", b"next")).offset == 1
        assert isinstance((yield failure(large)).cause, exc.UncertainError)
        assert values_in(cluster.log("t")) == [LARGE, b"next"]
        logbook.expect("the outcome is unknown")
        yield producer.close()


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop()
def test_oversized_record_aborts_only_its_transaction(protocol, logbook):
    with scripted_cluster(protocol) as cluster:
        cluster.brokers[0].on("produce", disconnect_if_oversized)
        producer = yield connected_producer(cluster, batch_bytes=BATCH_BYTES)
        transaction = yield begin_transaction(producer)
        transaction.produce("t", LARGE)
        transaction.produce("t", b"small")
        error = yield failure(transaction.commit())
        assert isinstance(error, exc.TransactionAbortedError) and "a record of 300" in str(error)
        logbook.expect("socket.request.max.bytes")
        yield commit_values(producer, b"next")
        assert completed_transactions(cluster)[-1] == ("committed", [b"next"])
        yield producer.close()


def test_time_spent_waiting_for_buffer_space_counts_towards_half_the_delivery_timeout():
    acc = accumulator(batch_bytes=BATCH_BYTES, delivery_timeout=lambda: 100)
    put(acc, LARGE, b"small", now=60, deadline=100)
    disconnect = exc.BrokerConnectionError("kafka:9092", "read", "the broker closed the connection")
    (outcome,) = hung_up(acc, only_batch(acc, 60), 61, disconnect)
    assert outcome.waiters == [LARGE] and isinstance(outcome.error, exc.UncertainError)
