"""BlockingProducer's Futures, and the application's code that it calls: done-callbacks and logging handlers."""

import asyncio
import concurrent.futures
import contextlib
import logging
import queue
import threading
import time

import pytest

import kiel
from kiel.blocking import log_queue, record_future
from tests.support.waiting import block_until

pytestmark = pytest.mark.embedded


@contextlib.contextmanager
def handling(emit, *names):
    """Pass the warnings of these loggers to `emit`, which runs under the handler's lock."""
    handler = logging.Handler(logging.WARNING)
    handler.emit = emit
    for name in names:
        logging.getLogger(name).addHandler(handler)
    try:
        yield handler
    finally:
        for name in names:
            logging.getLogger(name).removeHandler(handler)


def test_future_works_with_the_standard_library(cluster, logbook):
    async def wrapped():
        return await asyncio.wrap_future(producer.produce("orders", 3))

    with kiel.BlockingProducer(cluster.brokers) as producer:
        cluster.broker_down()
        sent = [producer.produce("orders", number) for number in range(3)]
        failed = producer.produce("orders", object())
        assert sent[0].running() and not (sent[0].done() or sent[0].cancelled()) and "running" in repr(sent[0])
        with pytest.raises(concurrent.futures.TimeoutError):
            sent[0].result(0.01)
        assert concurrent.futures.wait([*sent[:2], failed], return_when="FIRST_EXCEPTION").done == {failed}
        cluster.broker_up()
        assert set(concurrent.futures.as_completed(sent, 60)) == set(sent)
        assert [each.result(0).offset for each in sent] == [0, 1, 2] and sent[0].exception() is None
        assert asyncio.run(wrapped()).offset == 3
        called = []
        sent[0].add_done_callback(called.append)
        assert called == [sent[0]]
    logbook.expect("cannot be sent")


def test_flush_waits_for_the_callbacks_of_earlier_records(cluster, logbook):
    released = threading.Event()
    offsets = []

    def callback(sent):
        released.wait(60)
        offsets.append(sent.result().offset)

    with kiel.BlockingProducer(cluster.brokers, linger_ms=100000) as producer:
        sent = [producer.produce("orders", number) for number in range(3)]
        sent[0].add_done_callback(lambda _: 1 / 0)
        for each in sent:
            each.add_done_callback(callback)
        with pytest.raises(kiel.DeadlineError):
            producer.flush(timeout_ms=0)
        sent[-1].result()
        with pytest.raises(kiel.DeadlineError, match="done-callbacks"):
            producer.flush(timeout_ms=10)
        released.set()
        producer.flush()
        assert offsets == [0, 1, 2]
    logbook.expect("a done-callback of a record failed")


def test_waiting_in_a_done_callback_or_partitioner_raises_usage_error(cluster):
    errors = queue.Queue()

    def wait(*_):
        for call in producer.flush, producer.close, lingering.result, lingering.exception:
            try:
                call()
            except kiel.UsageError as error:
                errors.put(str(error))
        return 0

    cluster.create_topic("leaderless")
    cluster.set_leader("leaderless", 0, None)
    with kiel.BlockingProducer(cluster.brokers, partitioner=wait) as producer:
        cluster.broker_down()
        lingering = producer.produce("leaderless", 1, partition=0)
        producer.produce("orders", 1).add_done_callback(wait)
        cluster.broker_up()
        assert all("deadlock" in errors.get(timeout=60) for _ in range(8))
        cluster.set_leader("leaderless", 0, 1)


@pytest.mark.parametrize("wait", ["buffer", "result", "flush"])
def test_logging_handler_that_produces_resumes_after_an_outage(cluster, wait):
    def emit(record):
        sent = producer.produce("orders", record.getMessage())
        if wait == "result":
            sent.result()
        elif wait == "flush":
            producer.flush()

    def serve():
        for number in range(5):
            logging.getLogger("shop").warning("request %d", number)

    producer = kiel.BlockingProducer(cluster.brokers, buffer_bytes=1024)
    with handling(emit, "kiel", "shop"), producer, concurrent.futures.ThreadPoolExecutor(1) as pool:
        producer.produce("orders", "connected").result()
        cluster.broker_down()
        serving = pool.submit(serve)
        block_until(lambda: producer.health()["state"] == "disconnected")
        cluster.broker_up()
        serving.result(60)
        block_until(lambda: any("no broker could be reached" in each for each in cluster.values("orders")))
    assert [each for each in cluster.values("orders") if "request" in each] == ["request %d" % n for n in range(5)]


def test_records_are_sent_while_callbacks_and_log_records_wait_for_a_lock(cluster, monkeypatch, logbook):
    library = logging.getLogger("library")
    lines = []

    def partitioner(key, partitions):
        library.warning("partitioning")
        return 0

    monkeypatch.setattr(log_queue, "MAX_QUEUED", 10)
    monkeypatch.setattr(record_future, "MAX_DUE_CALLBACKS", 18)
    producer = kiel.BlockingProducer(cluster.brokers, partitioner=partitioner, buffer_bytes=1024, linger_ms=20)
    with handling(lambda record: lines.append(record.getMessage()), "library") as handler, producer:
        with handler.lock:
            for number in range(30):
                sent = producer.produce("orders", number)
                if number < 20:
                    sent.add_done_callback(lambda _: library.warning("sent"))
            assert sent.result(60).offset == 29
    assert lines.count("sent") == 20 and lines.count("partitioning") <= 11
    logbook.expect("log records were dropped")


def test_slow_callbacks_slow_down_the_caller_that_adds_them(cluster, monkeypatch):
    monkeypatch.setattr(record_future, "MAX_DUE_CALLBACKS", 5)
    monkeypatch.setattr(record_future, "MAX_CALLBACK_WAIT_SECONDS", 60)
    with kiel.BlockingProducer(cluster.brokers, buffer_bytes=2000, linger_ms=1) as producer:
        for number in range(40):
            producer.produce("orders", number).add_done_callback(lambda _: time.sleep(0.01))
            assert producer.health()["due_callbacks"] < 10


def test_error_of_a_logging_handler_is_printed_and_later_records_are_logged(cluster, capsys, logbook):
    lines = []

    def emit(record):
        lines.append(record.getMessage())
        raise ValueError("disk full")

    with handling(emit, "kiel"), kiel.BlockingProducer(cluster.brokers) as producer:
        for topic in "first", "second":
            assert producer.produce(topic, object()).exception()
    assert len(lines) == 2 and capsys.readouterr().err.count("ValueError: disk full") == 2
    logbook.allow("cannot be sent")


def test_logging_handler_may_produce_the_debug_records_of_the_start(cluster, caplog):
    caplog.set_level(logging.DEBUG, "asyncio")
    with kiel.BlockingProducer(cluster.brokers) as producer:
        with handling(lambda record: producer.produce("orders", record.getMessage()).result(60), "asyncio") as handler:
            handler.setLevel(logging.DEBUG)
            producer.produce("orders", "first").result(60)
            block_until(lambda: any("selector" in each for each in cluster.values("orders")))
