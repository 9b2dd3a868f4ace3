"""With required_acks=0, brokers send no response, and close the connection if they reject a request."""

import pytest
from tornado import gen

from kiel import constants, exc
from kiel.clients.producer import Producer
from kiel.producing.leader_connections import AcksZeroLeaderChecks
from kiel.producing.unconfirmed_writes import MAX_SECONDS, SILENCE_MS
from kiel.protocol.metadata import MetadataRequest
from kiel.protocol.produce import ProduceResponse
from kiel.runtime import clock, futures
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, KAFKA_4_4, Error, HangUp, Late, Never, ScriptedCluster
from tests.support.waiting import failure, until

TOPIC_AUTHORIZATION_FAILED = 29
MAY_BE_LOST = "the last records with required_acks=0 may be lost"


def disconnect_unless_leader(broker):
    """Return a produce handler that acts like Kafka: with acks=0, a non-leader closes the connection."""

    def respond(call):
        tps = [(topic.name, part.index) for topic in call.body.topic_data for part in topic.partition_data]
        leads = all(broker.cluster.topics[topic][partition] == broker.node_id for topic, partition in tps)
        return None if call.body.acks or leads else HangUp()

    return respond


@gen.coroutine
def producer_for(cluster, **options):
    for broker in cluster.brokers:
        broker.on("produce", disconnect_unless_leader(broker))
    producer = Producer(cluster.addresses, serializer=bytes, required_acks=0, retry_backoff_ms=10, **options)
    yield producer.connect()
    raise gen.Return(producer)


def two_brokers(partitions=1, versions=KAFKA_4_4):
    cluster = ScriptedCluster(brokers=2, versions=versions)
    cluster.topics = {"t": {partition: 1 for partition in range(partitions)}}
    return cluster


@on_loop(timeout=10)
def test_records_reach_new_leader_after_old_leader_disconnects():
    with two_brokers() as cluster:
        producer = yield producer_for(cluster)
        yield producer.produce("t", b"before")
        cluster.move("t", 0, 2)
        yield producer.produce("t", b"lost")
        yield until(lambda: producer.cluster.connected(1) is None)
        results = yield [producer.produce("t", b"%d" % number) for number in range(20)]
        results.append((yield producer.produce("t", b"20")))
        yield producer.close()
        yield until(lambda: len(values_in(cluster.log("t"))) == 22)
        assert values_in(cluster.log("t")) == [b"before"] + [b"%d" % number for number in range(21)]
        assert {each.offset for each in results} == {-1}


@on_loop(timeout=10)
def test_reconnect_to_former_leader_loses_no_records():
    with two_brokers() as cluster:
        producer = yield producer_for(cluster)
        yield producer.produce("t", b"0")
        cluster.brokers[0].disconnect()
        cluster.move("t", 0, 2)
        yield until(lambda: producer.cluster.connected(1) is None)
        yield producer.produce("t", b"1")
        yield producer.produce("t", b"2")
        yield producer.close()
        yield until(lambda: len(values_in(cluster.log("t"))) == 3)
        assert values_in(cluster.log("t")) == [b"0", b"1", b"2"]


@on_loop(timeout=10)
def test_records_wait_while_all_brokers_return_stale_metadata():
    with two_brokers() as cluster:
        producer = yield producer_for(cluster)

        def stale_metadata(call):
            cluster.topics["t"][0] = 1
            response = cluster.brokers[0].usual(call)
            cluster.topics["t"][0] = 2
            return response

        cluster.move("t", 0, 2)
        for broker in cluster.brokers:
            broker.on("metadata", stale_metadata)
        sent = [producer.produce("t", b"%d" % number) for number in range(5)]
        yield gen.sleep(0.2)
        assert not any(each.done() for each in sent)
        for broker in cluster.brokers:
            broker.on("metadata", None)
        yield sent
        yield producer.close()
        assert values_in(cluster.log("t")) == [b"0", b"1", b"2", b"3", b"4"]


@on_loop(timeout=10)
def test_moved_partition_loses_no_records_when_another_keeps_its_leader():
    with two_brokers(partitions=2) as cluster:
        producer = yield producer_for(cluster)
        yield [producer.produce("t", b"before", partition=partition) for partition in (0, 1)]
        cluster.move("t", 1, 2)
        cluster.brokers[0].disconnect()
        yield until(lambda: producer.cluster.connected(1) is None)
        yield producer.produce("t", b"after", partition=0)
        yield producer.produce("t", b"after", partition=1)
        yield producer.close()
        yield until(lambda: len(values_in(cluster.log("t", 0))) == 2)
        assert [values_in(cluster.log("t", partition)) for partition in (0, 1)] == [[b"before", b"after"]] * 2


