"""The first call for a topic gives its records, however long it takes to find where they are; and ends all the same."""

import pytest
from tornado import gen

from kiel import SingleConsumer, clock
from tests.support.clients import consumer_of, member_of
from tests.support.group_scripts import append, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Error, Late, Never

BEGINNING = SingleConsumer.BEGINNING


@gen.coroutine
def timed(consumer, topic):
    """(what a call gives, after how many seconds)"""
    began = clock.now()
    values = yield consumer.consume(topic)
    raise gen.Return((values, clock.now() - began))


@pytest.mark.parametrize("api", ["metadata", "offset", "fetch"])
@on_loop()
def test_a_single_consumer_that_waits_long_for_an_answer(api):
    with scripted_group(brokers=1) as cluster:
        consumer = yield consumer_of(cluster, max_wait_time=50, deserializer=int)
        cluster.brokers[0].on(api, [Late(0.4)])
        values = yield consumer.consume("t", start=BEGINNING)
        assert values
        yield consumer.close()


@pytest.mark.parametrize("api", ["group_coordinator", "join_group", "sync_group", "offset_fetch", "offset", "fetch"])
@pytest.mark.parametrize("of_any", [False, True])
@on_loop()
def test_a_member_that_waits_long_for_an_answer(api, of_any):
    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on(api, [Late(0.4)])
        consumer = yield member_of(cluster, max_wait_time=50)
        values = yield consumer.consume_records() if of_any else consumer.consume("t")
        assert values
        yield consumer.close()


@on_loop()
def test_a_topic_without_records():
    """Later calls have their usual time, and so has the first one once it is known that there is nothing."""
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
def test_what_comes_up_while_the_first_call_waits():
    with scripted_group(brokers=1) as cluster:
        cluster.topics["empty"] = {0: 1}
        consumer = yield consumer_of(cluster, max_wait_time=1000, deserializer=int)
        cluster.brokers[0].on("offset", [Late(0.9)])
        asked = consumer.consume("empty")
        yield gen.sleep(1.6)
        append(cluster, 0, 7, topic="empty")
        assert (yield asked) == [7]
        yield consumer.close()


@on_loop()
def test_a_member_that_gets_nothing_of_the_topic():
    """A group with more members than partitions: the first call ends when that is known."""
    with scripted_group(brokers=1) as cluster:
        cluster.topics["one"] = {0: 1}
        consumers = yield [member_of(cluster, topics=["one"], max_wait_time=300) for _ in range(2)]
        both = yield [timed(consumer, "one") for consumer in consumers]
        assert [values for values, _ in both] == [[], []] and max(seconds for _, seconds in both) < 3
        yield [consumer.close() for consumer in consumers]


@pytest.mark.parametrize("answer", [Never(), Error(5)])
@on_loop()
def test_brokers_that_never_say_so(answer, logbook):
    with scripted_group(brokers=1) as cluster:
        consumer = yield consumer_of(cluster, max_wait_time=100, request_timeout_ms=20000, deserializer=int)
        yield consumer.determine_offsets("t", BEGINNING)
        cluster.brokers[0].on("fetch", answer)
        values, seconds = yield timed(consumer, "t")
        assert values == [] and seconds < 6
        values, seconds = yield timed(consumer, "t")
        assert values == [] and seconds < 1
        yield consumer.close()
