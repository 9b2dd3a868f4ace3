"""What becomes of records when brokers misbehave; the Producer of test_producer.py, in bad weather."""
import datetime
import os
import random

import pytest
from tornado import gen

from kiel import exc
from kiel.clients.producer import Producer
from kiel.protocol import produce as api
from tests.support.logs import numbers_in, values_in
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, KAFKA_0_11, KAFKA_4_4, Body, Error, HangUp, Late, Never, ScriptedCluster
from tests.support.waiting import failure, until

REQUEST_TIMED_OUT, NOT_LEADER, CLUSTER_REFUSED, OUT_OF_ORDER, UNKNOWN_PRODUCER_ID = 7, 6, 31, 45, 59
TOPIC_REFUSED, COORDINATOR_LOADING, NOT_ENOUGH_REPLICAS_AFTER_APPEND = 29, 14, 20
MESSAGE_TOO_LARGE = 10


@gen.coroutine
def connected(cluster, **options):
    options.setdefault("serializer", lambda message: message)
    made = Producer(getattr(cluster, "addresses", None) or cluster.address, **options)
    yield made.connect()
    raise gen.Return(made)


def one_topic(partitions=1, brokers=1, **more):
    cluster = ScriptedCluster(brokers=brokers, **more)
    cluster.topics = {"t": {number: number % brokers + 1 for number in range(partitions)}}
    return cluster


def magics_in(log):
    """The message formats in a PartitionLog."""
    return {ord(stored.data[16:17]) for stored in log.batches}


def appended_and(answer):
    """The broker appends the batch, but `answer` is what the client gets."""

    def act(call):
        for topic in call.body.topic_data:
            for part in topic.partition_data:
                act.cluster.append(topic.name, part.index, part.records)
        return answer

    return act


@pytest.mark.parametrize("answer", [HangUp(), Error(REQUEST_TIMED_OUT), Error(NOT_ENOUGH_REPLICAS_AFTER_APPEND),
                                    Body(b"\0\0\0\1 this is no response")])  # fmt: skip
@on_loop(timeout=10)
def test_a_record_whose_answer_was_lost_is_in_the_log_once(answer, logbook):
    with one_topic() as cluster:
        producer = yield connected(cluster)
        lost = appended_and(answer)
        lost.cluster = cluster
        cluster.brokers[0].on("produce", [None, lost])
        yield producer.produce("t", b"0")
        futures = [producer.produce("t", b"%d" % number) for number in range(1, 4)]
        yield until(lambda: len(cluster.seen("produce")) == 2)
        futures += [producer.produce("t", b"%d" % number) for number in range(4, 6)]
        results = yield futures
        assert [each.offset for each in results] == [1, 2, 3, 4, 5]
        assert values_in(cluster.log("t")) == [b"%d" % number for number in range(6)]
        assert [each[2:] for each in numbers_in(cluster.log("t"))] == [(0, 1), (1, 3), (4, 2)]
        assert len(cluster.seen("init_producer_id")) == 1
        if isinstance(answer, Body):
            logbook.expect("an array is null")
        yield producer.close()


@on_loop(timeout=10)
def test_an_answer_that_is_overdue_is_not_waited_for():
    with one_topic() as cluster:
        producer = yield connected(cluster, request_timeout_ms=200)
        cluster.brokers[0].on("produce", [Never()])
        started = producer.loop.time()
        assert (yield producer.produce("t", b"x")).offset == 0
        assert 0.2 <= producer.loop.time() - started
        yield producer.close()


@pytest.mark.skipif(not hasattr(os, "fork"), reason="Windows has no fork")
@on_loop(timeout=10)
def test_a_forked_child_sends_nothing_of_what_its_parent_has_produced(virtual_clock):
    virtual_clock.allow_threads_and_processes()
    with one_topic() as cluster:
        producer = yield connected(cluster)
        yield producer.produce("t", b"x")
        future = producer.produce("t", b"y")
        child = os.fork()
        if child == 0:
            try:
                producer._sender._pump()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert (yield future).offset == 1
        assert len(cluster.seen("produce")) == 2 and values_in(cluster.log("t")) == [b"x", b"y"]
        yield producer.close()


