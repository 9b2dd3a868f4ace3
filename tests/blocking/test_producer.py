"""BlockingProducer's records, buffer, health and metrics."""

import concurrent.futures
import contextvars
import gc
import itertools
import linecache
import os
import sys
import threading
import time
import weakref

import pytest
from tornado.ioloop import IOLoop

import kiel
from kiel import blocking
from kiel.blocking import producer_thread
from kiel.blocking.record_future import RecordFuture
from kiel.web import check_health, instrument
from tests.support.waiting import block_until

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


def own_threads():
    return [each for each in threading.enumerate() if each.name.startswith("kiel-producer")]


def test_threads_start_on_first_produce_and_stop_on_close(cluster):
    with kiel.BlockingProducer(cluster.brokers) as producer:
        producer.flush()
        assert own_threads() == []
        sent = producer.produce("orders", 1)
        assert isinstance(sent, concurrent.futures.Future) and not sent.cancel()
        assert sent.result()[:3] == ("orders", 0, 0)
    producer.close()
    assert own_threads() == []
    with pytest.raises(kiel.ClosedError):
        producer.produce("orders", 2)


def produce_with_interrupt(producer, line, handler):
    """Produce a record and wait for it. Simulate a signal by calling `handler` before the package's `line`-th line.

    Return whether it executed that many lines. A loop, such as the one over all loggers, counts for three iterations.
    """
    lines = []

    def trace(frame, event, _):
        place = frame.f_code, frame.f_lineno, frame.f_back.f_lineno
        if event == "line" and lines.count(place) < 3:
            lines.append(place)
            # A tracer, unlike a signal, could also raise between a with block and the release of its lock.
            if len(lines) == line and "with " not in linecache.getline(frame.f_code.co_filename, frame.f_lineno):
                handler()
        is_traced = os.path.dirname(frame.f_code.co_filename) == os.path.dirname(blocking.__file__)
        return trace if is_traced and frame.f_code.co_name != "__init__" else None

    sys.settrace(trace)
    try:
        producer.produce("orders", line).result(60)
    finally:
        sys.settrace(None)
    return len(lines) >= line


@pytest.mark.parametrize("is_started", [False, True])
@pytest.mark.parametrize("action", ["close", "flush", "raise"])
def test_signal_handler_may_interrupt_any_line_of_produce_and_result(cluster, logbook, action, is_started):
    def stop():
        raise SystemExit

    expected = []
    for line in itertools.count(1):
        # The first record fills this buffer.
        with kiel.BlockingProducer(cluster.brokers, buffer_bytes=1024) as producer:
            if is_started:
                producer.produce("orders", -line)
                expected.append(-line)
            try:
                if not produce_with_interrupt(producer, line, getattr(producer, action, stop)):
                    break
                expected.append(line)
            except kiel.ClosedError, SystemExit:
                assert action != "flush"
            except kiel.ProduceError as error:
                assert action == "close" and isinstance(error.cause, kiel.ClosedError)
            if action != "close":
                producer.produce("orders", "later").result(60)
                expected.append("later")
    stored = cluster.values("orders")[:-1]
    assert line > 30 and [each for each in stored if action != "raise" or each in expected] == expected
    block_until(lambda: own_threads() == [])
    if action == "close":
        # The producer's thread logs a record that it receives after close(), unless the caller withdraws it first.
        logbook.allow("cannot be sent: this BlockingProducer is closed")


def test_records_of_each_thread_stay_in_order_with_a_small_buffer(cluster):
    def send(name):
        for number in range(200):
            producer.produce("orders", [name, number])

    with kiel.BlockingProducer(cluster.brokers, buffer_bytes=50000) as producer:
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(send, "abcd"))
    for name in "abcd":
        assert [number for sender, number in cluster.values("orders") if sender == name] == list(range(200))


def test_produce_serializes_the_record_before_it_returns(cluster):
    value = {"id": "a"}
    header = bytearray(b"before")
    options = dict(linger_ms=100000, key_maker=lambda order: order["id"], key_serializer=str.upper)
    with kiel.BlockingProducer(cluster.brokers, **options) as producer:
        producer.produce("orders", value, headers={"state": header})
        value["id"] = "b"
        header[:] = b"after"
        producer.produce("orders", None, key="gone")
        producer.flush()
        found = [(each.key, each.value, each.headers) for each in cluster.records("orders")]
    assert found == [(b"A", {"id": "a"}, [("state", b"before")]), (b"GONE", None, [])]


