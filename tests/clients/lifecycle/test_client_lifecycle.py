"""Client lifecycle under asyncio: reconnecting, other event loops, ``async with``, and a missing close()."""

import asyncio
import contextlib
import datetime
import gc
import os
import subprocess
import sys
import threading
import warnings

import pytest
from tornado import gen, ioloop
from tornado.ioloop import IOLoop

from kiel import ManagedConsumer, Producer, SingleConsumer
from kiel.exc import NoBrokersError, RecordsLostError, UsageError
from tests.support.clients import REAL_BROKER_TIMEOUTS
from tests.support.consuming import open_files
from tests.support.scripted import Late, Never, ScriptedCluster
from tests.support.waiting import block_until

TIMEOUTS = {name: value for name, value in REAL_BROKER_TIMEOUTS.items() if name != "max_wait_time"}

# The embedded cluster (the fixture) runs in its own thread. A scripted cluster runs on the test's event loop.
CLIENT_FACTORIES = [
    lambda brokers: Producer(brokers, **TIMEOUTS),
    lambda brokers: SingleConsumer(brokers, **REAL_BROKER_TIMEOUTS),
    lambda brokers: ManagedConsumer(brokers, "g", ["events"], auto_offset_reset="earliest", **REAL_BROKER_TIMEOUTS),
]
each_client = pytest.mark.parametrize(
    "create_client", CLIENT_FACTORIES, ids=["Producer", "SingleConsumer", "ManagedConsumer"]
)


def scripted():
    cluster = ScriptedCluster(brokers=1)
    cluster.topics = {"events": {0: 1}}
    return cluster


async def use(client):
    if isinstance(client, Producer):
        return await client.produce("events", "one")
    return await client.consume("events")


def check_files_closed(before):
    """Check that at most `before` files are open, after waiting for the cluster to close its own sockets."""
    block_until(open_files, accept=lambda count: count <= before, interval=0.01)


@each_client
def test_async_with_closes_client_and_its_sockets(cluster, create_client):
    async def main():
        async with create_client(cluster.brokers) as client:
            await use(client)
        assert client.closing

    before = open_files()
    asyncio.run(main())
    check_files_closed(before)


def test_async_with_flushes_lingering_records_on_exit(cluster):
    async def main():
        async with Producer(cluster.brokers, linger_ms=10000) as producer:
            for number in range(10):
                producer.produce("events", number)

    asyncio.run(main())
    assert cluster.values("events") == list(range(10))


@each_client
def test_connect_can_be_retried_after_cancellation(create_client):
    async def main():
        with scripted() as cluster:
            client = create_client(cluster.addresses)
            cluster.brokers[0].on("connect", Never())
            for _ in range(2):
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(client.connect(), 0.2)
            assert client.cluster is None or client.cluster.stopped
            cluster.brokers[0].on("connect", None)
            await client.connect()
            await use(client)
            await client.connect()
            await client.close()

    asyncio.run(main())


def test_connect_can_be_retried_after_failure_but_not_after_close(logbook):
    async def main():
        with scripted() as cluster:
            client = Producer(cluster.addresses, **TIMEOUTS)
            cluster.brokers[0].down()
            with pytest.raises(NoBrokersError):
                await client.connect()
            cluster.brokers[0].up()
            await client.connect()
            await client.close()
            with pytest.raises(UsageError):
                await client.connect()

    asyncio.run(main())
    logbook.expect("no broker could be reached")


def test_connect_after_caller_timeout_shares_pending_attempt():
    """gen.with_timeout() cancels nothing, so the connection attempt continues."""

    async def main():
        with scripted() as cluster:
            client = Producer(cluster.addresses, **TIMEOUTS)
            cluster.brokers[0].on("connect", Late(0.3))
            with pytest.raises(gen.TimeoutError):
                await gen.with_timeout(datetime.timedelta(seconds=0.1), client.connect())
            both = [client.connect(), client.connect()]
            both[0].cancel()
            await both[1]
            assert len(cluster.seen("api_versions")) == 1
            await client.connect()
            await client.close()

    asyncio.run(main())


def test_connect_can_be_called_before_event_loop_runs(cluster):
    async def main():
        await connecting
        await use(client)
        await client.close()

    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    try:
        client = Producer(cluster.brokers, **TIMEOUTS)
        connecting = client.connect()
        loop.run_until_complete(main())
    finally:
        asyncio.set_event_loop(None)
        loop.close()


def test_close_in_forked_child_succeeds_and_does_not_affect_parent(cluster, virtual_clock):
    """The parent's connections and buffered records stay intact."""
    virtual_clock.allow_threads_and_processes()

    async def main():
        async with Producer(cluster.brokers, linger_ms=300, **TIMEOUTS) as producer:
            sent = producer.produce("events", 1)
            with warnings.catch_warnings():
                # The embedded cluster has threads in this process, and no event loop runs in the child.
                warnings.simplefilter("ignore", DeprecationWarning)
                child = os.fork()
                if not child:
                    code = 1
                    try:
                        ended = producer.close()
                        code = 0 if ended.done() and ended.exception() is None else 1
                    finally:
                        os._exit(code)
            assert os.waitpid(child, 0)[1] == 0
            assert (await sent).offset == 0

    asyncio.run(main())
    assert cluster.values("events") == [1]


