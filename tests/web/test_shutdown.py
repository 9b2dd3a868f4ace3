"""Graceful shutdown with kiel.run_until_stopped: work in progress finishes, and no new work starts."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import time
import types
from unittest import mock

import pytest
from tornado import httpclient, web
from tornado.httpserver import HTTPServer
from tornado.testing import bind_unused_port

import kiel
from kiel.runtime import clock
from kiel.shutdown import graceful_shutdown, sigterm_repeats
from kiel.shutdown.active_requests import ActiveRequests
from kiel.web import HealthHandler, RecordsLostError, shutdown
from tests.support import commands
from tests.support.kafka import free_ports
from tests.support.processing_helpers import member, total_committed
from tests.support.scripted import Never, ScriptedCluster
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("orders", 2)
    for group in "serving", "one", "other", "billing":
        kiel_cluster.create_topic("dlq.%s.orders" % group)
    return kiel_cluster.brokers


class Application:
    def __init__(self, brokers, directory, *extra_arguments):
        (self.port,) = free_ports(1)
        self._path = os.path.join(str(directory), "handled.txt")
        self._log = os.path.join(str(directory), "application.log")
        arguments = [",".join(brokers), str(self.port), self._path, *extra_arguments]
        with open(self._log, "wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "tests.web.graceful_shutdown_app", *arguments],
                stdout=log,
                stderr=log,
                env=commands.environment(str(directory)),
            )

    def lines(self):
        if not os.path.exists(self._path):
            return []
        with open(self._path) as lines:
            return lines.read().splitlines()

    def log(self):
        with open(self._log) as log:
            return log.read()

    async def get(self, query=""):
        response = await httpclient.AsyncHTTPClient().fetch("http://127.0.0.1:%d/%s" % (self.port, query))
        return response.code

    async def wait_until_serving(self):
        def get_while_running():
            assert self.process.poll() is None, self.log()
            return self.get()

        return await until(get_while_running, retry_on=OSError, interval=0.05, describe=self.log)


@contextlib.contextmanager
def running(*arguments):
    application = Application(*arguments)
    try:
        yield application
    finally:
        application.process.kill()
        application.process.wait()


async def send(brokers, count):
    async with kiel.Producer(brokers) as producer:
        await producer.produce_many("orders", range(count))


@pytest.mark.real_time
def test_shutdown_waits_for_requests_and_handlers(brokers, tmp_path):
    async def scenario():
        with running(brokers, tmp_path) as application:
            await application.wait_until_serving()
            await send(brokers, 20)
            await until(lambda: len(application.lines()) > 1)
            request = asyncio.ensure_future(application.get("?hold=1"))
            await until(lambda: "holding a request" in application.log(), interval=0.01)
            application.process.send_signal(signal.SIGTERM)
            assert await request == 200
            await until(lambda: application.process.poll() is not None)
            assert application.process.returncode == 0, application.log()
            started, done, ended = [
                [line for line in application.lines() if line.startswith(word)] for word in ("begun", "done", "ended")
            ]
            assert len(started) == len(done) > 0 and ended == ["ended"]
            with pytest.raises(OSError):
                await application.get()
            logged = [line for line in application.log().splitlines() if "kiel.shutdown" in line]
            assert "SIGTERM; shutting down with 1 requests" in logged[0]
            closed = [line.split(": ", 1)[1] for line in logged[1:3]]
            assert closed == ["ManagedConsumer of group serving: closed", "Producer: closed"]

    asyncio.run(scenario())


@pytest.mark.parametrize("signal_number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.real_time
def test_second_signal_exits_immediately(kiel_cluster, brokers, tmp_path, signal_number):
    async def scenario():
        with running(brokers, tmp_path) as application:
            await application.wait_until_serving()
            # process() has started once it handles that request's record.
            await until(application.lines)
            kiel_cluster.broker_down()
            request = asyncio.ensure_future(application.get("?hold=1"))
            await until(lambda: "holding a request" in application.log(), interval=0.01)
            application.process.send_signal(signal_number)
            await until(lambda: "shutting down with 1 requests" in application.log(), interval=0.01)
            if signal_number == signal.SIGTERM:
                await asyncio.sleep(sigterm_repeats.REPEAT_SECONDS)
            application.process.send_signal(signal_number)
            await until(lambda: application.process.poll() is not None)
            assert application.process.returncode == -signal_number
            with pytest.raises(httpclient.HTTPError):
                await request

    asyncio.run(scenario())


@pytest.mark.real_time
def test_child_processes_shut_down_when_parent_is_killed(brokers, tmp_path):
    async def scenario():
        with running(brokers, tmp_path, "fork") as application:
            await application.wait_until_serving()
            await until(lambda: "waiting for the parent" in application.log(), interval=0.01)
            application.process.kill()
            await until(lambda: application.lines().count("ended") == 2)
            assert application.log().count("the parent process exited") == 2

    asyncio.run(scenario())


def test_consumers_close_concurrently(brokers):
    started = []
    done = []
    closing = set()

    class Observed(kiel.ManagedConsumer):
        def close(self, *arguments, **options):
            closing.add(self)
            return super().close(*arguments, **options)

    async def handle(record):
        started.append(record)
        await until(lambda: len(closing) == 2)
        # close() needs a few event-loop iterations to stop dispatching records.
        for _ in range(20):
            await asyncio.sleep(0)
        done.append(record)

    async def scenario():
        consumers = [Observed(brokers, group, ["orders"], auto_offset_reset="earliest") for group in ("one", "other")]
        processing = [each.process(handle, concurrency=1) for each in consumers]
        await send(brokers, 20)
        await kiel.run_until_stopped(*consumers, until(lambda: len(started) == 2))
        await asyncio.gather(*processing)
        assert len(started) == len(done) == 2

    asyncio.run(scenario())


@pytest.mark.parametrize("server", [(), (None,)], ids=["left out", "None"])
def test_failed_task_starts_shutdown(kiel_cluster, server):
    async def fail():
        await asyncio.sleep(0.01)
        raise ValueError("it can't go on")

    async def scenario():
        producer = kiel.Producer(kiel_cluster.brokers)
        await producer.connect()
        with pytest.raises(ValueError, match="it can't go on"):
            await kiel.run_until_stopped(*server, producer, fail())
        with pytest.raises(kiel.ClosedError):
            producer.produce("orders", 1)
        with pytest.raises(kiel.ConfigurationError, match="accepts a server"):
            await kiel.run_until_stopped(None, "producer")

    asyncio.run(scenario())


def test_first_task_error_is_raised(brokers):
    async def read(consumer):
        while True:
            await consumer.consume("orders")

    async def fail():
        await asyncio.sleep(0.1)
        raise ValueError("the database is gone")

    async def scenario():
        async with kiel.SingleConsumer(brokers) as consumer:
            with pytest.raises(ValueError, match="the database is gone"):
                await kiel.run_until_stopped(consumer, read(consumer), fail())

    asyncio.run(scenario())


def test_task_cancelled_during_shutdown_is_not_an_error(brokers):
    async def scenario():
        consumer = member(brokers)
        ticking = asyncio.ensure_future(asyncio.sleep(1000))

        async def handle(record):
            os.kill(os.getpid(), signal.SIGTERM)
            await until(shutdown.is_shutting_down)
            ticking.cancel()

        await send(brokers, 1)
        await kiel.run_until_stopped(consumer, consumer.process(handle), ticking)
        assert ticking.cancelled()

    asyncio.run(scenario())


def test_consuming_task_finishes_delivered_records(kiel_cluster, brokers, monkeypatch):
    for name in "ACKNOWLEDGE_WAIT_SECONDS", "TASK_GRACE_SECONDS":
        monkeypatch.setattr(graceful_shutdown, name, 1000)
    kiel_cluster.create_topic("bills")
    billed = []

    async def scenario():
        consumer = member(brokers)
        producer = kiel.Producer(brokers)

        async def bill():
            async for order in consumer.records("orders"):
                if len(billed) == 2:
                    os.kill(os.getpid(), signal.SIGTERM)
                    await until(lambda: consumer.paused("orders"))
                await producer.produce("bills", order.value)
                billed.append(order.value)
            await producer.produce("bills", "that is all")
            billed.append("that is all")

        async with consumer, producer:
            await send(brokers, 10)
            await kiel.run_until_stopped(consumer, producer, bill(), timeout_ms=10**6)
        assert len(billed) == 4 and billed[-1] == "that is all"
        assert await total_committed(brokers) == 3

    asyncio.run(scenario())


@pytest.mark.parametrize("acknowledges", [False, True])
def test_shutdown_waits_for_record_acknowledgement_or_timeout(brokers, caplog, logbook, monkeypatch, acknowledges):
    monkeypatch.setattr(graceful_shutdown, "ACKNOWLEDGE_WAIT_SECONDS", 1000 if acknowledges else 0.1)
    for name in "LOG_AFTER_SECONDS", "TASK_GRACE_SECONDS":
        monkeypatch.setattr(graceful_shutdown, name, 0.01)

    async def scenario():
        await send(brokers, 1)
        async with member(brokers) as consumer:

            async def work():
                while not await consumer.consume("orders"):
                    pass
                os.kill(os.getpid(), signal.SIGTERM)
                if acknowledges:
                    await until(lambda: "unacknowledged records of orders" in caplog.text)
                    consumer.acknowledge()
                await asyncio.sleep(1000)

            await kiel.run_until_stopped(consumer, work(), timeout_ms=10**6)
        if acknowledges:
            assert await total_committed(brokers) == 1
        else:
            logbook.expect("shutdown stopped waiting")

    asyncio.run(scenario())


def test_failed_task_does_not_delay_shutdown(brokers, logbook, monkeypatch):
    monkeypatch.setattr(graceful_shutdown, "ACKNOWLEDGE_WAIT_SECONDS", 1000)
    monkeypatch.setattr(graceful_shutdown, "TASK_GRACE_SECONDS", 0.05)

    async def fail(consumer):
        async for _ in consumer.records("orders"):
            raise ValueError("the database is gone")

    async def scenario():
        await send(brokers, 1)
        async with member(brokers) as consumer:
            with pytest.raises(ValueError, match="the database is gone"):
                await kiel.run_until_stopped(consumer, fail(consumer), asyncio.sleep(1000), timeout_ms=10**6)
        logbook.expect("shutdown stopped waiting")

    asyncio.run(scenario())


def test_keep_alive_connections_close_after_next_response():
    connections = set()

    class Quick(web.RequestHandler):
        async def get(self):
            connections.add(self.request.connection.stream)
            await asyncio.sleep(0.02)
            self.finish("answer")

    async def request_until_closed(port):
        """Send requests over one keep-alive connection, as a proxy does, until the server closes it."""
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        headers = b""
        while b"Connection: close" not in headers:
            writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            headers = await reader.readuntil(b"\r\n\r\n")
            assert await reader.readexactly(6) == b"answer"
        assert await reader.read() == b""
        writer.close()

    async def scenario():
        listener, port = bind_unused_port()
        server = HTTPServer(web.Application([("/", Quick)]))
        stop = asyncio.get_running_loop().create_future()
        server.add_socket(listener)
        running = asyncio.ensure_future(kiel.run_until_stopped(server, stop))
        clients = [asyncio.ensure_future(request_until_closed(port)) for _ in range(3)]
        await until(lambda: len(connections) == 3)
        stop.set_result(None)
        await asyncio.wait_for(asyncio.gather(running, *clients), 30)

    asyncio.run(scenario())


def test_in_flight_request_on_keep_alive_connection_finishes():
    async def scenario():
        started = asyncio.Event()

        class Slow(web.RequestHandler):
            async def get(self):
                self.write("answer")
                if self.get_query_argument("slowly", ""):
                    started.set()
                    await asyncio.sleep(0.5)

        listener, port = bind_unused_port()
        server = HTTPServer(web.Application([("/", Slow)]))
        stop = asyncio.get_running_loop().create_future()
        server.add_socket(listener)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await reader.readuntil(b"answer")
        # Let the server start waiting for the next request.
        await asyncio.sleep(0.1)
        running = asyncio.ensure_future(kiel.run_until_stopped(server, stop))
        await asyncio.sleep(0)
        writer.write(b"GET /?slowly=1 HTTP/1.1\r\nHost: x\r\n\r\n")
        await started.wait()
        stop.set_result(None)
        assert (await reader.read()).endswith(b"answer")
        await running
        writer.close()

    asyncio.run(scenario())


def test_stalled_upload_does_not_block_shutdown(logbook):
    async def scenario():
        started = []
        store = asyncio.Event()

        @web.stream_request_body
        class Upload(web.RequestHandler):
            async def data_received(self, chunk):
                started.append(chunk)
                await store.wait()

            def post(self):
                self.finish()

        listener, port = bind_unused_port()
        server = HTTPServer(web.Application([("/", Upload)]))
        stop = asyncio.get_running_loop().create_future()
        server.add_socket(listener)
        running = asyncio.ensure_future(kiel.run_until_stopped(server, stop, timeout_ms=500))
        clients = [await asyncio.open_connection("127.0.0.1", port) for _ in range(2)]
        for _, writer in clients:
            writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nbytes")
        await until(lambda: len(started) == 2)
        stop.set_result(None)
        done, _ = await asyncio.wait([running], timeout=10)
        assert done
        for reader, writer in clients:
            assert await reader.read() == b""
            writer.close()
        store.set()
        await until(lambda: not server._connections)

    asyncio.run(scenario())
    logbook.expect("waiting for 2 requests")


LOSING_APPLICATION = """
import asyncio, os, signal, kiel
from tests.support.scripted import ScriptedCluster

