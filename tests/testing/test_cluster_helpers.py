import threading

import pytest
from tornado import gen
from tornado.ioloop import IOLoop

import kiel
from kiel.testing import EmbeddedCluster
from tests.support.loop import on_loop
from tests.support.waiting import failure, until

pytestmark = pytest.mark.embedded


@pytest.mark.parametrize("threaded", [True, False])
@on_loop()
def test_caught_up_ignores_trailing_transaction_markers(threaded):
    threads = set(threading.enumerate())
    with EmbeddedCluster(threaded=threaded) as cluster:
        assert len(set(threading.enumerate()) - threads) == threaded
        producer = kiel.Producer(cluster.brokers, transactional_id="writer")
        yield producer.connect()
        cluster.produce("events", 1, key="a")
        transaction = producer.transaction()
        yield transaction.begin()
        written = yield producer.produce("events", 2, key="a")
        assert [record.partition for record in cluster.records("events")] == [written.partition]

        waiting = cluster.caught_up("readers", "events")
        consumer = kiel.ManagedConsumer(
            cluster.brokers, "readers", ["events"], auto_offset_reset="earliest", isolation_level="read_committed"
        )
        yield consumer.connect()
        while not (yield consumer.consume("events")):
            pass
        assert not waiting.done()
        yield consumer.close(acknowledge=True)
        yield transaction.abort()
        yield [waiting, cluster.caught_up("readers", "events"), producer.close()]


def test_helpers_bypass_injected_faults():
    with EmbeddedCluster() as cluster:
        cluster.broker_down()
        cluster.create_topic("events", configs={"max.message.bytes": 200})
        cluster.produce_many("events", list(range(100)) + [None])
        assert cluster.values("events") == list(range(100)) + [None]


def test_undecodable_value_raises_deserialization_error():
    with EmbeddedCluster() as cluster:
        cluster.produce("events", b"\xff", serializer=bytes)
        assert cluster.values("events", bytes) == [b"\xff"]
        for read in cluster.values, cluster.records:
            with pytest.raises(kiel.DeserializationError, match=r"events\[0\] at offset 0.*pass deserializer=bytes"):
                read("events")


@pytest.mark.parametrize("is_blocking", [False, True])
@pytest.mark.parametrize("way", ["process", "loop", "deserializer"])
@on_loop()
def test_catch_up_timeout_names_the_exception_that_stalls_the_group(logbook, way, is_blocking):
    def fail(_):
        raise ConnectionError("no database")

    with EmbeddedCluster() as cluster:
        cluster.create_topic("events")
        cluster.produce("events", 1)
        options = {"deserializer": fail} if way == "deserializer" else {}
        consumer = kiel.ManagedConsumer(cluster.brokers, "readers", ["events"], **options)
        yield consumer.connect()
        running = consumer.process(fail) if way == "process" else kiel.consume_until_closed(consumer, "events", fail)
        running = gen.convert_yielded(running)
        yield until(lambda: "no database" in str(consumer.health()))
        for group in "readers", "others":
            if is_blocking:
                waiting = IOLoop.current().run_in_executor(None, cluster.wait_until_caught_up, group, "events", 30)
            else:
                waiting = cluster.caught_up(group, "events", 30)
            error = yield failure(waiting)
            assert isinstance(error, kiel.DeadlineError)
            assert ("ConnectionError: no database" in str(error)) == (group == "readers")
        yield consumer.close()
        yield running
    logbook.allow("no database")


def test_wait_until_caught_up_timeout_names_the_missing_topic_or_offset():
    with EmbeddedCluster() as cluster:
        with pytest.raises(kiel.DeadlineError, match="events does not exist"):
            cluster.wait_until_caught_up("readers", "events", 30)
        cluster.create_topic("events")
        cluster.wait_until_caught_up("readers", "events")
        cluster.produce("events", 1)
        with pytest.raises(kiel.DeadlineError, match=r"events\[0\] past offset 0"):
            cluster.wait_until_caught_up("readers", "events", 30)


@on_loop()
def test_close_fails_pending_caught_up_and_cancellation_logs_nothing():
    with EmbeddedCluster() as cluster:
        for iterations in range(5):
            cancelled = cluster.caught_up("readers", "events")
            for _ in range(iterations):
                yield gen.moment
            assert cancelled.cancel()
        waiting = cluster.caught_up("readers", "events")
    assert isinstance((yield failure(waiting)), kiel.UsageError)
