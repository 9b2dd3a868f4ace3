"""A SingleConsumer's error for a missing topic."""

from kiel.exc import UnknownTopicError
from tests.support.clients import consumer_of
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, ScriptedCluster
from tests.support.waiting import failure, until


@on_loop()
def test_error_says_how_to_wait_for_the_topic():
    with ScriptedCluster(versions=KAFKA_0_10) as cluster:
        consumer = yield consumer_of(cluster)
        error = yield failure(consumer.consume("t"))
        assert isinstance(error, UnknownTopicError)
        assert "To wait for the topic, catch UnknownTopicError and consume again" in str(error)
        assert (yield consumer.consume("t")) == []
        cluster.topics = {"t": {0: 1}}
        cluster.put_messages("t", 0, [b"1"])
        assert (yield until(lambda: consumer.consume("t"))) == [1]
        yield consumer.close()