async def main():
    with ScriptedCluster() as cluster:
        async with kiel.Producer(cluster.addresses) as producer:
            cluster.brokers[0].down()
            for number in range(20):
                producer.try_produce("orders", number)
            asyncio.get_running_loop().call_soon(os.kill, os.getpid(), signal.SIGTERM)
            await kiel.run_until_stopped(producer, timeout_ms=100)

asyncio.run(main())
"""


@pytest.mark.real_time
def test_lost_records_cause_nonzero_exit_status(tmp_path):
    command = [sys.executable, "-c", LOSING_APPLICATION]
    result = subprocess.run(command, env=commands.environment(str(tmp_path)), capture_output=True, text=True)
    assert result.returncode == 1 and "RecordsLostError: 20 records" in result.stderr


def test_records_that_expire_before_close_count_as_lost(logbook):
    async def scenario():
        with ScriptedCluster() as cluster:
            cluster.topics = {"orders": {0: 1}}
            cluster.brokers[0].on("produce", Never())
            async with kiel.Producer(cluster.addresses, delivery_timeout_ms=50) as producer:
                # This one fails before the shutdown.
                await asyncio.wait([producer.produce("orders", 0)])

                class ProducesOnClose(kiel.SingleConsumer):
                    async def close(self, timeout_ms):
                        await asyncio.wait([producer.produce("orders", 1)])

                with pytest.raises(RecordsLostError) as caught:
                    await kiel.run_until_stopped(ProducesOnClose(cluster.addresses), producer, asyncio.sleep(0))
                assert caught.value.count == 1

    asyncio.run(scenario())
    logbook.expect("not acknowledged")


def test_stuck_consumer_leaves_time_for_producer_to_flush(monkeypatch):
    # The consumer gets only 60 ms. The rest of the timeout is long enough for the producer on any machine.
    monkeypatch.setattr(graceful_shutdown, "PRODUCERS_FRACTION", 0.999)

    async def scenario():
        class Stuck(kiel.SingleConsumer):
            async def close(self, timeout_ms):
                await sending

        with ScriptedCluster() as cluster:
            cluster.topics = {"orders": {0: 1}}
            async with kiel.Producer(cluster.addresses, linger_ms=100000) as producer:
                sending = producer.produce("orders", 1)
                await kiel.run_until_stopped(Stuck(cluster.addresses), producer, asyncio.sleep(0), timeout_ms=60000)
                assert sending.result().offset == 0

    asyncio.run(scenario())


def test_shutdown_delay_fails_readiness_and_keeps_serving(logbook):
    async def scenario():
        listener, port = bind_unused_port()
        server = HTTPServer(web.Application([("/(alive|ready)", HealthHandler, {"clients": []})]))
        server.add_socket(listener)
        fetch = httpclient.AsyncHTTPClient().fetch
        url = "http://127.0.0.1:%d/" % port

        async def probes():
            return [(await fetch(url + each, raise_error=False)).code for each in ("ready", "alive")]

        with pytest.raises(kiel.ConfigurationError, match="delay_ms must be less than timeout_ms"):
            await kiel.run_until_stopped(server, delay_ms=25000)
        running = asyncio.ensure_future(kiel.run_until_stopped(server, delay_ms=100000, timeout_ms=200000))
        assert await probes() == [200, 200]
        os.kill(os.getpid(), signal.SIGTERM)
        await until(shutdown.is_shutting_down)
        assert await probes() == [503, 200] and not running.done()
        loop = asyncio.get_running_loop()
        loop.time = lambda: time.monotonic() + 100
        await running
        with pytest.raises(ConnectionRefusedError):
            await fetch(url + "ready")

    asyncio.run(scenario())
    logbook.expect("503 GET /ready")


@pytest.mark.parametrize("missing", ["_connections", "_read_regex"])
def test_without_tornado_internals_shutdown_waits_until_deadline(missing):
    async def scenario():
        close = mock.AsyncMock()
        server = types.SimpleNamespace(close_all_connections=close)
        if missing == "_read_regex":
            server._connections = [types.SimpleNamespace(stream=object(), close=close)]
        requests = ActiveRequests(server)
        deadline = clock.now() + 0.4
        await requests.done(deadline)
        assert clock.now() >= deadline - 0.01
        await asyncio.gather(*requests.close())
        close.assert_awaited_once()

    asyncio.run(scenario())
