"""kiel.run_until_stopped: what was accepted is finished, and the rest is left to others."""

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
from kiel import clock
from kiel.web import HealthHandler, RecordsLostError, shutdown
from kiel.web.active_requests import ActiveRequests
from tests.support import commands
from tests.support.handling import committed, member, until
from tests.support.kafka import free_ports
from tests.support.scripted import Never, ScriptedCluster


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("orders", 2)
    for group in "serving", "one", "other", "billing":
        kiel_cluster.create_topic("dlq.%s.orders" % group)
    return kiel_cluster.brokers


class Application:
    def __init__(self, brokers, directory, *more):
        (self.port,) = free_ports(1)
        self._path = os.path.join(str(directory), "handled.txt")
        self._log = os.path.join(str(directory), "application.log")
        arguments = [",".join(brokers), str(self.port), self._path, *more]
        with open(self._log, "wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "tests.support.web_application", *arguments],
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
        answer = await httpclient.AsyncHTTPClient().fetch("http://127.0.0.1:%d/%s" % (self.port, query))
        return answer.code

    async def is_up(self):
        end = time.monotonic() + 60
        while True:
            with contextlib.suppress(OSError):
                return await self.get()
            assert time.monotonic() < end and self.process.poll() is None, self.log()
            await asyncio.sleep(0.05)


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


def test_shutdown_waits_for_requests_and_handlers(brokers, tmp_path):
    async def scene():
        with running(brokers, tmp_path) as application:
            await application.is_up()
            await send(brokers, 20)
            await until(lambda: len(application.lines()) > 1)
            asked = asyncio.ensure_future(application.get("?hold=1"))
            await until(lambda: "holding a request" in application.log())
            application.process.send_signal(signal.SIGTERM)
            assert await asked == 200
            await until(lambda: application.process.poll() is not None)
            assert application.process.returncode == 0, application.log()
            begun, done, ended = [
                [line for line in application.lines() if line.startswith(word)] for word in ("begun", "done", "ended")
            ]
            assert len(begun) == len(done) > 0 and ended == ["ended"]
            with pytest.raises(OSError):
                await application.get()
            logged = [line for line in application.log().splitlines() if "kiel.web.shutdown" in line]
            assert "SIGTERM; shutting down with 1 requests" in logged[0]
            assert [line.split(": ", 1)[1] for line in logged[1:3]] == ["ManagedConsumer: closed", "Producer: closed"]

    asyncio.run(scene())


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_second_signal_exits_immediately(kiel_cluster, brokers, tmp_path, number):
    async def scene():
        with running(brokers, tmp_path) as application:
            await application.is_up()
            # process() has started once it handles that request's record.
            await until(application.lines)
            kiel_cluster.broker_down()
            asked = asyncio.ensure_future(application.get("?hold=1"))
            await until(lambda: "holding a request" in application.log())
            application.process.send_signal(number)
            await until(lambda: "shutting down with 1 requests" in application.log())
            application.process.send_signal(number)
            await until(lambda: application.process.poll() is not None)
            assert application.process.returncode == -number
            with pytest.raises(httpclient.HTTPError):
                await asked

    asyncio.run(scene())


def test_children_end_when_their_parent_is_killed(brokers, tmp_path):
    async def scene():
        with running(brokers, tmp_path, "fork") as application:
            await application.is_up()
            await until(lambda: "waiting for the parent" in application.log())
            application.process.kill()
            await until(lambda: application.lines().count("ended") == 2)
            assert application.log().count("the parent process exited") == 2

    asyncio.run(scene())


def test_consumers_close_concurrently(brokers):
    begun = []
    done = []
    closing = set()

    class Observed(kiel.ManagedConsumer):
        def close(self, *arguments, **options):
            closing.add(self)
            return super().close(*arguments, **options)

    async def handle(record):
        begun.append(record)
        await until(lambda: len(closing) == 2)
        # close() needs a few event-loop iterations to stop dispatching records.
        for _ in range(20):
            await asyncio.sleep(0)
        done.append(record)

    async def scene():
        consumers = [Observed(brokers, group, ["orders"], auto_offset_reset="earliest") for group in ("one", "other")]
        working = [each.process(handle, concurrency=1) for each in consumers]
        await send(brokers, 20)
        await kiel.run_until_stopped(*consumers, until(lambda: len(begun) == 2))
        await asyncio.gather(*working)
        assert len(begun) == len(done) == 2

    asyncio.run(scene())


@pytest.mark.parametrize("server", [(), (None,)], ids=["left out", "None"])
def test_failed_task_starts_shutdown(kiel_cluster, server):
    async def fail():
        await asyncio.sleep(0.01)
        raise ValueError("it can't go on")

    async def scene():
        producer = kiel.Producer(kiel_cluster.brokers)
        await producer.connect()
        with pytest.raises(ValueError, match="it can't go on"):
            await kiel.run_until_stopped(*server, producer, fail())
        with pytest.raises(kiel.ClosedError):
            producer.produce("orders", 1)
        with pytest.raises(kiel.ConfigurationError, match="accepts a server"):
            await kiel.run_until_stopped(None, "producer")

    asyncio.run(scene())


def test_first_task_error_is_raised(brokers):
    async def read(consumer):
        while True:
            await consumer.consume("orders")

    async def fail():
        await asyncio.sleep(0.1)
        raise ValueError("the database is gone")

    async def scene():
        async with kiel.SingleConsumer(brokers) as consumer:
            with pytest.raises(ValueError, match="the database is gone"):
                await kiel.run_until_stopped(consumer, read(consumer), fail())

    asyncio.run(scene())


def test_task_cancelled_during_shutdown_is_no_error(brokers):
    async def scene():
        consumer = member(brokers)
        ticking = asyncio.ensure_future(asyncio.sleep(1000))

        async def handle(record):
            os.kill(os.getpid(), signal.SIGTERM)
            await until(shutdown.is_shutting_down)
            ticking.cancel()

        await send(brokers, 1)
        await kiel.run_until_stopped(consumer, consumer.process(handle), ticking)
        assert ticking.cancelled()

    asyncio.run(scene())


def test_consuming_task_finishes_delivered_records(kiel_cluster, brokers, monkeypatch):
    for name in "RECORDS_SECONDS", "PARTS_SECONDS":
        monkeypatch.setattr(shutdown, name, 1000)
    kiel_cluster.create_topic("bills")
    billed = []

    async def scene():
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
        assert await committed(brokers) == 3

    asyncio.run(scene())


@pytest.mark.parametrize("acknowledges", [False, True])
def test_wait_ends_at_acknowledgement_or_timeout(brokers, caplog, monkeypatch, acknowledges):
    monkeypatch.setattr(shutdown, "RECORDS_SECONDS", 1000 if acknowledges else 0.1)
    for name in "MOMENT_SECONDS", "PARTS_SECONDS":
        monkeypatch.setattr(shutdown, name, 0.01)

    async def scene():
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
            assert await committed(brokers) == 1

    asyncio.run(scene())


def test_failed_task_does_not_delay_shutdown(brokers, monkeypatch):
    monkeypatch.setattr(shutdown, "RECORDS_SECONDS", 1000)
    monkeypatch.setattr(shutdown, "PARTS_SECONDS", 0.05)

    async def fail(consumer):
        async for _ in consumer.records("orders"):
            raise ValueError("the database is gone")

    async def scene():
        await send(brokers, 1)
        async with member(brokers) as consumer:
            with pytest.raises(ValueError, match="the database is gone"):
                await kiel.run_until_stopped(consumer, fail(consumer), asyncio.sleep(1000), timeout_ms=10**6)

    asyncio.run(scene())


def test_keep_alive_connections_close_after_next_response():
    connections = set()

    class Quick(web.RequestHandler):
        async def get(self):
            connections.add(self.request.connection.stream)
            await asyncio.sleep(0.02)
            self.finish("answer")

    async def ask_on(port):
        """What a proxy does that has one connection to the server; gives the headers of the last answer."""
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        headers = b""
        while b"Connection: close" not in headers:
            writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            headers = await reader.readuntil(b"\r\n\r\n")
            assert await reader.readexactly(6) == b"answer"
        assert await reader.read() == b""
        writer.close()

    async def scene():
        listener, port = bind_unused_port()
        server = HTTPServer(web.Application([("/", Quick)]))
        over = asyncio.get_running_loop().create_future()
        server.add_socket(listener)
        running = asyncio.ensure_future(kiel.run_until_stopped(server, over))
        asking = [asyncio.ensure_future(ask_on(port)) for _ in range(3)]
        await until(lambda: len(connections) == 3)
        over.set_result(None)
        await asyncio.wait_for(asyncio.gather(running, *asking), 30)

    asyncio.run(scene())


def test_request_on_keep_alive_connection_finishes():
    async def scene():
        begun = asyncio.Event()

        class Slow(web.RequestHandler):
            async def get(self):
                self.write("answer")
                if self.get_query_argument("slowly", ""):
                    begun.set()
                    await asyncio.sleep(0.5)

        listener, port = bind_unused_port()
        server = HTTPServer(web.Application([("/", Slow)]))
        over = asyncio.get_running_loop().create_future()
        server.add_socket(listener)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await reader.readuntil(b"answer")
        # (The server waits for the next request by then.)
        await asyncio.sleep(0.1)
        running = asyncio.ensure_future(kiel.run_until_stopped(server, over))
        await asyncio.sleep(0)
        writer.write(b"GET /?slowly=1 HTTP/1.1\r\nHost: x\r\n\r\n")
        await begun.wait()
        over.set_result(None)
        assert (await reader.read()).endswith(b"answer")
        await running
        writer.close()

    asyncio.run(scene())


def test_stalled_upload_does_not_block_shutdown(logbook):
    async def scene():
        begun = []
        store = asyncio.Event()

        @web.stream_request_body
        class Upload(web.RequestHandler):
            async def data_received(self, chunk):
                begun.append(chunk)
                await store.wait()

            def post(self):
                self.finish()

        listener, port = bind_unused_port()
        server = HTTPServer(web.Application([("/", Upload)]))
        over = asyncio.get_running_loop().create_future()
        server.add_socket(listener)
        running = asyncio.ensure_future(kiel.run_until_stopped(server, over, timeout_ms=500))
        clients = [await asyncio.open_connection("127.0.0.1", port) for _ in range(2)]
        for _, writer in clients:
            writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nbytes")
        await until(lambda: len(begun) == 2)
        over.set_result(None)
        ended, _ = await asyncio.wait([running], timeout=10)
        assert ended
        for reader, writer in clients:
            assert await reader.read() == b""
            writer.close()
        store.set()
        await until(lambda: not server._connections)

    asyncio.run(scene())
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


def test_lost_records_give_nonzero_exit(tmp_path):
    command = [sys.executable, "-c", LOSING_APPLICATION]
    ended = subprocess.run(command, env=commands.environment(str(tmp_path)), capture_output=True, text=True)
    assert ended.returncode == 1 and "RecordsLostError: 20 records" in ended.stderr


def test_records_that_expire_before_close_count_as_lost(logbook):
    async def scene():
        with ScriptedCluster() as cluster:
            cluster.topics = {"orders": {0: 1}}
            cluster.brokers[0].on("produce", Never())
            async with kiel.Producer(cluster.addresses, delivery_timeout_ms=50) as producer:
                # This one fails before the shutdown.
                await asyncio.wait([producer.produce("orders", 0)])

                class LastWords(kiel.SingleConsumer):
                    async def close(self, timeout_ms):
                        await asyncio.wait([producer.produce("orders", 1)])

                with pytest.raises(RecordsLostError) as caught:
                    await kiel.run_until_stopped(LastWords(cluster.addresses), producer, asyncio.sleep(0))
                assert caught.value.count == 1

    asyncio.run(scene())
    logbook.expect("not acknowledged")


def test_stuck_consumer_leaves_producer_its_time(monkeypatch):
    # The consumer gets 60 ms of a timeout that no machine is too slow for.
    monkeypatch.setattr(shutdown, "SHARE_OF_PRODUCERS", 0.999)

    async def scene():
        class Stuck(kiel.SingleConsumer):
            async def close(self, timeout_ms):
                await sending

        with ScriptedCluster() as cluster:
            cluster.topics = {"orders": {0: 1}}
            async with kiel.Producer(cluster.addresses, linger_ms=100000) as producer:
                sending = producer.produce("orders", 1)
                await kiel.run_until_stopped(Stuck(cluster.addresses), producer, asyncio.sleep(0), timeout_ms=60000)
                assert sending.result().offset == 0

    asyncio.run(scene())


def test_delay_fails_readiness_and_keeps_serving(logbook):
    async def scene():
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

    asyncio.run(scene())
    logbook.expect("503 GET /ready")


@pytest.mark.parametrize("missing", ["_connections", "_read_regex"])
def test_without_tornado_internals_requests_get_their_full_time(missing):
    async def scene():
        close = mock.AsyncMock()
        server = types.SimpleNamespace(close_all_connections=close)
        if missing == "_read_regex":
            server._connections = [types.SimpleNamespace(stream=object(), close=close)]
        requests = ActiveRequests(server)
        end = clock.now() + 0.4
        await requests.done(end)
        assert clock.now() >= end - 0.01
        await requests.close(end + 60)
        close.assert_awaited_once()

    asyncio.run(scene())