def test_invalid_record_fails_only_its_own_future(cluster, logbook):
    with kiel.BlockingProducer(cluster.brokers) as producer:
        for arguments in dict(message=object()), dict(message=1, headers=5), dict(message=1, partition="first"):
            assert isinstance(producer.produce("orders", **arguments).exception(), kiel.ProduceError)
        assert producer.produce("orders", 1).result().offset == 0
    logbook.expect("cannot be sent")


def test_avro_serializer_registers_its_schema_and_encodes_records(cluster):
    from kiel.schemas import Avro, Registry
    from kiel.testing import EmbeddedRegistry

    with EmbeddedRegistry() as server:
        serializer = Avro(Registry(server.url), '{"type": "array", "items": "int"}')
        with kiel.BlockingProducer(cluster.brokers, serializer=serializer) as producer:
            for number in 1, 2:
                producer.produce("orders", [number]).result()
    assert [each[5:] for each in cluster.values("orders", bytes)] == [b"\2\2\0", b"\2\4\0"]


def test_unreachable_cluster_fails_records_then_recovers(cluster, logbook):
    cluster.broker_down()
    with kiel.BlockingProducer(cluster.brokers, delivery_timeout_ms=1000) as producer:
        error = producer.produce("orders", 1).exception()
        assert isinstance(error.cause, kiel.DeadlineError) and "delivery_timeout_ms" in str(error)
        cluster.broker_up()
        block_until(lambda: producer.produce("orders", 2).exception() is None)
    # A record that expires in flight may still be written.
    assert set(cluster.values("orders")) == {2}
    logbook.expect("could not connect")
    logbook.allow("orders")


def test_produce_blocks_on_a_full_buffer_until_close(refusing_address, logbook):
    producer = kiel.BlockingProducer(refusing_address, buffer_bytes=1024)
    first = producer.produce("orders", 1)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        blocked = pool.submit(producer.produce, "orders", 2)
        with pytest.raises(kiel.DeadlineError, match="1 records"):
            producer.flush(timeout_ms=100)
        assert not blocked.done()
        with pytest.raises(kiel.DeadlineError, match="1 records"):
            producer.close(timeout_ms=0)
        assert isinstance(blocked.exception(), kiel.ClosedError)
    assert isinstance(first.exception(), kiel.ProduceError)
    logbook.expect("before close() timed out")


def test_close_timeout_raises_and_fails_unsent_records(cluster, logbook, monkeypatch):
    # After a stall, the thread would otherwise stop before its Producer has closed.
    monkeypatch.setattr(producer_thread, "OVERRUN_SECONDS", 60)
    producer = kiel.BlockingProducer(cluster.brokers)
    producer.produce("orders", 1).result()
    cluster.broker_down()
    unsent = producer.produce("orders", 2)
    with pytest.raises(kiel.DeadlineError, match="1 records"):
        producer.close(timeout_ms=50)
    assert isinstance(unsent.exception(), kiel.ProduceError)
    logbook.expect("were not acknowledged")


def test_invalid_settings_fail_in_the_constructor():
    with pytest.raises(kiel.ConfigurationError, match="no transactions"):
        kiel.BlockingProducer("localhost", transactional_id="id")
    with pytest.raises(kiel.UnknownSettingError, match="did you mean required_acks"):
        kiel.BlockingProducer("localhost", acks=1)