@on_loop(timeout=10)
def test_a_partition_that_has_moved_is_followed_at_once():
    with one_topic(brokers=2) as cluster:
        producer = yield connected(cluster, retry_backoff_ms=1000)
        yield producer.produce("t", b"0")
        cluster.move("t", 0, 2)
        started = producer.loop.time()
        results = yield [producer.produce("t", b"%d" % number) for number in range(1, 4)]
        assert producer.loop.time() - started < 0.4
        assert [each.offset for each in results] == [1, 2, 3]
        assert values_in(cluster.log("t")) == [b"%d" % number for number in range(4)]
        yield producer.close()


@on_loop(timeout=10)
def test_a_partition_without_a_leader_is_waited_for_and_holds_nobody_up():
    with one_topic(partitions=2) as cluster:
        producer = yield connected(cluster)
        yield [producer.produce("t", b"0", partition=number) for number in range(2)]
        cluster.topics["t"][0] = None
        yield producer.cluster.refresh()
        future = producer.produce("t", b"1", partition=0)
        for _ in range(5):
            yield producer.produce("t", b"1", partition=1)
        yield gen.sleep(0.6)
        asked = len(cluster.seen("metadata"))
        assert not future.done() and asked < 12
        cluster.topics["t"][0] = 1
        assert (yield future).offset == 1
        yield producer.close()


@on_loop(timeout=10)
def test_one_partition_that_is_slow_to_be_accepted_does_not_hold_up_another():
    with one_topic(partitions=2) as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("produce", [Error(NOT_LEADER, {("t", 0)})] * 3)
        results = yield [producer.produce("t", b"x", partition=number % 2) for number in range(10)]
        assert [each.offset for each in results] == [0, 0, 1, 1, 2, 2, 3, 3, 4, 4]
        yield producer.close()


@on_loop(timeout=10)
def test_a_new_leader_that_the_old_one_tells_gets_the_batch_at_once():
    with one_topic(brokers=2) as cluster:
        # With such a back-off any wait would be seen.
        producer = yield connected(cluster, retry_backoff_ms=5000, retry_backoff_max_ms=5000)
        assert (yield producer.produce("t", b"1")).offset == 0
        redirect = api.PartitionProduceResponse(
            index=0, error_code=NOT_LEADER, current_leader=api.LeaderIdAndEpoch(leader_id=2, leader_epoch=1)
        )
        refusal = api.ProduceResponse(responses=[api.TopicProduceResponse(name="t", partition_responses=[redirect])])
        cluster.brokers[0].on("produce", [refusal])
        cluster.move("t", 0, 2)
        asked = len(cluster.seen("metadata"))
        assert (yield gen.with_timeout(datetime.timedelta(seconds=2), producer.produce("t", b"2"))).offset == 1
        # The only metadata request verifies the new connection.
        assert cluster.seen("metadata")[asked:] == cluster.brokers[1].seen("metadata")[-1:]
        yield producer.close()


@on_loop(timeout=10)
def test_a_partition_that_the_response_leaves_out_is_sent_again():
    with one_topic() as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("produce", [lambda call: api.ProduceResponse(responses=[])])
        assert (yield producer.produce("t", b"x")).offset == 0
        assert values_in(cluster.log("t")) == [b"x"]
        yield producer.close()


