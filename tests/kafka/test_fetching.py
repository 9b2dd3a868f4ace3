"""How consumers fetch from Kafka: sessions (KIP-227), replicas near by (KIP-392), new leaders (KIP-320, KIP-951)."""
import pytest
from tornado import gen

from kiel.clients.client import Client
from kiel.clients.producer import Producer
from kiel.protocol.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from kiel.protocol.fetch import FetchRequest
from tests.support import admin
from tests.support.clients import REAL_BROKER_TIMEOUTS
from tests.support.consuming import Noting, gathered
from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.testing.wire import Wire

pytestmark = pytest.mark.slow

FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH = 70, 71


@gen.coroutine
def noting(servers, **options):
    consumer = Noting(servers.bootstrap, deserializer=int, **dict(REAL_BROKER_TIMEOUTS, **options))
    yield consumer.connect()
    return consumer


@gen.coroutine
def producer_of(servers):
    producer = Producer(servers.bootstrap, serializer=lambda value: b"%d" % value)
    yield producer.connect()
    return producer


class Meddler(Client):
    """Sends fetches in the name of others."""

    def handle_fetch_response(self, response):
        return response.error_code


@on_loop(timeout=60)
def test_of_many_partitions_only_those_with_something_new_are_told(kafka):
    kafka.create_topic("sessions", partitions=100)
    producer, consumer = yield [producer_of(kafka), noting(kafka)]
    yield consumer.consume("sessions", start=consumer.BEGINNING)
    yield until(lambda: any(fetch[0] > 1 for fetch in consumer.fetches))
    assert [fetch[1:] for fetch in consumer.fetches if fetch[0] == 0] == [(100, 100, 0)]
    del consumer.fetches[:]
    for number in range(10):
        yield producer.produce("sessions", number, partition=number * 7)
        assert (yield gathered(consumer, "sessions", 1)) == [number]
    # Each is told, and then that it is asked for from the next offset on.
    # Kafka reads the high watermark before the records, so the next response may also list the previous partition.
    for epoch, asked, told, error in consumer.fetches:
        assert epoch > 0 and asked <= 1 and told <= 2 and not error, consumer.fetches
    yield [producer.close(), consumer.close()]


@pytest.mark.parametrize("next_epoch, error", [(-1, FETCH_SESSION_ID_NOT_FOUND), (None, INVALID_FETCH_SESSION_EPOCH)])
@on_loop(timeout=60)
def test_a_session_that_someone_else_ends_or_goes_on_with(kafka, next_epoch, error):
    topic = "ended%d" % error
    kafka.create_topic(topic, partitions=3)
    # A retry that isn't made at once would come too late.
    waits = dict(retry_backoff_ms=20000, retry_backoff_max_ms=20000)
    producer, consumer, meddler = (yield producer_of(kafka)), (yield noting(kafka, **waits)), Meddler(kafka.bootstrap)
    yield meddler.connect()
    number = 0
    # The meddler has to guess the epoch, so it may need more attempts.
    while number < 20 or error not in [fetch[-1] for fetch in consumer.fetches]:
        yield producer.produce(topic, number, partition=number % 3)
        assert (yield gathered(consumer, topic, 1)) == [number]
        if number % 5 == 4:
            epoch = consumer.fetches[-1][0] + 2 if next_epoch is None else next_epoch
            request = FetchRequest(session_id=consumer.session_id, session_epoch=epoch, max_wait_ms=0)
            request.has_topic_ids = True
            yield meddler.send({1: request})
        number += 1
    yield [producer.close(), consumer.close(), meddler.close()]


@on_loop(timeout=90)
def test_a_replica_in_the_same_rack_is_read_from_until_it_goes(kafka_cluster, broker_outage):
    kafka_cluster.place_topic("near", [[1, 2, 3]])
    producer, consumer = (yield producer_of(kafka_cluster)), (yield noting(kafka_cluster, rack="south"))
    others = yield [noting(kafka_cluster, rack=rack) for rack in ("north", "west", None)]
    for number in range(10):
        yield producer.produce("near", number, partition=0)
        for each in [consumer] + others:
            assert (yield gathered(each, "near", 1)) == [number]
    assert set(consumer.sources) == {3}
    assert {source for each in others for source in each.sources} == {1}
    kafka_cluster.kill(3)
    for number in range(10, 20):
        yield producer.produce("near", number, partition=0)
        assert (yield gathered(consumer, "near", 1)) == [number]
    assert consumer.sources[-1] == 1
    yield [producer.close(), consumer.close()] + [each.close() for each in others]


@on_loop(timeout=90)
def test_a_new_leader_is_known_from_the_old_ones_refusal(kafka_cluster):
    """KIP-951."""
    kafka_cluster.place_topic("moving", [[1, 2]])
    # Reordering the replicas changes only the preferred leader.
    reordered = ReassignableTopic(name="moving", partitions=[ReassignablePartition(partition_index=0, replicas=[2, 1])])
    with Wire(kafka_cluster.bootstrap[0]) as wire:
        wire.ask(AlterPartitionReassignmentsRequest(topics=[reordered]), 0)
    producer, consumer = yield [producer_of(kafka_cluster), noting(kafka_cluster)]
    yield producer.produce("moving", 0, partition=0)
    assert (yield gathered(consumer, "moving", 1)) == [0]
    # Each answer about metadata brings new ones.
    brokers = consumer.cluster.brokers
    kafka_cluster.lead_again("moving", 0)
    # A new leader that is not ready yet would cause a metadata refresh.
    ports = [kafka_cluster.port(1), kafka_cluster.port(2)]
    admin.wait_for_metadata(ports, lambda topic, partition: topic.name != "moving" or partition.leader_id == 2)
    admin.wait_for_partitions(ports, "moving", 1)
    for number in range(1, 10):
        yield producer.produce("moving", number, partition=0)
        assert (yield gathered(consumer, "moving", 1)) == [number]
    assert (consumer.sources[0], consumer.sources[-1]) == (1, 2)
    assert consumer.cluster.brokers is brokers
    yield [producer.close(), consumer.close()]


@on_loop(timeout=120)
def test_records_that_came_in_place_of_lost_ones_are_not_missed(kafka_cluster, logbook, broker_outage):
    """Broker 2 has to lead though it wasn't there for the last records, and gets others in their place."""
    kafka_cluster.place_topic("unclean", [[1, 2]], {"unclean.leader.election.enable": "true", "min.insync.replicas": 1})
    producer, consumer = (yield producer_of(kafka_cluster)), (yield noting(kafka_cluster))
    for first, gone in ((0, 2), (5, 1)):
        yield [producer.produce("unclean", number, partition=0) for number in range(first, first + 5)]
        assert (yield gathered(consumer, "unclean", 5)) == list(range(first, first + 5))
        kafka_cluster.shut_down(gone)
    kafka_cluster.start_broker(2)
    # A batch sent on the closed connection would be in doubt, and then fail on the new leader's sequence error.
    yield until(lambda: producer.cluster.connected(1) is None)
    yield [producer.produce("unclean", number, partition=0) for number in range(100, 110)]
    assert (yield gathered(consumer, "unclean", 10)) == list(range(100, 110))
    logbook.expect("unclean[0]: the new leader lacks records that were read, from offset 5 to offset 9")
    yield [producer.close(), consumer.close()]