@each_client
def test_use_on_another_event_loop_raises_and_close_releases_sockets(cluster, create_client):
    client = create_client(cluster.brokers)
    before = open_files()

    async def first():
        await client.connect()
        await use(client)

    async def second():
        with pytest.raises(UsageError, match="another event loop"):
            await use(client)
        await client.close()
        with pytest.raises(UsageError):
            client.check_usable()
        await client.close()

    asyncio.run(first())
    asyncio.run(second())
    check_files_closed(before)


@each_client
@pytest.mark.real_time
def test_use_from_another_thread_raises_but_close_succeeds(cluster, create_client):
    client = create_client(cluster.brokers)
    ready = threading.Event()
    end = []

    def run_loop():
        async def main():
            end.append((asyncio.get_running_loop(), asyncio.Event()))
            await client.connect()
            await use(client)
            ready.set()
            await end[0][1].wait()

        asyncio.run(main())

    thread = threading.Thread(target=run_loop)
    thread.start()
    assert ready.wait(60)

    async def use_from_other_thread():
        with pytest.raises(UsageError, match="another event loop"):
            await use(client)
        await client.close()
        assert client.closing and client.cluster.stopped

    try:
        with pytest.raises(UsageError, match="another event loop"):
            client.check_usable()
        asyncio.run(use_from_other_thread())
    finally:
        end[0][0].call_soon_threadsafe(end[0][1].set)
        thread.join(60)


def test_close_reports_records_left_on_closed_event_loop(cluster, logbook):
    producer = Producer(cluster.brokers, linger_ms=10000)

    async def main():
        await producer.connect()
        producer.produce("events", 1)
        producer.produce("events", 2)

    async def later():
        with pytest.raises(RecordsLostError, match="at least 2 records"):
            await producer.close()

    # asyncio.run() would flush the records.
    loop = asyncio.new_event_loop()
    loop.run_until_complete(main())
    loop.close()
    asyncio.run(later())
    logbook.expect("2 unacknowledged records may be lost")


PROGRAM = """
import asyncio, sys, kiel
from kiel.runtime import exit_wait
from tornado.ioloop import IOLoop

exit_wait.NOTICE_SECONDS = 60  # for a busy machine
if "outage" in sys.argv:
    exit_wait.TIMEOUT_MS = 300

async def main():
    producer = kiel.Producer(sys.argv[1])
    await producer.connect()
    for number in range(10):
        producer.produce("events", number)
    if "flush" in sys.argv:
        await producer.flush()

if "tornado" in sys.argv:
    IOLoop(make_current=False).run_sync(main)
else:
    asyncio.run(main())
"""


def run_without_close(cluster, *arguments):
    """Run a program that produces ten records and exits without close(). Return its output."""
    command = [sys.executable, "-c", PROGRAM, cluster.bootstrap] + list(arguments)
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=100)
    assert result.returncode == 0
    return result.stdout


@pytest.mark.parametrize("arguments", [[], ["flush"], ["tornado"]])
@pytest.mark.real_time
def test_program_that_exits_without_close_delivers_its_records(cluster, arguments):
    assert run_without_close(cluster, *arguments) == ""
    assert len(cluster.values("events")) == 10


@pytest.mark.slow
@pytest.mark.real_time
def test_program_exits_with_warning_when_records_are_never_acknowledged(cluster):
    cluster.push_errors("produce", ["REQUEST_TIMED_OUT"] * 1000)
    assert run_without_close(cluster, "outage").startswith("10 unacknowledged records may be lost")


def test_garbage_collected_open_client_emits_resource_warning(cluster):
    async def main():
        await Producer(cluster.brokers).connect()

    async def later():
        """Tornado keeps a reference to the previous event loop until another one is created."""
        IOLoop.current()

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        asyncio.run(main())
        asyncio.run(later())
        gc.collect()
    assert [str(each.message) for each in caught if each.category is ResourceWarning and "Producer" in str(each)] == [
        "a Producer was garbage-collected without close()"
    ]


def test_connect_succeeds_before_any_event_loop_exists(cluster):
    asyncio.set_event_loop(None)
    client = Producer(cluster.brokers, **TIMEOUTS)
    connecting = client.connect()
    with contextlib.closing(ioloop.IOLoop.current()) as loop:
        loop.run_sync(lambda: connecting)
        assert loop.run_sync(lambda: client.produce("events", 1)).offset == 0
        loop.run_sync(client.close)
    asyncio.set_event_loop(None)