@on_loop(timeout=10)
def test_only_first_batch_on_each_connection_uses_acks_1():
    with two_brokers() as cluster:
        producer = yield producer_for(cluster)
        for number in range(3):
            yield producer.produce("t", b"%d" % number)
        yield until(lambda: len(cluster.seen("produce")) == 3)
        cluster.brokers[0].disconnect()
        yield until(lambda: producer.cluster.connected(1) is None)
        for number in range(2):
            yield producer.produce("t", b"%d" % number)
        yield producer.close()
        yield until(lambda: len(cluster.seen("produce")) == 5)
        assert [call.body.acks for call in cluster.seen("produce")] == [1, 0, 0, 1, 0]


@pytest.mark.parametrize("burst", [0, 30])
@on_loop(timeout=10)
def test_flushing_handlers_keep_up_on_a_busy_event_loop(virtual_clock, burst):
    """Five handlers start in each iteration. A slice has time for about twice as many requests, but not for a burst."""
    values = [b"%d" % number for number in range(burst + 100)]
    with two_brokers() as cluster:
        producer = yield producer_for(cluster)
        yield producer.produce("t", b"first")
        virtual_clock.reading_seconds = constants.SLICE_SECONDS / 70
        flushes = []
        for number, value in enumerate(values, 1):
            producer.produce("t", value)
            flushes.append(producer.flush())
            if number > burst and number % 5 == 0:
                yield gen.moment
        assert producer.unsent_count <= 10
        yield flushes
        yield producer.close()
        yield until(lambda: len(cluster.seen("produce")) == 1 + len(values))
        assert values_in(cluster.log("t")) == [b"first"] + values


@gen.coroutine
def producer_with_unhandled_requests(cluster, answer, broker=0, **options):
    """Produce to two leaders. The one with the index `broker` gives this `answer` to the requests with acks=0."""
    cluster.move("t", 1, 2)
    producer = Producer(cluster.addresses, serializer=bytes, required_acks=0, **options)
    yield producer.connect()
    cluster.brokers[broker].on("produce", lambda call: None if call.body.acks else answer)
    for value in b"0", b"1", b"2":
        yield [producer.produce("t", value, partition=partition) for partition in (0, 1)]
    raise gen.Return(producer)


@pytest.mark.parametrize("slow_broker", [0, 1])
@on_loop(timeout=10)
def test_close_waits_until_a_slow_old_broker_has_handled_the_requests(slow_broker):
    with two_brokers(partitions=2, versions=KAFKA_0_10) as cluster:
        producer = yield producer_with_unhandled_requests(cluster, Late(2), slow_broker)
        yield producer.close()
        assert [values_in(cluster.log("t", partition)) for partition in (0, 1)] == [[b"0", b"1", b"2"]] * 2


@pytest.mark.parametrize("timeout_ms, seconds", [(2000, 2), (30000, MAX_SECONDS)])
@on_loop(timeout=60)
def test_close_warns_of_a_frozen_old_broker_without_raising(logbook, timeout_ms, seconds):
    with two_brokers(partitions=2, versions=KAFKA_0_10) as cluster:
        producer = yield producer_with_unhandled_requests(cluster, Never())
        began = clock.now()
        yield producer.close(timeout_ms)
        assert clock.now() - began == pytest.approx(seconds, abs=0.1)
        (line,) = logbook.expect(MAY_BE_LOST)
        assert cluster.addresses[0] in line and cluster.addresses[1] not in line
        logbook.allow("requests have waited")


@pytest.mark.parametrize("has_unsent", [False, True])
@on_loop(timeout=10)
def test_close_without_time_to_wait_warns_of_each_old_broker(logbook, has_unsent):
    with two_brokers(partitions=2, versions=KAFKA_0_10) as cluster:
        producer = yield producer_with_unhandled_requests(cluster, Never())
        if has_unsent:
            unsent = failure(producer.produce("missing", b"x"))
            assert isinstance((yield failure(producer.close(0))), exc.DeadlineError)
            yield unsent
            logbook.allow("missing")
        else:
            yield producer.close(0)
        assert len(logbook.expect(MAY_BE_LOST)) == 2


@on_loop(timeout=10)
def test_close_warns_if_the_request_timeout_ends_the_wait(logbook):
    with two_brokers(partitions=2, versions=KAFKA_0_10) as cluster:
        producer = yield producer_with_unhandled_requests(cluster, Never(), request_timeout_ms=2000, ack_timeout=500)
        yield producer.close()
        (line,) = logbook.expect(MAY_BE_LOST)
        assert cluster.addresses[0] in line


@gen.coroutine
def producer_behind_a_request(cluster, answer):
    """Write two records behind a Metadata request that gets this `answer`, as from a throttling broker."""
    producer = yield producer_for(cluster)
    yield producer.produce("t", b"0")
    cluster.brokers[0].on("metadata", answer)
    futures.keep_quiet(producer.cluster.connected(1).send(MetadataRequest(topics=[])))
    for value in b"1", b"2":
        yield producer.produce("t", value)
    raise gen.Return(producer)


