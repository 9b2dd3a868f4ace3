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
        super().seek(topic, partition, offset)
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


@pytest.mark.parametrize("offset, position", [(1, 1), (5, 4), (8, 4)])
@on_loop()
def test_abort_keeps_a_rewind_and_skips_none_of_its_own_records(cluster, offset, position):
    consumer, producer, transaction = yield open_transaction(cluster)
    consumer.seek("events", 0, offset)
    yield transaction.abort()
    assert consumer.position("events", 0) == position
    yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("seek, position", [("seek_to_beginning", 0), ("seek_to_end", 4)])
@on_loop()
def test_abort_keeps_a_resolved_lookup_unless_it_skipped_the_batch(cluster, seek, position):
    consumer, producer, transaction = yield open_transaction(cluster)
    yield getattr(consumer, seek)("events")
    yield transaction.abort()
    yield consumer.commit_offsets()
    assert consumer.offsets["events"] == (yield consumer.committed("events")) == {0: position}
    yield [consumer.close(), producer.close()]


@on_loop()
def test_seek_to_the_committed_offset_during_a_commit_can_be_committed(cluster):
    consumer, producer, transaction = yield open_transaction(cluster)
    yield transaction.send_offsets(consumer)
    committing = transaction.commit()
    consumer.seek("events", 0, 4)
    yield committing
    yield consumer.commit_offsets()
    assert (yield consumer.committed("events")) == {0: 4}
    yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("reads_again", [True, False])
@on_loop()
def test_fenced_transaction_does_not_return_to_the_commit_before_a_seek(cluster, logbook, reads_again):
    consumer, producer, transaction = yield open_transaction(cluster)
    consumer.seek("events", 0, 1)
    if reads_again:
        yield until(lambda: consumer.consume("events", max_records=2))
    yield transaction.send_offsets(consumer)
    successor = yield connected(kiel.Producer(cluster.brokers, transactional_id="id"))
    with pytest.raises(kiel.FencedError):
        yield transaction.commit()
    assert (yield until(lambda: consumer.consume("events", max_records=1))) == [1]
    yield [consumer.close(), producer.close(), successor.close()]
    logbook.allow("fenced")


@on_loop()
def test_abort_rewinds_although_the_override_changes_the_offset(cluster):
    class ForwardOnly(kiel.ManagedConsumer):
        def seek(self, topic, partition, offset):
            super().seek(topic, partition, max(offset, self.position(topic, partition)))

    consumer, producer, transaction = yield open_transaction(cluster, ForwardOnly)
    yield transaction.abort()
    assert consumer.position("events", 0) == 4
    yield [consumer.close(), producer.close()]


@on_loop()
def test_abort_after_a_rewind_and_a_return_repeats_only_its_own_records(cluster):
    consumer, producer, transaction = yield open_transaction(cluster)
    yield consumer.seek_to_beginning("events")
    consumer.seek("events", 0, 6)
    yield transaction.abort()
    assert consumer.position("events", 0) == 4
    yield [consumer.close(), producer.close()]
