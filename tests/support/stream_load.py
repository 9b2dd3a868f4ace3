"""Produces at a steady rate while many SSE clients read the topic from a server in another process (Python 3)."""

import asyncio
import collections
import contextlib
import functools
import gc
import json
import os
import re
import socket
import sys
import time

from tornado import httpclient

import kiel
from tests.support import process
from tests.support.kafka import free_ports
from tests.support.processing_helpers import until

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
REQUEST = b"GET /events%s HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
NUMBER = re.compile(rb'data: \{"number": (\d+)')

# `latencies` are sorted seconds from broker acknowledgement to client; `cores` and `growth` (bytes) are the server's.
LoadResult = collections.namedtuple("LoadResult", "latencies cores growth")


class EventReader(asyncio.Protocol):
    """Timestamps the data as it arrives. Parsing waits until the end, to leave the CPU to the server."""

    def __init__(self):
        self.count = 0
        self.has_position = False
        self._chunks = []
        self._rest = b""

    def data_received(self, data):
        events, _, self._rest = (self._rest + data).rpartition(b"\n\n")
        self._chunks.append((time.monotonic(), events))
        self.count += events.count(b'data: {"')
        self.has_position = self.has_position or b"id: " in events

    def arrivals(self):
        """Return [(record number, time)]."""
        return [(int(number), at) for at, events in self._chunks for number in NUMBER.findall(events)]


class StreamLoad:
    """`readers` clients read all records or, with `per_user`, their own. `stalled` further clients never read."""

    def __init__(self, broker, topic, rate, readers, stalled=0, per_user=False):
        self._broker = broker
        self._topic = topic
        self._rate = rate
        self._stalled = stalled
        self._per_user = per_user
        self._readers = [EventReader() for _ in range(readers)]
        self._acknowledged = {}
        (self._port,) = free_ports(1)

    async def run(self, warm_up, count):
        """Measure `count` records after `warm_up` others. Assert that each reader gets its records exactly once."""
        with contextlib.ExitStack() as stack:
            # A garbage collection in this process would count as the server's latency.
            gc.disable()
            stack.callback(gc.enable)
            await self._start_server(stack)
            await self._connect_clients(stack)
            async with kiel.Producer([self._broker]) as producer:
                await self._produce(producer, range(warm_up), max(self._rate, 4000))
                before = await self._state()
                started_at = time.monotonic()
                await self._produce(producer, range(warm_up, warm_up + count), self._rate)
                after = await self._state()
                seconds = time.monotonic() - started_at
        assert (after["consumed"], after["browsers"]) == (warm_up + count, len(self._readers) + self._stalled)
        latencies = []
        for user, reader in enumerate(self._readers):
            arrivals = reader.arrivals()
            assert sorted(number for number, _ in arrivals) == list(self._expected(user))
            latencies += [max(0, at - self._acknowledged[number]) for number, at in arrivals if number >= warm_up]
        return LoadResult(sorted(latencies), (after["cpu"] - before["cpu"]) / seconds, after["bytes"] - before["bytes"])

    async def _start_server(self, stack):
        server = stack.enter_context(contextlib.closing(process.Server("streaming-site-")))
        command = [
            sys.executable,
            "-m",
            "tests.support.topic_stream_server",
            self._broker,
            self._topic,
            str(self._port),
        ]
        server.start(["env", "PYTHONPATH=" + ROOT, *command])
        await until(lambda: "listening" in server.log() or not server.running, 60)
        assert server.running, server.log()

    async def _connect_clients(self, stack):
        for _ in range(self._stalled):
            stalled = stack.enter_context(socket.socket())
            stalled.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            stalled.connect(("127.0.0.1", self._port))
            stalled.sendall(REQUEST % b"")
        for user, reader in enumerate(self._readers):
            connect = asyncio.get_running_loop().create_connection
            transport, _ = await connect(lambda reader=reader: reader, "127.0.0.1", self._port)
            stack.callback(transport.close)
            transport.write(REQUEST % (b"?user=%d" % user if self._per_user else b""))
            if user % 100 == 0:
                # Stay within the server's listen backlog.
                await until(lambda reader=reader: reader.has_position, 60)
        await until(lambda: all(reader.has_position for reader in self._readers), 60)

    def _expected(self, user):
        numbers = range(len(self._acknowledged))
        return numbers[user :: len(self._readers)] if self._per_user else numbers

    async def _produce(self, producer, numbers, rate):
        """Produce 100-byte records, and wait until the readers have them."""

        def acknowledge(number, future):
            future.result()
            self._acknowledged[number] = time.monotonic()

        started_at = time.monotonic()
        for index, number in enumerate(numbers):
            if index % (rate // 200) == 0:
                await asyncio.sleep(started_at + index / rate - time.monotonic())
            value = {"number": number, "text": "x" * 58, "user": number % len(self._readers)}
            producer.produce(self._topic, value).add_done_callback(functools.partial(acknowledge, number))
        await until(lambda: len(self._acknowledged) == numbers.stop, 60)
        await until(lambda: all(each.count >= len(self._expected(user)) for user, each in enumerate(self._readers)), 60)

    async def _state(self):
        return json.loads((await httpclient.AsyncHTTPClient().fetch("http://127.0.0.1:%d/state" % self._port)).body)