@on_loop(timeout=10)
def test_a_batch_is_given_up_after_the_delivery_time_out_and_the_sequence_starts_anew(logbook):
    with one_topic() as cluster:
        producer = yield connected(cluster, delivery_timeout_ms=500, ack_timeout=100)
        yield producer.produce("t", b"0")
        cluster.brokers[0].on("produce", [Error(REQUEST_TIMED_OUT)] * 20)
        started = producer.loop.time()
        error = yield failure(producer.produce("t", b"lost"))
        assert isinstance(error.cause, exc.DeadlineError) and 0.4 < producer.loop.time() - started
        assert error.cause.cause.code == REQUEST_TIMED_OUT and "REQUEST_TIMED_OUT" in str(error)
        cluster.brokers[0]._next["produce"].clear()
        yield producer.produce("t", b"1")
        assert values_in(cluster.log("t")) == [b"0", b"1"]
        assert [numbers[:3] for numbers in numbers_in(cluster.log("t"))] == [(1001, 0, 0), (1001, 1, 0)]
        logbook.expect("t[0]")
        yield producer.close()


@on_loop(timeout=10)
def test_a_batch_in_flight_is_given_up_in_time_too(logbook):
    with one_topic() as cluster:
        producer = yield connected(cluster, delivery_timeout_ms=500)
        cluster.brokers[0].on("produce", [Late(0.3, HangUp()), Late(0.35)])
        error = yield failure(producer.produce("t", b"0"))
        assert isinstance(error.cause, exc.DeadlineError)
        assert (yield producer.produce("t", b"1", timestamp=10**12)).offset == 1
        assert [each[2:] for each in numbers_in(cluster.log("t"))] == [(0, 1), (1, 1)]
        logbook.expect("t[0]")
        yield producer.close()


@pytest.mark.parametrize("code", [UNKNOWN_PRODUCER_ID, OUT_OF_ORDER])
@on_loop(timeout=10)
def test_epoch_is_bumped_when_the_broker_has_lost_the_sequence(code):
    with one_topic() as cluster:
        producer = yield connected(cluster)
        yield producer.produce("t", b"0")
        cluster.brokers[0].on("produce", [Error(code)])
        results = yield [producer.produce("t", b"%d" % number) for number in (1, 2)]
        assert [each.offset for each in results] == [1, 2]
        yield producer.produce("t", b"3")
        assert numbers_in(cluster.log("t")) == [(1001, 0, 0, 1), (1001, 1, 0, 2), (1001, 1, 2, 1)]
        yield producer.close()


@on_loop(timeout=10)
def test_a_topic_that_may_not_be_written_to_fails_and_others_go_on(logbook):
    with one_topic(partitions=2) as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("produce", lambda call: Error(TOPIC_REFUSED, {("t", 0)}))
        futures = [producer.produce("t", b"x", partition=number) for number in range(2)]
        error = yield failure(futures[0])
        assert isinstance(error.cause, exc.AuthorizationError) and (error.topic, error.partition) == ("t", 0)
        assert (yield futures[1]).offset == 0
        logbook.expect("t[0]")
        yield producer.close()


# -- idempotence


@on_loop(timeout=10)
def test_batches_wait_for_a_producer_id_that_takes_its_time():
    with one_topic() as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("init_producer_id", [Error(COORDINATOR_LOADING), HangUp(), Error(COORDINATOR_LOADING)])
        assert (yield producer.produce("t", b"x")).offset == 0
        assert numbers_in(cluster.log("t"))[0][0] > 0 and len(cluster.seen("init_producer_id")) == 4
        yield producer.close()


@on_loop(timeout=10)
def test_a_producer_id_that_never_comes_fails_in_time(logbook):
    with one_topic() as cluster:
        producer = yield connected(cluster, delivery_timeout_ms=400)
        cluster.brokers[0].on("init_producer_id", Error(COORDINATOR_LOADING))
        error = yield failure(producer.produce("t", b"x"))
        assert isinstance(error.cause, exc.DeadlineError) and "COORDINATOR_LOAD_IN_PROGRESS" in str(error)
        logbook.expect("t[0]")
        yield producer.close()


@on_loop(timeout=10)
def test_idempotence_that_nobody_asked_for_is_left_out_where_it_is_refused(logbook):
    with one_topic() as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("init_producer_id", Error(CLUSTER_REFUSED))
        yield [producer.produce("t", b"x") for _ in range(3)]
        assert numbers_in(cluster.log("t")) == [(-1, -1, -1, 3)]
        logbook.expect("without idempotence")
        yield producer.close()


