"""Produces at a steady rate while many SSE clients read the topic from a server in another process."""

import asyncio
import contextlib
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
from tests.support.waiting import until

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
REQUEST = b"GET /events%s HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
NUMBER = re.compile(rb'data: \{"number":(\d+)')


class EventReader(asyncio.Protocol):
    """Collects the numbers of the records that arrive."""

    def __init__(self):
        self.numbers = []
        self.has_position = False
        self._rest = b""

    def data_received(self, data):
        events, _, self._rest = (self._rest + data).rpartition(b"\n\n")
        self.numbers += map(int, NUMBER.findall(events))
        self.has_position = self.has_position or b"id: " in events


class StreamLoad:
    """`readers` clients read all records or, with `per_user`, their own. `stalled` further clients never read."""

    def __init__(self, broker, topic, rate, readers, stalled=0, per_user=False):
        self._broker = broker
        self._topic = topic
        self._rate = rate
        self._stalled = stalled
        self._per_user = per_user
        self._readers = [EventReader() for _ in range(readers)]
        (self._port,) = free_ports(1)

    async def run(self, count):
        """Produce `count` records. Assert that each reader gets its records exactly once, and return their total."""
        numbers = range(count)
        readers = self._readers
        expected = [numbers[user :: len(readers)] if self._per_user else numbers for user in range(len(readers))]
        with contextlib.ExitStack() as stack:
            await self._start_server(stack)
            await self._connect_clients(stack)
            async with kiel.Producer([self._broker]) as producer:
                await self._produce(producer, numbers)
            await until(lambda: all(len(each.numbers) >= len(own) for each, own in zip(readers, expected)), 60)
            state = await self._state()
        assert (state["consumed"], state["browsers"]) == (count, len(readers) + self._stalled)
        assert [sorted(each.numbers) for each in readers] == list(map(list, expected))
        return sum(len(each.numbers) for each in readers)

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
        await until(lambda: "listening" in server.log() or not server.running, 60, interval=0.01)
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

    async def _produce(self, producer, numbers):
        """Produce 100-byte records at the rate."""
        started_at = time.monotonic()
        sending = []
        for number in numbers:
            if number % (self._rate // 200) == 0:
                await asyncio.sleep(started_at + number / self._rate - time.monotonic())
            value = {"number": number, "text": "x" * 58, "user": number % len(self._readers)}
            sending.append(producer.produce(self._topic, value))
        await asyncio.gather(*sending)

    async def _state(self):
        return json.loads((await httpclient.AsyncHTTPClient().fetch("http://127.0.0.1:%d/state" % self._port)).body)
