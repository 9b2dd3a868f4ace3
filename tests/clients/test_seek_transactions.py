"""How a transaction's rewind treats the application's seeks, and an overridden seek()."""

import pytest
from tornado import gen

import kiel
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.waiting import until


class Recording(kiel.ManagedConsumer):
    sought = ()

    def seek(self, topic, partition, offset):
        super(Recording, self).seek(topic, partition, offset)
        self.sought += (offset,)


@gen.coroutine
def open_transaction(cluster, consumer_class=Recording):
    """Of 10 records, 0 to 3 are committed, and 4 and 5 are in the returned transaction."""
    cluster.produce_many("events", range(10))
    options = dict(autocommit=False, auto_offset_reset="earliest", isolation_level="read_committed")
    consumer = yield connected(consumer_class(cluster.brokers, "g", ["events"], **options))
    producer = yield connected(kiel.Producer(cluster.brokers, transactional_id="id"))
    assert (yield until(lambda: consumer.consume("events", max_records=4))) == [0, 1, 2, 3]
    consumer.acknowledge()
    yield consumer.commit_offsets()
    transaction = yield producer.transaction(consumer).begin()
    assert (yield consumer.consume("events", max_records=2)) == [4, 5]
    raise gen.Return((consumer, producer, transaction))


@on_loop()
def test_abort_calls_overridden_seek_and_keeps_pending_seek(cluster):
    consumer, producer, transaction = yield open_transaction(cluster)
    yield [consumer.seek_to_end("events"), transaction.abort()]
    assert consumer.sought == (4,)
    assert consumer.position("events", 0) == 10
    yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("raises", [True, False])
@on_loop()
def test_abort_rewinds_although_the_override_refuses(cluster, logbook, raises):
    class Refusing(kiel.ManagedConsumer):
        def seek(self, topic, partition, offset):
            if raises:
                raise ValueError("no replays")

    consumer, producer, transaction = yield open_transaction(cluster, Refusing)
    yield transaction.abort()
    assert consumer.position("events", 0) == 4
    yield [consumer.close(), producer.close()]
    if raises:
        logbook.expect("no replays")
