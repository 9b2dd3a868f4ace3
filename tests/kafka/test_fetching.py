"""How consumers fetch from Kafka: sessions (KIP-227), replicas near by (KIP-392), new leaders (KIP-320, KIP-951)."""
import pytest
from tornado import gen

from kiel.clients.client import Client
from kiel.clients.producer import Producer
from kiel.protocol.fetch import FetchRequest
from tests.support import needs
from tests.support.clients import REAL
from tests.support.consuming import Noting, gathered
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop
from tests.support.waiting import until

FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH = 70, 71


@gen.coroutine
def noting(servers, **options):
    consumer = Noting(servers.bootstrap, deserializer=int, **dict(REAL, **options))
    yield consumer.connect()
    raise gen.Return(consumer)


@gen.coroutine
def producer_of(servers):
    producer = Producer(servers.bootstrap, serializer=lambda value: b"%d" % value)
    yield producer.connect()
    raise gen.Return(producer)


@pytest.fixture(scope="module")
def racks():
    """Three brokers, each in a rack of its own, that send consumers to the replica in theirs."""
    needs.kafka()
    selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
    config = {"replica.selector.class": selector, "min.insync.replicas": 1}
    with KafkaServers(brokers=3, config=config, racks={1: "north", 2: "east", 3: "south"}) as servers:
        yield servers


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
    assert all(epoch > 0 and asked <= 1 and told <= 1 and not error for epoch, asked, told, error in consumer.fetches)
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
    for number in range(20):
        yield producer.produce(topic, number, partition=number % 3)
        assert (yield gathered(consumer, topic, 1)) == [number]
        if number % 5 == 4:
            epoch = consumer.fetches[-1][0] + 2 if next_epoch is None else next_epoch
            request = FetchRequest(session_id=consumer.session_id, session_epoch=epoch, max_wait_ms=0)
            request.has_topic_ids = True
            yield meddler.send({1: request})
    assert error in [fetch[-1] for fetch in consumer.fetches]
    yield [producer.close(), consumer.close(), meddler.close()]


@pytest.mark.slow
@on_loop(timeout=90)
def test_a_replica_in_the_same_rack_is_read_from_until_it_goes(racks):
    racks.heal()
    racks.place_topic("near", [[1, 2, 3]])
    producer, consumer = (yield producer_of(racks)), (yield noting(racks, rack="south"))
    others = yield [noting(racks, rack=rack) for rack in ("north", "west", None)]
    for number in range(10):
        yield producer.produce("near", number, partition=0)
        for each in [consumer] + others:
            assert (yield gathered(each, "near", 1)) == [number]
    assert set(consumer.sources) == {3}
    assert {source for each in others for source in each.sources} == {1}
    racks.kill(3)
    for number in range(10, 20):
        yield producer.produce("near", number, partition=0)
        assert (yield gathered(consumer, "near", 1)) == [number]
    assert consumer.sources[-1] == 1
    yield [producer.close(), consumer.close()] + [each.close() for each in others]


@pytest.mark.slow
@on_loop(timeout=90)
def test_a_new_leader_is_known_from_the_old_ones_refusal(racks):
    """KIP-951."""
    racks.heal()
    racks.place_topic("moving", [[2, 1]])
    racks.shut_down(2)
    racks.start_broker(2)
    producer, consumer = yield [producer_of(racks), noting(racks)]
    yield producer.produce("moving", 0, partition=0)
    assert (yield gathered(consumer, "moving", 1)) == [0]
    # Each answer about metadata brings new ones.
    brokers = consumer.cluster.brokers
    racks.lead_again("moving", 0)
    for number in range(1, 10):
        yield producer.produce("moving", number, partition=0)
        assert (yield gathered(consumer, "moving", 1)) == [number]
    assert (consumer.sources[0], consumer.sources[-1]) == (1, 2)
    assert consumer.cluster.brokers is brokers
    yield [producer.close(), consumer.close()]


@pytest.mark.slow
@on_loop(timeout=120)
def test_records_that_came_in_place_of_lost_ones_are_not_missed(racks, logbook):
    """Broker 2 has to lead though it wasn't there for the last records, and gets others in their place."""
    racks.heal()
    racks.place_topic("unclean", [[1, 2]], {"unclean.leader.election.enable": "true"})
    producer, consumer = (yield producer_of(racks)), (yield noting(racks))
    for first, gone in ((0, 2), (5, 1)):
        yield [producer.produce("unclean", number, partition=0) for number in range(first, first + 5)]
        assert (yield gathered(consumer, "unclean", 5)) == list(range(first, first + 5))
        racks.shut_down(gone)
    racks.start_broker(2)
    yield [producer.produce("unclean", number, partition=0) for number in range(100, 110)]
    assert (yield gathered(consumer, "unclean", 10, seconds=30)) == list(range(100, 110))
    logbook.expect("unclean[0]: the new leader lacks records that were read, from offset 5 to offset 9")
    logbook.allow("reach")
    yield [producer.close(), consumer.close()]