def test_concurrent_close_neither_loses_nor_sends_a_refused_record(cluster, logbook):
    def send(name):
        accepted = []
        with pytest.raises(kiel.ClosedError):
            for number in itertools.count():
                accepted.append((producer.produce("orders", [name, number]), [name, number]))
        return accepted

    producer = kiel.BlockingProducer(cluster.brokers, buffer_bytes=20000)
    with concurrent.futures.ThreadPoolExecutor(50) as pool:
        senders = [pool.submit(send, name) for name in range(50)]
        try:
            # Every waiting thread gets its turn.
            block_until(lambda: len({name for name, _ in cluster.values("orders")}) == 50)
        finally:
            producer.close()
    stored = cluster.values("orders")
    returned = [each for sender in senders for each in sender.result()]
    # A call that races with close() may report ClosedError through its Future.
    assert all(isinstance(sent.exception(0).cause, kiel.ClosedError) for sent, _ in returned if sent.exception(0))
    accepted = [(sent, value) for sent, value in returned if not sent.exception(0)]
    assert len(returned) - len(accepted) <= len(senders)
    assert len(stored) == len(accepted) and all(stored[sent.result(0).offset] == value for sent, value in accepted)
    logbook.allow("cannot be sent: this BlockingProducer is closed")


def test_full_buffer_raises_from_try_produce_and_at_the_timeout_from_produce(cluster, monkeypatch):
    with kiel.BlockingProducer(cluster.brokers, buffer_bytes=1024, linger_ms=100000) as producer:
        producer.try_produce("orders", 1)
        with pytest.raises(kiel.BufferFullError, match="1 records"):
            producer.try_produce("orders", 2)
        assert producer.health()["is_buffer_full"]
        assert "buffer full" in check_health([producer])["problems"][0]
        with monkeypatch.context() as patch, pytest.raises(kiel.BufferFullError):
            patch.setattr(producer_thread.Latch, "wait", lambda *_: False)
            producer.produce("orders", 3)
        producer.flush()
        producer.try_produce("orders", 4)
        assert producer.metrics()["refused"] == {"BufferFullError": 2}
    assert cluster.values("orders") == [1, 4]


def test_record_keeps_its_timestamp_while_it_waits_for_the_first_connection(cluster):
    cluster.broker_down()
    with kiel.BlockingProducer(cluster.brokers) as producer:
        sent = producer.produce("orders", 1)
        returned_ms = time.time() * 1000
        block_until(lambda: time.time() * 1000 > returned_ms + 5 and producer.health()["state"] == "disconnected")
        cluster.broker_up()
        assert sent.result().timestamp <= returned_ms


def test_delivery_timeout_includes_the_wait_for_the_first_connection(cluster, logbook, monkeypatch):
    cluster.broker_down()
    cluster.set_leader("orders", 0, None)
    with kiel.BlockingProducer(cluster.brokers, delivery_timeout_ms=100000) as producer:
        now = kiel.runtime.clock.now
        with monkeypatch.context() as patch:
            # The call was made 99 seconds ago.
            patch.setattr(
                producer_thread, "clock", type("Clock", (), dict(vars(kiel.runtime.clock), now=lambda: now() - 99))
            )
            sent = producer.produce("orders", 1)
        cluster.broker_up()
        assert isinstance(sent.exception(50).cause, kiel.DeadlineError)
    logbook.expect("orders")


def test_invalid_records_fail_immediately_without_a_connection(refusing_address, logbook):
    with kiel.BlockingProducer(refusing_address, max_request_bytes=1024) as producer:
        assert isinstance(producer.produce("orders", "x" * 2000).exception(0).cause, kiel.RecordTooLargeError)
        assert isinstance(producer.produce("orders", 1, timestamp="now").exception(0).cause, kiel.ConfigurationError)
    assert producer.metrics()["refused"] == {"RecordTooLargeError": 1, "ConfigurationError": 1}
    logbook.expect("cannot be sent")


def test_producer_keeps_nothing_of_the_callers_context(cluster):
    class Request:
        pass

    variable = contextvars.ContextVar("request")

    def view():
        variable.set(Request())
        producer.produce("orders", 1)
        return weakref.ref(variable.get())

    cluster.broker_down()
    with kiel.BlockingProducer(cluster.brokers) as producer:
        request = contextvars.copy_context().run(view)
        gc.collect()
        assert request() is None
        cluster.broker_up()


def test_non_retriable_connection_error_fails_the_record_and_shows_in_health(cluster, logbook):
    with kiel.BlockingProducer(cluster.brokers, address_map=lambda address: "not an address") as producer:
        cause = producer.produce("orders", 1).exception(20).cause
        assert isinstance(cause, kiel.BrokerConnectionError) and cause.permanent
        assert producer.health()["state"] == "disconnected" and "address_map" in producer.health()["error"]
    logbook.expect("address_map")


