"""BlockingProducer in threads, across forks and at exit."""

import concurrent.futures
import itertools
import linecache
import os
import queue
import subprocess
import sys
import textwrap
import threading

import pytest

import kiel
from tests.support.embedded import ROOT

pytestmark = pytest.mark.embedded


@pytest.fixture(autouse=True)
def allow_outage_warnings(logbook):
    yield
    logbook.allow("no broker could be reached")


def run_script(brokers, source, prelude=""):
    """Run `source` with a module-level producer that lingers until it is flushed. Returns (stdout, stderr)."""
    header = "%s\nimport os, sys, kiel\nproducer = kiel.BlockingProducer(%r, linger_ms=100000)\n" % (prelude, brokers)
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", header + textwrap.dedent(source)]
    result = subprocess.run(command, env=dict(os.environ, PYTHONPATH=ROOT), capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
    return result.stdout, result.stderr


def test_thread_starts_on_first_produce_and_stops_on_close(cluster):
    def threads():
        return [each for each in threading.enumerate() if each.name == "kiel-producer"]

    with kiel.BlockingProducer(cluster.brokers) as producer:
        producer.flush()
        assert threads() == []
        sent = producer.produce("orders", 1)
        assert isinstance(sent, concurrent.futures.Future) and not sent.cancel()
        assert sent.result()[:3] == ("orders", 0, 0)
    producer.close()
    assert threads() == []
    with pytest.raises(kiel.ClosedError):
        producer.produce("orders", 2)


def produce_with_interrupt(producer, line, handler):
    """Produce a record, and simulate a signal by calling `handler` before the `line`-th line that submit() executes.

    Return whether submit() executed that many lines.
    """
    lines = []

    def trace(frame, event, _):
        if event == "line":
            lines.append(frame.f_lineno)
            # A tracer, unlike a signal, could also raise between a with block and the release of its lock.
            if len(lines) == line and "with " not in linecache.getline(frame.f_code.co_filename, frame.f_lineno):
                handler()
        return trace if frame.f_code.co_name == "submit" else None

    sys.settrace(trace)
    try:
        producer.produce("orders", line)
    finally:
        sys.settrace(None)
    return len(lines) >= line


@pytest.mark.parametrize("action", ["close", "flush", "raise"])
def test_signal_handler_may_interrupt_any_line_of_produce(cluster, action):
    def stop():
        raise SystemExit

    expected = []
    for line in itertools.count(1):
        with kiel.BlockingProducer(cluster.brokers) as producer:
            producer.produce("orders", -line)
            expected.append(-line)
            try:
                if not produce_with_interrupt(producer, line, getattr(producer, action, stop)):
                    break
                expected.append(line)
            except (kiel.ClosedError, SystemExit):
                assert action != "flush"
            producer.flush()
    stored = cluster.values("orders")[:-1]
    assert line > 8 and [each for each in stored if action != "raise" or each in expected] == expected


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
        while producer.produce("orders", 2).exception() is not None:
            assert cluster.values("orders") == []
    assert cluster.values("orders") == [2]
    logbook.expect("could not connect")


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


def test_close_timeout_raises_and_fails_unsent_records(cluster, logbook):
    producer = kiel.BlockingProducer(cluster.brokers)
    producer.produce("orders", 1).result()
    cluster.broker_down()
    unsent = producer.produce("orders", 2)
    with pytest.raises(kiel.DeadlineError, match="1 records"):
        producer.close(timeout_ms=50)
    assert isinstance(unsent.exception(), kiel.ProduceError)
    logbook.expect("were not acknowledged")


def test_flush_and_close_in_a_done_callback_raise_usage_error(cluster):
    errors = queue.Queue()

    def callback(_):
        for call in producer.flush, producer.close:
            with pytest.raises(kiel.UsageError) as raised:
                call()
            errors.put(str(raised.value))

    with kiel.BlockingProducer(cluster.brokers, linger_ms=100000) as producer:
        producer.produce("orders", 1).add_done_callback(callback)
    assert "deadlock" in errors.get_nowait() and "deadlock" in errors.get_nowait()


def test_invalid_settings_fail_in_the_constructor():
    with pytest.raises(kiel.ConfigurationError, match="no transactions"):
        kiel.BlockingProducer("localhost", transactional_id="id")
    with pytest.raises(kiel.UnknownSettingError, match="did you mean required_acks"):
        kiel.BlockingProducer("localhost", acks=1)


def test_forked_child_neither_duplicates_nor_loses_parent_records(cluster):
    source = """
        producer.produce("orders", "connected")
        producer.flush()
        pending = producer.produce("orders", "parent")
        if os.fork() == 0:
            try:
                pending.result()
            except kiel.UsageError as error:
                producer.produce("orders", "child")
            sys.exit()
        os.wait()
        producer.produce("orders", "parent again")
    """
    assert run_script(cluster.brokers, source) == ("", "")
    assert cluster.values("orders") == ["connected", "child", "parent", "parent again"]


def test_fork_waits_until_the_producer_thread_holds_no_lock(cluster):
    """The test's lock represents any lock that the producer thread acquires, such as the lock of a lazy import."""
    source = """
        import threading, time
        lock, entered = threading.Lock(), threading.Event()

        def partitioner(key, partitions):
            with lock:
                entered.set()
                time.sleep(0.2)
            return 0

        producer = kiel.BlockingProducer(%r, partitioner=partitioner)
        producer.produce("orders", "parent")
        entered.wait()
        if os.fork() == 0:
            assert not lock.locked()
            producer.produce("orders", "child")
            sys.exit()
        os.wait()
    """
    assert run_script(cluster.brokers, source % cluster.brokers) == ("", "")
    assert sorted(cluster.values("orders")) == ["child", "parent"]


def test_flush_at_exit_can_still_resolve_host_names(cluster):
    """The connection attempt starts only after Python has shut its executors down."""
    source = """
        import atexit, threading
        exiting, connect = threading.Event(), kiel.Producer.connect
        kiel.Producer.connect = lambda self: exiting.wait() and connect(self)
        atexit.register(exiting.set)
        producer.produce("orders", 1)
    """
    assert run_script(cluster.bootstrap.replace("127.0.0.1", "localhost"), source) == ("", "")
    assert cluster.values("orders") == [1]


def test_exit_logs_unsent_records(refusing_address):
    source = 'kiel.clients.blocking.EXIT_TIMEOUT_MS = 100; producer.produce("orders", 1)'
    assert "exiting: 1 records were not acknowledged" in run_script(refusing_address, source)[1]


def test_produce_raises_usage_error_under_gevent_monkey_patching(refusing_address):
    pytest.importorskip("gevent")
    source = """
        try:
            producer.produce("orders", 1)
        except kiel.UsageError as error:
            print(error)
    """
    printed, logged = run_script(refusing_address, source, "from gevent import monkey; monkey.patch_all()")
    assert "gevent" in printed and "Django" in printed and logged == ""
