"""BlockingProducer across forks and at exit."""

import pytest

from tests.blocking.support import run_script

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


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


def test_fork_in_a_producer_thread_does_not_wait_for_that_thread(cluster):
    source = """
        def fork(future):
            if os.fork() == 0:
                os._exit(0)
            print(os.wait()[1])

        producer.produce("orders", "parent").add_done_callback(fork)
        producer.close()
    """
    assert run_script(cluster.brokers, source) == ("0\n", "")


def test_fork_waits_for_a_dns_lookup(cluster):
    """The test's lock represents that of the C library's resolver, which would block all of the child's lookups."""
    source = """
        import socket, threading, time
        lock, entered, look_up = threading.Lock(), threading.Event(), socket.getaddrinfo

        def getaddrinfo(*arguments):
            with lock:
                entered.set()
                time.sleep(0.2)
                return look_up(*arguments)

        socket.getaddrinfo = getaddrinfo
        producer.produce("orders", "parent")
        entered.wait()
        if os.fork() == 0:
            assert not lock.locked()
            producer.produce("orders", "child")
            sys.exit()
        os.wait()
        producer.close()
        assert threading.enumerate() == [threading.main_thread()]
    """
    assert run_script(cluster.bootstrap.replace("127.0.0.1", "localhost"), source) == ("", "")
    assert sorted(cluster.values("orders")) == ["child", "parent"]


def test_fork_proceeds_with_a_warning_if_a_dns_lookup_hangs(cluster):
    source = """
        import logging, socket, threading
        from kiel.blocking import process_hooks
        logging.basicConfig()
        process_hooks.FORK_TIMEOUT_SECONDS = 0.1
        entered, forked, look_up = threading.Event(), threading.Event(), socket.getaddrinfo

        def getaddrinfo(*arguments):
            entered.set()
            forked.wait()
            return look_up(*arguments)

        socket.getaddrinfo = getaddrinfo
        producer.produce("orders", "parent")
        entered.wait()
        if os.fork() == 0:
            os._exit(0)
        forked.set()
        os.wait()
    """
    _, logged = run_script(cluster.bootstrap.replace("127.0.0.1", "localhost"), source)
    assert "forked while a callback or DNS lookup blocked" in logged and cluster.values("orders") == ["parent"]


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
    source = 'exit_wait.TIMEOUT_MS = 100; producer.produce("orders", 1)'
    assert "exiting: 1 records were not acknowledged" in run_script(refusing_address, source)[1]


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_process_pool_flushes_when_it_shuts_down(cluster, method):
    source = """
        import concurrent.futures, multiprocessing

        def job(number):
            producer.produce("orders", number)

        if __name__ == "__main__":
            with concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context(%r)) as pool:
                list(pool.map(job, range(20)))
    """
    assert run_script(cluster.brokers, source % method) == ("", "")
    assert sorted(cluster.values("orders")) == list(range(20))


@pytest.mark.parametrize("first", [["main"], []])
def test_multiprocessing_child_flushes_after_its_last_thread(cluster, first):
    source = """
        import multiprocessing, threading

        def late():
            threading.main_thread().join()
            producer.flush()
            producer.produce("orders", "thread")

        def child():
            for value in %r:
                producer.produce("orders", value)
            threading.Thread(target=late).start()

        multiprocessing.get_context("fork").Process(target=child).start()
    """
    assert run_script(cluster.brokers, source % first) == ("", "")
    assert cluster.values("orders") == [*first, "thread"]


def test_child_of_a_fork_without_hooks_flushes_and_exits(cluster):
    """uWSGI forks like this. The parent has looked up a host name, and has a pending record."""
    source = """
        import ctypes, time

        def is_idle(frame):
            return frame.f_code.co_name in ("select", "_wait_for_calls", "<module>")

        producer.produce("orders", "connected")
        producer.flush()
        producer.produce("orders", "parent")
        # A thread that is waiting for the GIL makes any such child hang, so none may wake up during the fork.
        kiel.metrics.loop_delay.LOOK_SECONDS = 3600
        producer.metrics()
        while time.sleep(0.1) or not all(map(is_idle, sys._current_frames().values())):
            pass
        if ctypes.PyDLL(None).fork() == 0:
            producer.produce("orders", "child")
            sys.exit()
        assert os.wait()[1] == 0
    """
    assert run_script(cluster.bootstrap.replace("127.0.0.1", "localhost"), source) == ("", "")
    assert cluster.values("orders") == ["connected", "child", "parent"]


def test_uwsgi_without_threads_raises_an_error_that_names_the_option(refusing_address):
    """Since 2.0.27, uWSGI always runs threads."""
    source = """
        import types
        sys.modules["uwsgi"] = types.SimpleNamespace(has_threads=0)
        try:
            producer.produce("orders", 1)
        except kiel.UsageError as error:
            print(error)
    """
    assert "enable-threads" in run_script(refusing_address, source)[0]


def test_span_starts_in_the_caller_and_ends_with_the_record(cluster):
    source = """
        from opentelemetry import trace
        from opentelemetry.sdk.trace import TracerProvider, export
        from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

        spans, provider = InMemorySpanExporter(), TracerProvider()
        provider.add_span_processor(export.SimpleSpanProcessor(spans))
        trace.set_tracer_provider(provider)
        cluster("broker_down")
        with trace.get_tracer("shop").start_as_current_span("request"):
            producer.produce("orders", 1)
        producer.produce("orders", 2)
        cluster("broker_up")
        producer.flush()
        request, send = spans.get_finished_spans()
        assert send.parent == request.context and send.start_time < request.end_time
        print("%032x-%016x" % (send.context.trace_id, send.context.span_id), send.attributes["messaging.kafka.offset"])
    """
    ids, offset = run_script(cluster.brokers, source, cluster=cluster)[0].split()
    traced, untraced = cluster.records("orders")
    assert ids.encode() in dict(traced.headers)["traceparent"] and offset == "0" and untraced.headers == []