def test_denied_topic_fails_only_its_own_records(cluster, logbook):
    cluster.topic_error("secret", "TOPIC_AUTHORIZATION_FAILED")
    with kiel.BlockingProducer(cluster.brokers) as producer:
        assert producer.produce("secret", 1).exception().cause.name == "TOPIC_AUTHORIZATION_FAILED"
        assert producer.produce("orders", 1).result().offset == 0
    logbook.expect("secret")


def test_health_follows_an_outage_without_any_record(cluster):
    def wait_for_state(state):
        block_until(lambda: producer.health()["state"] == state, interval=0.01, describe=producer.health)
        assert check_health([producer], "alive") == {"status": "ok", "problems": []}

    with kiel.BlockingProducer(cluster.brokers) as producer:
        cluster.broker_down()
        assert check_health([producer]) == {"status": "ok", "problems": []}
        # Both before and after the first connection
        for _ in range(2):
            cluster.broker_down()
            wait_for_state("disconnected")
            assert "no broker" in producer.health()["error"]
            assert check_health([producer])["status"] == "unavailable"
            cluster.broker_up()
            wait_for_state("connected")
            assert check_health([producer])["status"] == "ok"
    assert check_health([producer])["problems"] == ["BlockingProducer: closed"]


def test_health_and_metrics_report_a_blocked_thread(cluster, monkeypatch):
    entered = threading.Event()
    released = threading.Event()

    def partitioner(key, partitions):
        entered.set()
        released.wait(60)
        return 0

    monkeypatch.setattr(producer_thread, "ANSWER_SECONDS", 0.01)
    with kiel.BlockingProducer(cluster.brokers, partitioner=partitioner) as producer:
        producer.produce("orders", 1)
        entered.wait(60)
        assert "blocks" in check_health([producer])["problems"][0]
        with pytest.raises(kiel.DeadlineError, match="partitioner"):
            producer.metrics()
        released.set()


def test_metrics_count_pending_and_acknowledged_records(cluster):
    with kiel.BlockingProducer(cluster.brokers) as producer:
        assert producer.metrics()["produced"] == {} and own_threads() == []
        cluster.broker_down()
        producer.produce("orders", 1)
        assert producer.metrics()["unsent_records"] == 1 and producer.metrics()["buffered_bytes"] > 1024
        cluster.broker_up()
        producer.flush()
        assert producer.metrics()["unsent_records"] == producer.metrics()["buffered_bytes"] == 0
    assert producer.metrics()["produced"]["orders"][0]["records"] == 1
    with pytest.raises(kiel.ConfigurationError, match="do not support BlockingProducer"):
        instrument(producer)


def test_partitioner_that_exits_fails_the_records_and_closes_the_producer(cluster, logbook):
    producer = kiel.BlockingProducer(cluster.brokers, partitioner=lambda *_: sys.exit())
    assert isinstance(producer.produce("orders", 1).exception(60).cause, kiel.ClosedError)
    with pytest.raises(kiel.ClosedError):
        producer.produce("orders", 2)
    with pytest.raises(kiel.DeadlineError, match="1 records"):
        producer.close()
    logbook.expect("stopped the producer's thread")


def test_record_that_arrives_as_the_thread_ends_fails_without_a_connection(cluster, monkeypatch):
    end, loops = producer_thread.ProducerThread._end, []

    def end_after_late_record(thread):
        thread._inbox.append((late, 1, 0, ()))
        end(thread)
        # Where asking for the current IOLoop does not raise here, it creates one.
        loops.append(IOLoop.current(instance=False))

    monkeypatch.setattr(producer_thread.ProducerThread, "_end", end_after_late_record)
    with pytest.raises(kiel.RecordsLostError), kiel.BlockingProducer(cluster.brokers) as producer:
        thread = producer._thread()
        late = RecordFuture(thread, "orders")
        thread.start()
    assert isinstance(late.exception(0).cause, kiel.ClosedError)
    assert own_threads() == [] and loops == [None]