@on_loop(timeout=10)
def test_close_waits_for_a_new_broker_that_owes_an_earlier_response():
    with two_brokers() as cluster:
        producer = yield producer_behind_a_request(cluster, Late(3))
        yield producer.close()
        assert values_in(cluster.log("t")) == [b"0", b"1", b"2"]


@pytest.mark.parametrize("timeout_ms", [0, 2000])
@on_loop(timeout=10)
def test_close_warns_if_a_new_broker_still_owes_an_earlier_response(logbook, timeout_ms):
    with two_brokers() as cluster:
        producer = yield producer_behind_a_request(cluster, Never())
        yield producer.close(timeout_ms)
        assert len(logbook.expect(MAY_BE_LOST)) == 1


@on_loop(timeout=10)
def test_close_does_not_warn_once_the_earlier_response_has_arrived():
    with two_brokers() as cluster:
        producer = yield producer_behind_a_request(cluster, Late(1.5))
        cluster.brokers[0].on("offset", Never())
        yield producer.close(3000)
        assert values_in(cluster.log("t")) == [b"0", b"1", b"2"]


@pytest.mark.parametrize("timeout_ms", [0, 500, SILENCE_MS, 30000])
@on_loop(timeout=10)
def test_close_waits_only_briefly_for_a_silent_new_broker(timeout_ms):
    """A throttling broker is silent too, and handles the requests after the disconnect."""
    with two_brokers(partitions=2) as cluster:
        producer = yield producer_with_unhandled_requests(cluster, Never())
        began = clock.now()
        yield producer.close(timeout_ms)
        assert clock.now() - began == pytest.approx(min(timeout_ms, SILENCE_MS) / 1000.0, abs=0.1)


@on_loop(timeout=10)
def test_close_waits_while_a_server_answers_the_requests():
    def store_and_answer(call):
        cluster.brokers[0].usual(call)
        return ProduceResponse()

    with two_brokers(partitions=2) as cluster:
        producer = yield producer_with_unhandled_requests(cluster, Late(0.8, store_and_answer))
        yield producer.close()
        assert values_in(cluster.log("t")) == [b"0", b"1", b"2"]


@on_loop(timeout=10)
def test_close_ends_when_the_broker_disconnects():
    with two_brokers(partitions=2, versions=KAFKA_0_10) as cluster:
        producer = yield producer_with_unhandled_requests(cluster, Late(0.5, HangUp()))
        began = clock.now()
        yield producer.close()
        assert clock.now() - began < 1


@on_loop(timeout=10)
def test_close_sends_nothing_if_the_last_request_was_answered():
    with two_brokers() as cluster:
        producer = yield producer_for(cluster)
        yield producer.produce("t", b"sent with acks=1")
        yield producer.close()
        assert cluster.seen("offset") == []


@on_loop(timeout=10)
def test_unauthorized_topic_raises_authorization_error(logbook):
    with two_brokers() as cluster:
        producer = yield producer_for(cluster)
        cluster.brokers[0].on("produce", Error(TOPIC_AUTHORIZATION_FAILED))
        error = yield failure(producer.produce("t", b"x"))
        assert isinstance(error.cause, exc.AuthorizationError)
        logbook.expect("t[0]")
        yield producer.close()


@pytest.mark.parametrize(
    "connection, broker_id, tps, acks",
    [
        ("first", 1, [("t", 0)], 0),
        ("first", 1, [("t", 0), ("u", 0)], 0),
        ("first", 1, [("t", 0), ("t", 1)], 1),
        ("first", 2, [("t", 0)], 1),
        ("second", 1, [("t", 0)], 1),
        (None, 1, [("t", 0)], 1),
    ],
)
def test_leader_check_applies_to_one_partition_on_one_connection(connection, broker_id, tps, acks):
    checks = AcksZeroLeaderChecks()
    checks.passed(1, "first", ("t", 0))
    checks.passed(1, "first", ("u", 0))
    assert checks.acks(broker_id, connection, tps) == acks


def test_response_from_closed_connection_does_not_pass_leader_check():
    checks = AcksZeroLeaderChecks()
    checks.passed(1, None, ("t", 0))
    assert checks.acks(1, "next", [("t", 0)]) == 1
    assert checks.acks(1, None, [("t", 0)]) == 1


def test_forget_clears_leader_checks_of_topic():
    checks = AcksZeroLeaderChecks()
    for topic in ("t", "u"):
        checks.passed(1, "first", (topic, 0))
    checks.forget({"t"})
    assert [checks.acks(1, "first", [(topic, 0)]) for topic in ("t", "u")] == [1, 0]
