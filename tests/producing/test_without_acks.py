"""required_acks=0: brokers answer nothing, and hang up on whoever sends them what they can't take."""

import pytest
from tornado import gen

from kiel import exc
from kiel.clients.producer import Producer
from kiel.producing.leader_checks import LeaderChecks
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import Error, HangUp, ScriptedCluster
from tests.support.waiting import failure, until

TOPIC_REFUSED = 29


def as_kafka_does(broker):
    """Without acks a leader appends; whoever isn't the leader hangs up."""

    def answer(call):
        tps = [(topic.name, part.index) for topic in call.body.topic_data for part in topic.partition_data]
        leads = all(broker.cluster.topics[topic][partition] == broker.node_id for topic, partition in tps)
        return None if call.body.acks or leads else HangUp()

    return answer


@gen.coroutine
def producer_for(cluster, **options):
    for broker in cluster.brokers:
        broker.on("produce", as_kafka_does(broker))
    made = Producer(cluster.addresses, serializer=bytes, required_acks=0, retry_backoff_ms=10, **options)
    yield made.connect()
    raise gen.Return(made)


def two_brokers(partitions=1):
    cluster = ScriptedCluster(brokers=2)
    cluster.topics = {"t": {partition: 1 for partition in range(partitions)}}
    return cluster


@on_loop(timeout=10)
def test_what_comes_after_the_leader_has_moved_arrives_there():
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
def test_a_new_connection_to_a_broker_that_leads_no_more_loses_nothing():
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
def test_while_all_brokers_tell_old_metadata_records_wait():
    with two_brokers() as cluster:
        producer = yield producer_for(cluster)

        def old(call):
            cluster.topics["t"][0] = 1
            response = cluster.brokers[0].usual(call)
            cluster.topics["t"][0] = 2
            return response

        cluster.move("t", 0, 2)
        for broker in cluster.brokers:
            broker.on("metadata", old)
        sent = [producer.produce("t", b"%d" % number) for number in range(5)]
        yield gen.sleep(0.2)
        assert not any(each.done() for each in sent)
        for broker in cluster.brokers:
            broker.on("metadata", None)
        yield sent
        yield producer.close()
        assert values_in(cluster.log("t")) == [b"0", b"1", b"2", b"3", b"4"]


@on_loop(timeout=10)
def test_a_partition_that_stays_does_not_vouch_for_one_that_moved():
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
def test_only_the_first_batch_of_a_connection_waits_for_an_answer():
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


@on_loop(timeout=10)
def test_a_topic_that_may_not_be_written_to_is_told(logbook):
    with two_brokers() as cluster:
        producer = yield producer_for(cluster)
        cluster.brokers[0].on("produce", Error(TOPIC_REFUSED))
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
def test_a_check_is_for_one_partition_on_one_connection(connection, broker_id, tps, acks):
    checks = LeaderChecks()
    checks.passed(1, "first", ("t", 0))
    checks.passed(1, "first", ("u", 0))
    assert checks.acks(broker_id, connection, tps) == acks


def test_an_answer_of_a_connection_that_is_gone_vouches_for_nothing():
    checks = LeaderChecks()
    checks.passed(1, None, ("t", 0))
    assert checks.acks(1, "next", [("t", 0)]) == 1
    assert checks.acks(1, None, [("t", 0)]) == 1


def test_checks_of_topics_are_forgotten():
    checks = LeaderChecks()
    for topic in ("t", "u"):
        checks.passed(1, "first", (topic, 0))
    checks.forget({"t"})
    assert [checks.acks(1, "first", [(topic, 0)]) for topic in ("t", "u")] == [1, 0]