@on_loop(timeout=10)
def test_idempotence_that_is_asked_for_and_refused_fails(logbook):
    with one_topic() as cluster:
        producer = yield connected(cluster, enable_idempotence=True)
        cluster.brokers[0].on("init_producer_id", Error(CLUSTER_REFUSED))
        error = yield failure(producer.produce("t", b"x"))
        assert isinstance(error.cause, exc.AuthorizationError)
        logbook.expect("t[0]")
        yield producer.close()


@pytest.mark.parametrize("wanted", [None, False])
@on_loop(timeout=10)
def test_a_broker_without_producer_ids_gets_batches_without_numbers(wanted):
    versions = dict(KAFKA_4_4)
    del versions["init_producer_id"]
    with one_topic(versions=versions) as cluster:
        producer = yield connected(cluster, enable_idempotence=wanted)
        yield producer.produce("t", b"x")
        assert numbers_in(cluster.log("t")) == [(-1, -1, -1, 1)]
        yield producer.close()


# -- versions


@on_loop(timeout=10)
def test_records_are_written_anew_for_an_older_leader_and_only_what_it_cannot_have_fails(logbook):
    with one_topic(brokers=2) as cluster:
        cluster.topics = {"t": {0: 2}}
        cluster.brokers[1].versions = dict(KAFKA_0_10)
        producer = yield connected(cluster.brokers[0])
        headers = {3: {"a": b"b"}}
        futures = [producer.produce("t", b"%d" % n, timestamp=10**12 + n, headers=headers.get(n)) for n in range(6)]
        error = yield failure(futures.pop(3))
        assert isinstance(error.cause, exc.UnsupportedVersionError) and "Kafka 0.11" in str(error)
        found = yield futures
        assert [each.timestamp - 10**12 for each in found] == [0, 1, 2, 4, 5]
        assert values_in(cluster.log("t")) == [b"0", b"1", b"2", b"4", b"5"]
        assert magics_in(cluster.log("t")) == {1}
        logbook.expect("t[0]")
        yield producer.close()


@pytest.mark.parametrize("partitions, count", [(1, 50), (5, 10)])
@on_loop(timeout=10)
def test_batches_converted_for_an_older_leader_respect_max_request_bytes(partitions, count):
    with one_topic(brokers=2) as cluster:
        cluster.topics = {"t": dict.fromkeys(range(partitions), 2)}
        cluster.brokers[1].versions = dict(KAFKA_0_10)
        producer = yield connected(cluster.brokers[0], max_request_bytes=1024)
        values = [b"%d" % number for number in range(count)]
        yield [producer.produce("t", value, partition=each) for each in range(partitions) for value in values]
        assert [values_in(cluster.log("t", each)) for each in range(partitions)] == [values] * partitions
        for call in cluster.seen("produce"):
            assert sum(len(each.records) for each in call.body.topic_data[0].partition_data) <= 1024
        yield producer.close()


@on_loop(timeout=10)
def test_who_insists_on_idempotence_is_told_of_an_older_leader(logbook):
    with one_topic(brokers=2) as cluster:
        cluster.topics = {"t": {0: 2}}
        cluster.brokers[1].versions = dict(KAFKA_0_10)
        producer = yield connected(cluster.brokers[0], enable_idempotence=True)
        error = yield failure(producer.produce("t", b"x"))
        assert isinstance(error.cause, exc.UnsupportedVersionError) and cluster.brokers[1].address in str(error)
        logbook.expect("t[0]")
        yield producer.close()


