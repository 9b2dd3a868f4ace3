"""The life of a client under asyncio: connected again, on another loop, by ``async with``, or never closed."""

import asyncio
import contextlib
import datetime
import gc
import os
import subprocess
import sys
import threading
import time
import warnings

import pytest
import tornado
from tornado import gen, ioloop
from tornado.ioloop import IOLoop

from kiel import ManagedConsumer, Producer, SingleConsumer
from kiel.exc import NoBrokersError, UsageError
from tests.support.clients import REAL
from tests.support.consuming import open_files
from tests.support.scripted import Late, Never, ScriptedCluster

TIMES = {name: value for name, value in REAL.items() if name != "max_wait_time"}

# An embedded cluster (the fixture) lives in a thread of its own, a scripted one on the loop of the test.
KINDS = [
    lambda brokers: Producer(brokers, **TIMES),
    lambda brokers: SingleConsumer(brokers, **REAL),
    lambda brokers: ManagedConsumer(brokers, "g", ["events"], auto_offset_reset="earliest", **REAL),
]
of_each_kind = pytest.mark.parametrize("make", KINDS, ids=["Producer", "SingleConsumer", "ManagedConsumer"])


def scripted():
    cluster = ScriptedCluster(brokers=1)
    cluster.topics = {"events": {0: 1}}
    return cluster


async def use(client):
    if isinstance(client, Producer):
        return await client.produce("events", "one")
    return await client.consume("events")


def is_given_back(before):
    """Whether no more files are open than before. (Those of the cluster's side are closed a moment later.)"""
    end = time.time() + 30
    while open_files() > before and time.time() < end:
        time.sleep(0.01)
    return open_files() <= before


@of_each_kind
def test_async_with(cluster, make):
    async def main():
        async with make(cluster.brokers) as client:
            await use(client)
        assert client.closing

    before = open_files()
    asyncio.run(main())
    assert is_given_back(before)


def test_what_async_with_has_produced_arrives(cluster):
    async def main():
        async with Producer(cluster.brokers, linger_ms=10000) as producer:
            for number in range(10):
                producer.produce("events", number)

    asyncio.run(main())
    assert cluster.values("events") == list(range(10))


@of_each_kind
def test_a_connect_that_was_cancelled_can_be_made_again(make):
    async def main():
        with scripted() as cluster:
            client = make(cluster.addresses)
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


def test_a_connect_that_failed_can_be_made_again(logbook):
    async def main():
        with scripted() as cluster:
            client = Producer(cluster.addresses, **TIMES)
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


def test_who_has_waited_too_long_finds_it_connected():
    """gen.with_timeout() cancels nothing, so the attempt goes on."""

    async def main():
        with scripted() as cluster:
            client = Producer(cluster.addresses, **TIMES)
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


def test_a_client_that_connects_before_its_loop_runs(cluster):
    async def main():
        await connecting
        await use(client)
        await client.close()

    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    try:
        client = Producer(cluster.brokers, **TIMES)
        connecting = client.connect()
        loop.run_until_complete(main())
    finally:
        asyncio.set_event_loop(None)
        loop.close()


def test_in_a_forked_child_it_is_closed_without_a_word(cluster):
    """What is the parent's stays as it is."""

    async def main():
        async with Producer(cluster.brokers, linger_ms=300, **TIMES) as producer:
            sent = producer.produce("events", 1)
            with warnings.catch_warnings():
                # (The embedded cluster has threads in this process, and in the child no loop runs.)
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


@of_each_kind
def test_on_another_loop_it_says_so_and_gives_its_sockets_back(cluster, make):
    client = make(cluster.brokers)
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
    assert is_given_back(before)


@of_each_kind
def test_in_another_thread_it_is_closed_where_it_lives(cluster, make):
    client = make(cluster.brokers)
    ready = threading.Event()
    end = []

    def live():
        async def main():
            end.append((asyncio.get_running_loop(), asyncio.Event()))
            await client.connect()
            await use(client)
            ready.set()
            await end[0][1].wait()

        asyncio.run(main())

    thread = threading.Thread(target=live)
    thread.start()
    assert ready.wait(60)

    async def elsewhere():
        with pytest.raises(UsageError, match="another event loop"):
            await use(client)
        await client.close()
        assert client.closing and client.cluster.stopped

    try:
        with pytest.raises(UsageError, match="another event loop"):
            client.check_usable()
        asyncio.run(elsewhere())
    finally:
        end[0][0].call_soon_threadsafe(end[0][1].set)
        thread.join(60)


def test_what_was_produced_on_a_loop_that_has_ended_is_said_to_be_lost(cluster, logbook):
    producer = Producer(cluster.brokers, linger_ms=10000)

    async def main():
        await producer.connect()
        producer.produce("events", 1)
        producer.produce("events", 2)

    async def later():
        await producer.close()

    # (asyncio.run would have them sent.)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(main())
    loop.close()
    asyncio.run(later())
    logbook.expect("2 unacknowledged records may be lost")


PROGRAM = """
import asyncio, sys, kiel
from tornado.ioloop import IOLoop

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


def end_without_close(cluster, *arguments):
    """What such a program says; it has produced ten records."""
    command = [sys.executable, "-c", PROGRAM, cluster.bootstrap] + list(arguments)
    ended = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=30)
    assert ended.returncode == 0
    return ended.stdout


@pytest.mark.parametrize("arguments", [[], ["flush"], ["flush", "tornado"]])
def test_a_program_that_ends_without_close(cluster, arguments):
    assert end_without_close(cluster, *arguments) == ""
    assert len(cluster.values("events")) == 10


def test_a_loop_of_tornado_can_not_be_held_up(cluster):
    # Tornado 5 configures logging when its loop starts.
    prefix = "WARNING:kiel.clients.producer:" if tornado.version_info < (6,) else ""
    assert end_without_close(cluster, "tornado").startswith(prefix + "10 unacknowledged records may be lost")
    assert cluster.values("events") == []


@pytest.mark.slow
def test_a_program_ends_though_its_records_are_not_taken(cluster):
    cluster.push_errors("produce", ["REQUEST_TIMED_OUT"] * 1000)
    assert end_without_close(cluster).startswith("10 unacknowledged records may be lost")


def test_a_client_that_was_dropped_open_is_warned_of(cluster):
    async def main():
        await Producer(cluster.brokers).connect()

    async def later():
        """Tornado has kept the loop before until there is another one."""
        IOLoop.current()

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        asyncio.run(main())
        asyncio.run(later())
        gc.collect()
    assert [str(each.message) for each in caught if each.category is ResourceWarning and "Producer" in str(each)] == [
        "a Producer was garbage-collected without close()"
    ]


@pytest.mark.skipif(tornado.version_info < (6,), reason="Tornado 5 does not replace an event loop that was unset")
def test_connect_before_any_event_loop_exists(cluster):
    asyncio.set_event_loop(None)
    client = Producer(cluster.brokers, **TIMES)
    connecting = client.connect()
    with contextlib.closing(ioloop.IOLoop.current()) as loop:
        loop.run_sync(lambda: connecting)
        assert loop.run_sync(lambda: client.produce("events", 1)).offset == 0
        loop.run_sync(client.close)
    asyncio.set_event_loop(None)
