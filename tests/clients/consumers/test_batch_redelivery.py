"""give_back() redelivers the rest of a batch after a handler has failed, with every consumer class."""

import pytest
from tornado import gen

from kiel import SingleConsumer
from kiel.exc import ConfigurationError, UsageError
from tests.support.clients import consumer_of, grouped_member_of, member_of
from tests.support.group_scripts import append, committed, scripted_group
from tests.support.loop import on_loop
from tests.support.waiting import until

BEGINNING = SingleConsumer.BEGINNING


@gen.coroutine
def batch_of(consumer, count, **options):
    """Return one batch of `count` values, which are all the records of the topic."""
    while True:
        values = yield consumer.consume("t", **options)
        if len(values) == count:
            raise gen.Return(values)
        consumer.give_back("t")


@pytest.mark.parametrize("handled", range(6))
@on_loop()
def test_give_back_redelivers_unhandled_records(handled):
    with scripted_group(brokers=1) as cluster:
        consumer = yield consumer_of(cluster, deserializer=int)
        values = yield batch_of(consumer, 5, start=BEGINNING)
        consumer.give_back("t", handled)
        redelivered = []
        while len(redelivered) < 5 - handled:
            redelivered += yield consumer.consume("t")
        assert sorted(values[:handled] + redelivered) == [1, 2, 3, 4, 5]
        assert sorted(redelivered) == sorted(values[handled:]) and (yield consumer.consume("t")) == []
        yield consumer.close()


@on_loop()
def test_give_back_commits_only_handled_records():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster)
        values = yield batch_of(consumer, 5)
        consumer.give_back(handled=4)
        yield until(lambda: sum(committed(cluster).values()) == 4)
        yield consumer.close()
        assert sum(committed(cluster).values()) == 4
        another = yield member_of(cluster)
        redelivered = []
        while not redelivered:
            redelivered = yield another.consume("t")
        assert redelivered == values[4:]
        yield another.close()


@pytest.mark.slow
@on_loop()
def test_give_back_redelivers_in_zookeeper_group(zookeeper):
    with scripted_group(brokers=1) as cluster:
        consumer = yield grouped_member_of(cluster, zookeeper, "g-gives-back")
        values = yield batch_of(consumer, 5)
        consumer.give_back("t", 2)
        redelivered = []
        while len(redelivered) < 3:
            redelivered += yield consumer.consume("t")
        assert sorted(redelivered) == sorted(values[2:])
        yield consumer.close(acknowledge=True)
        assert committed(cluster, "g-gives-back") == {0: 3, 1: 2}


@on_loop()
def test_give_back_without_topic_redelivers_rest_of_batch():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, topics=["t"])
        batch = []
        while len(batch) < 2:
            consumer.give_back()
            batch = yield consumer.consume_records()
        consumer.give_back(handled=1)
        redelivered = []
        while len(redelivered) < len(batch) - 1:
            redelivered += yield consumer.consume_records()
        assert [record.value for record in redelivered] == [record.value for record in batch[1:]]
        yield consumer.close()


@on_loop()
def test_give_back_redelivers_single_record_batch():
    with scripted_group(brokers=1) as cluster:
        consumer = yield consumer_of(cluster, deserializer=int)
        found = []
        while len(found) < 6:
            values = yield consumer.consume("t", start=BEGINNING, max_records=1)
            found += values
            if values and len(found) == 3:
                consumer.give_back("t")
        assert sorted(set(found)) == [1, 2, 3, 4, 5] and found.count(found[2]) == 2
        yield consumer.close()


@on_loop()
def test_give_back_does_not_undo_seek():
    with scripted_group(brokers=1) as cluster:
        consumer = yield consumer_of(cluster, deserializer=int)
        yield batch_of(consumer, 5, start=BEGINNING)
        consumer.seek("t", 0, 2)
        consumer.give_back("t")
        # The second call finds no unacknowledged batch.
        consumer.give_back("t")
        assert [consumer.position("t", number) for number in (0, 1)] == [2, 0]
        redelivered = []
        while len(redelivered) < 3:
            redelivered += yield consumer.consume("t")
        assert sorted(redelivered) == [3, 4, 5]
        yield consumer.close()


@on_loop()
def test_give_back_count_requires_topic_when_several_have_batches():
    with scripted_group(brokers=1) as cluster:
        cluster.topics["u"] = {0: 1}
        append(cluster, 0, 1, topic="u")
        consumer = yield consumer_of(cluster)
        for topic in ("t", "u"):
            while not (yield consumer.consume(topic, start=BEGINNING)):
                pass
        with pytest.raises(UsageError, match="requires a topic"):
            consumer.give_back(handled=1)
        with pytest.raises(ConfigurationError):
            consumer.give_back("t", -1)
        consumer.give_back()
        assert (yield consumer.consume("u")) == [1]
        yield consumer.close()


@pytest.mark.parametrize("connect, options", [(consumer_of, {"start": BEGINNING}), (member_of, {})])
@pytest.mark.parametrize("offset", [1, 3])
@pytest.mark.parametrize("end_batch", ["acknowledge", "give_back"])
@on_loop()
def test_seek_sets_position_and_acknowledged_offset(connect, options, offset, end_batch):
    with scripted_group(brokers=1) as cluster:
        consumer = yield connect(cluster, deserializer=int)
        yield batch_of(consumer, 5, **options)
        consumer.seek("t", 0, offset)
        getattr(consumer, end_batch)("t")
        assert (consumer.position("t", 0), consumer.acknowledged["t"][0]) == (offset, offset)
        yield consumer.close()


@on_loop()
def test_determine_offsets_leaves_no_acknowledged_offset_after_the_position():
    with scripted_group(brokers=1) as cluster:
        consumer = yield consumer_of(cluster, deserializer=int)
        yield batch_of(consumer, 5, start=BEGINNING)
        yield consumer.determine_offsets("t", BEGINNING)
        consumer.acknowledge("t")
        assert (consumer.offsets["t"], consumer.acknowledged) == ({0: 0, 1: 0}, {})
        yield consumer.close()


@on_loop()
def test_give_back_rejects_a_count_in_place_of_the_topic():
    with scripted_group(brokers=1) as cluster:
        consumer = yield consumer_of(cluster)
        with pytest.raises(ConfigurationError, match="topic must be a string"):
            consumer.give_back(3)
        yield consumer.close()
