"""A topic's first consume() waits beyond max_wait_time for its start offsets and first fetch, but not forever."""

import pytest
from tornado import gen

from kiel import SingleConsumer
from kiel.runtime import clock
from tests.support.clients import consumer_of, member_of
from tests.support.group_scripts import append, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Error, Late, Never

BEGINNING = SingleConsumer.BEGINNING


@gen.coroutine
def timed(consumer, topic):
    """Return the result of consume() and its duration in seconds."""
    began = clock.now()
    values = yield consumer.consume(topic)
    raise gen.Return((values, clock.now() - began))


@pytest.mark.parametrize("api", ["metadata", "offset", "fetch"])
@on_loop()
def test_first_consume_of_single_consumer_waits_for_slow_responses(api):
    with scripted_group(brokers=1) as cluster:
        consumer = yield consumer_of(cluster, max_wait_time=50, deserializer=int)
        cluster.brokers[0].on(api, [Late(0.4)])
        values = yield consumer.consume("t", start=BEGINNING)
        assert values
        yield consumer.close()


@pytest.mark.parametrize("api", ["group_coordinator", "join_group", "sync_group", "offset_fetch", "offset", "fetch"])
@pytest.mark.parametrize("any_topic", [False, True])
@on_loop()
def test_first_consume_of_group_member_waits_for_slow_responses(api, any_topic):
    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on(api, [Late(0.4)])
        consumer = yield member_of(cluster, max_wait_time=50)
        values = yield consumer.consume_records() if any_topic else consumer.consume("t")
        assert values
        yield consumer.close()


@on_loop()
def test_empty_topic_returns_empty_batch_after_max_wait_time():
    """max_wait_time applies to later calls, and to the first call once the topic is known to be empty."""
    with scripted_group(brokers=1) as cluster:
        cluster.topics["empty"] = {0: 1, 1: 1}
        single = yield consumer_of(cluster, max_wait_time=200, deserializer=int)
        member = yield member_of(cluster, topics=["empty"], max_wait_time=200)
        cluster.brokers[0].on("offset", [Late(0.4)])
        for consumer in (single, member):
            values, seconds = yield timed(consumer, "empty")
            assert values == [] and 0.19 < seconds < 2
            values, seconds = yield timed(consumer, "empty")
            assert values == [] and 0.19 < seconds < 0.39
            yield consumer.close()


@on_loop()
def test_first_consume_returns_record_produced_while_it_waits():
    with scripted_group(brokers=1) as cluster:
        cluster.topics["empty"] = {0: 1}
        consumer = yield consumer_of(cluster, max_wait_time=1000, deserializer=int)
        cluster.brokers[0].on("offset", [Late(0.9)])
        pending = consumer.consume("empty")
        yield gen.sleep(1.6)
        append(cluster, 0, 7, topic="empty")
        assert (yield pending) == [7]
        yield consumer.close()


@on_loop()
def test_first_consume_returns_for_member_without_assignment():
    """With more members than partitions, the first call returns once the assignment is known."""
    with scripted_group(brokers=1) as cluster:
        cluster.topics["one"] = {0: 1}
        consumers = yield [member_of(cluster, topics=["one"], max_wait_time=300) for _ in range(2)]
        both = yield [timed(consumer, "one") for consumer in consumers]
        assert [values for values, _ in both] == [[], []] and max(seconds for _, seconds in both) < 3
        yield [consumer.close() for consumer in consumers]


@pytest.mark.parametrize("response", [Never(), Error(5)])
@on_loop()
def test_first_consume_returns_empty_when_fetches_hang_or_fail(response, logbook):
    with scripted_group(brokers=1) as cluster:
        consumer = yield consumer_of(cluster, max_wait_time=100, request_timeout_ms=20000, deserializer=int)
        yield consumer.determine_offsets("t", BEGINNING)
        cluster.brokers[0].on("fetch", response)
        values, seconds = yield timed(consumer, "t")
        assert values == [] and seconds < 6
        values, seconds = yield timed(consumer, "t")
        assert values == [] and seconds < 1
        yield consumer.close()
