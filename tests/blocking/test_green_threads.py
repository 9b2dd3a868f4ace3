"""BlockingProducer under the monkey-patching of gevent and eventlet."""

import asyncio
import concurrent.futures
import contextlib
import threading

import pytest

from tests.blocking.support import require, run_script
from tests.support import certificates

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()\n",
    "eventlet": "import eventlet; eventlet.monkey_patch()\n",
}


@pytest.fixture(params=PATCHES)
def patch(request):
    require(request.param)
    return PATCHES[request.param]


@pytest.fixture
def tls_options(cluster, tmp_path):
    """The settings that reach the cluster through a proxy that terminates TLS."""

    async def copy(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while not reader.at_eof():
                writer.write(await reader.read(65536))

    async def relay(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            from_broker, to_broker = await asyncio.open_connection(*cluster.bootstrap.split(":"))
            await asyncio.gather(copy(reader, to_broker), copy(from_broker, writer))

    async def serve():
        context = certificates.server_context(authority.issue("broker"))
        with contextlib.closing(await asyncio.start_server(relay, "127.0.0.1", 0, ssl=context)) as server:
            port.set_result(server.sockets[0].getsockname()[1])
            await asyncio.wrap_future(stopped)

    authority = certificates.Authority(str(tmp_path))
    port = concurrent.futures.Future()
    stopped = concurrent.futures.Future()
    thread = threading.Thread(target=asyncio.run, args=(serve(),))
    thread.start()
    try:
        address_map = {cluster.bootstrap: "localhost:%d" % port.result(60)}
        yield dict(ssl_options={"ca_certs": authority.path}, address_map=address_map)
    finally:
        stopped.set_result(None)
        thread.join()


@pytest.mark.parametrize("is_imported_first", [False, True])
def test_green_threads_produce_over_tls_through_an_outage(cluster, patch, tls_options, is_imported_first):
    """Gunicorn's --preload imports the application before it patches."""
    source = """
        import threading, time
        producer = kiel.BlockingProducer(BROKERS, buffer_bytes=300000, **%r)

        def send(name):
            for number in range(20):
                sent = producer.produce("orders", [name, number, "x" * 20000])
            sent.result()

        producer.produce("orders", ["first", 0, "x" * 250000]).result()
        cluster("broker_down")
        threads = [threading.Thread(target=send, args=(name,)) for name in "abcde"]
        for each in threads:
            each.start()
        while not (producer.health()["state"] == "disconnected" and producer.health()["is_buffer_full"]):
            time.sleep(0.01)
        cluster("broker_up")
        for each in threads:
            each.join()
        producer.produce("orders", ["last", 0, ""])
    """
    prelude = "from kiel import BlockingProducer\n" * is_imported_first + patch
    _, logged = run_script(cluster.brokers, source % tls_options, prelude, cluster)
    assert "Traceback" not in logged
    stored = [(name, number) for name, number, _ in cluster.values("orders")]
    expected = [(name, number) for name in "abcde" for number in range(20)] + [("first", 0), ("last", 0)]
    assert sorted(stored, key=lambda each: each[0]) == expected


def test_other_green_threads_never_see_the_event_loop(cluster, patch):
    """The partitioners yield in the middle of their event loops' iterations."""
    source = """
        import asyncio, concurrent.futures, time

        def partitioner(key, partitions):
            loop = asyncio.get_running_loop()
            time.sleep(0.02)
            assert asyncio.get_running_loop() is loop
            return 0

        async def own_coroutine():
            task = asyncio.current_task()
            time.sleep(0.001)
            assert asyncio.current_task() is task

        producers = [kiel.BlockingProducer(BROKERS, partitioner=partitioner) for _ in range(2)]
        sent = [each.produce("orders", 1) for each in producers]
        while concurrent.futures.wait(sent, 0.001).not_done:
            assert asyncio._get_running_loop() is None
            asyncio.run(own_coroutine())
    """
    assert run_script(cluster.bootstrap.replace("127.0.0.1", "localhost"), source, patch) == ("", "")
    assert cluster.values("orders") == [1, 1]


def test_forked_child_does_not_continue_the_parents_green_threads(cluster, patch):
    source = """
        import time
        producer = kiel.BlockingProducer(BROKERS, linger_ms=200)
        producer.produce("orders", "connected").result()
        producer.produce("orders", "parent").add_done_callback(lambda _: print("callback", flush=True))
        producer.metrics()
        if os.fork() == 0:
            producer.produce("orders", "child").result()
            sys.exit()
        assert os.waitpid(-1, 0)[1] == 0
    """
    assert run_script(cluster.brokers, source, patch) == ("callback\n", "")
    assert sorted(cluster.values("orders")) == ["child", "connected", "parent"]


def test_multiprocessing_child_flushes(cluster, patch):
    source = """
        import multiprocessing
        child = multiprocessing.get_context("fork").Process(target=producer.produce, args=("orders", 1))
        child.start()
        child.join()
    """
    assert run_script(cluster.brokers, source, patch) == ("", "")
    assert cluster.values("orders") == [1]


def test_keyboard_interrupt_in_the_producers_green_thread_reaches_the_application(cluster, patch):
    source = """
        import asyncio, signal, time

        def partitioner(key, partitions):
            asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGINT)
            return 0

        signal.signal(signal.SIGINT, signal.default_int_handler)
        producer = kiel.BlockingProducer(BROKERS, partitioner=partitioner)
        try:
            producer.produce("orders", 1)
            time.sleep(60)
        except KeyboardInterrupt:
            print("interrupted")
    """
    assert run_script(cluster.brokers, source, patch) == ("interrupted\n", "")
    assert cluster.values("orders") == [1]