@on_loop(timeout=10)
def test_a_batch_whose_time_is_over_when_the_leader_is_connected_disturbs_no_other(logbook):
    with one_topic(brokers=2) as cluster:
        cluster.topics = {"t": {0: 2, 1: 2}}
        cluster.brokers[1].versions = dict(KAFKA_0_10)
        cluster.brokers[1].on("connect", [Late(0.5)])
        producer = yield connected(
            cluster.brokers[0], delivery_timeout_ms=600, linger_ms=10000, retry_backoff_ms=3000,
            retry_backoff_max_ms=3000,
        )  # fmt: skip
        yield producer.cluster.topic("t", 1000)
        late = producer.produce("t", b"late", partition=0)
        yield gen.sleep(0.3)
        other = producer.produce("t", b"other", partition=1)
        producer.flush()
        assert isinstance((yield failure(late)), exc.ProduceError)
        assert (yield other).offset == 0 and values_in(cluster.log("t")) == []
        logbook.expect("t[0]")
        yield producer.close()


@pytest.mark.parametrize("seed", [1, 2])
@on_loop(timeout=30)
def test_halfway_through_an_upgrade_nothing_is_lost_doubled_or_out_of_order(logbook, seed):
    """Leaders move between Kafka 0.10, 0.11 and 4.4, and refuse now and then; only the first takes no headers."""
    chance = random.Random(seed)
    with one_topic(brokers=3, partitions=4) as cluster:
        cluster.brokers[1].versions = dict(KAFKA_0_10)
        cluster.brokers[2].versions = dict(KAFKA_0_11)
        producer = yield connected(cluster.brokers[0], retry_backoff_ms=10, reconnect_backoff_ms=10, batch_size=20)
        answers = [None, None, HangUp(), Error(NOT_LEADER), Late(0.02), Error(MESSAGE_TOO_LARGE, {("t", 1)})]
        for broker in cluster.brokers:
            # Before 0.11 nothing tells a batch that comes again, so that one loses no answers.
            known = [each for each in answers if not isinstance(each, HangUp) or broker is not cluster.brokers[1]]
            broker.on("produce", [chance.choice(known) for _ in range(100)])
        futures = []
        for number in range(3000):
            headers = {"a": b"b"} if chance.random() < 0.03 else None
            futures.append(producer.produce("t", b"%d" % number, partition=number % 4, headers=headers))
            if number % 50 == 0:
                yield gen.sleep(0.002)
                cluster.move("t", chance.randrange(4), chance.randrange(3) + 1)
        sent, uncertain, refused = set(), set(), 0
        for number, future in enumerate(futures):
            try:
                yield future
                sent.add(number)
            except exc.ProduceError as error:
                if isinstance(error.cause, exc.UncertainError):
                    # Its batch was rejected after a disconnect or a leader change.
                    uncertain.add(number)
                    continue
                assert "headers" in str(error) or isinstance(error.cause, exc.RecordTooLargeError)
                refused += 1
        for partition in range(4):
            values = [int(value) for value in values_in(cluster.log("t", partition))]
            stored = sent | uncertain.intersection(values)
            assert values == [number for number in range(partition, 3000, 4) if number in stored]
        assert refused < 100 and len(sent) > 2000 and producer.unsent_count == 0
        logbook.allow("t[")
        yield producer.close()


@on_loop(timeout=10)
def test_an_older_broker_elsewhere_takes_nothing_from_a_newer_leader():
    with one_topic(brokers=2) as cluster:
        cluster.topics = {"t": {0: 2}}
        cluster.brokers[0].versions = dict(KAFKA_0_10)
        producer = yield connected(cluster.brokers[0])
        yield [producer.produce("t", b"%d" % number, headers={"a": b"b"}) for number in range(5)]
        assert values_in(cluster.log("t")) == [b"0", b"1", b"2", b"3", b"4"]
        assert magics_in(cluster.log("t")) == {2}
        yield producer.close()


@on_loop(timeout=10)
def test_kafka_4_is_never_asked_to_produce_below_version_3():
    with one_topic() as cluster:
        producer = yield connected(cluster, compression="gzip")
        yield [producer.produce("t", b"x" * 100) for _ in range(10)]
        assert [call.version for call in cluster.seen("produce")] == [12]
        assert values_in(cluster.log("t")) == [b"x" * 100] * 10
        yield producer.close()
