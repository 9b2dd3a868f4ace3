"""Compares a TopicStream with hand-written Tornado handlers: CPU time, and live delay while pages connect."""

import asyncio
import contextlib
import gc
import json
import re
import resource
import socket
import sys
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from tornado import httpclient

import kiel
from benchmarks import stream_server
from benchmarks.figures import RUN_SECONDS, RUNS
from benchmarks.suites import Run, published_row
from tests.support import admin
from tests.support.stream_clients import UPGRADE

TITLE = "Browser streams"
DESCRIPTION = (
    "The baseline is a hand-written Tornado handler without guarantees. CPU time is per event and page, at 5,000 of "
    "those per second. Delay runs from produce() to the page. Each figure is the median of alternating runs."
)

Rows = list[dict[str, Any]]

# {label: (path, extra request headers)}
BASELINE = "minimal handler"
TRANSPORTS = {"SSE": ("/events", {}), "WebSocket": ("/websocket", UPGRADE)}
PAGES = 1000, 5000
DELIVERIES_PER_SECOND = 5000
CROWD = 1000
LIVE_RECORDS_PER_SECOND = 50
BUFFERED_RECORDS = 10000
CROWD_SECONDS = 1
WAIT_SECONDS = 60

NUMBER = re.compile(rb'number\\?": ?(\d+)\D')


class Page(asyncio.Protocol):
    """Timestamps the data as it arrives. Parsing waits until the end of a run, to leave the CPU to the server."""

    def __init__(self) -> None:
        self.chunks: list[tuple[float, bytes]] = []

    def data_received(self, data: bytes) -> None:
        self.chunks.append((time.monotonic(), data))

    def arrivals(self) -> list[tuple[int, float]]:
        """Return (record number, time) for each record."""
        found = []
        rest = b""
        for at, data in self.chunks:
            rest += data
            matches = list(NUMBER.finditer(rest))
            found += [(int(match[1]), at) for match in matches]
            rest = rest[matches[-1].end() :] if matches else rest
        return found


class Server:
    """A server process with its own topic, and the pages that are connected to it over one transport."""

    def __init__(self, producer: kiel.Producer, topic: str, port: int, transport: str, end: int) -> None:
        self._producer = producer
        self._topic = topic
        self._address = "127.0.0.1", port
        self._transport = transport
        self._end = end  # the topic's end offset
        self._pages: list[Page] = []
        self.connections = contextlib.ExitStack()

    def _request(self, suffix: str = "") -> bytes:
        path, headers = TRANSPORTS[self._transport]
        lines = ["GET %s%s HTTP/1.1" % (path, suffix), "Host: 127.0.0.1", *map(": ".join, headers.items()), "", ""]
        return "\r\n".join(lines).encode()

    async def _state(self) -> Any:
        return json.loads((await httpclient.AsyncHTTPClient().fetch("http://%s:%d/state" % self._address)).body)

    async def _until_connected(self, count: int) -> None:
        while (await self._state())["pages"] != count:
            await asyncio.sleep(0.05)

    async def connect(self, count: int) -> None:
        """Connect more pages, until there are `count`."""
        while len(self._pages) < count:
            transport, page = await asyncio.get_running_loop().create_connection(Page, *self._address)
            self.connections.callback(transport.abort)
            transport.write(self._request("?last=%d" % self._end))
            self._pages.append(page)
        await self._until_connected(count)
        await self._broadcast(1, 1000)

    async def _broadcast(self, count: int, rate: float) -> list[float]:
        """Produce records at a steady rate, check that each page receives them once, and return the sorted delays."""
        for page in self._pages:
            page.chunks.clear()
        produced_at = {}
        sending = []
        began = time.monotonic()
        for index in range(count):
            await asyncio.sleep(began + index / rate - time.monotonic())
            produced_at[self._end] = time.monotonic()
            sending.append(self._producer.produce(self._topic, _value(self._end)))
            self._end += 1
        await asyncio.gather(*sending)
        last = b"%d-end" % (self._end - 1)
        for page in reversed(self._pages):
            while last not in b"".join(data for _, data in page.chunks[-3:]):
                await asyncio.sleep(0.02)
        delays = []
        for page in self._pages:
            arrivals = page.arrivals()
            if [number for number, _ in arrivals] != list(produced_at):
                raise RuntimeError("a page did not receive each record once")
            delays += [at - produced_at[number] for number, at in arrivals]
        return sorted(delays)

    async def measure_broadcast(self, count: int, rate: float) -> Run:
        """Return the CPU time per event and page in microseconds, and the p99 delay in milliseconds."""
        before = await self._state()
        delays = await self._broadcast(count, rate)
        after = await self._state()
        cpu_us = 1e6 * (after["cpu"] - before["cpu"]) / len(delays)
        return {"cpu_us": cpu_us, "delay_ms": 1000 * delays[len(delays) * 99 // 100]}

    async def measure_crowd(self, count: int, size: int, is_resuming: bool) -> Run:
        """Return the longest delay of a live event, in milliseconds, while `size` pages connect."""
        request = self._request("/filtered?last=%s" % (self._end if is_resuming else ""))
        with contextlib.ExitStack() as crowd:

            def connect() -> None:
                time.sleep(0.1)
                for _ in range(size):
                    crowd.enter_context(socket.create_connection(self._address)).sendall(request)

            connecting = asyncio.get_running_loop().run_in_executor(None, connect)
            delays = await self._broadcast(count, LIVE_RECORDS_PER_SECOND)
            await connecting
            await self._until_connected(len(self._pages) + size)
        await self._until_connected(len(self._pages))
        return {"delay_ms": 1000 * delays[-1]}


def _value(number: int) -> dict[str, Any]:
    return {"number": number, "text": "x" * 60 + "%d-end" % number}


@contextlib.asynccontextmanager
async def _server(kind: str, port: int, producer: kiel.Producer, transport: str, records: int) -> AsyncIterator[Server]:
    topic = "bench-streams-" + uuid.uuid4().hex
    admin.create_topic(port, topic, 1, 1, {})
    admin.wait_for_partitions([port], topic, 1)
    await producer.produce_many(topic, [_value(number) for number in range(records)])
    command = "-m", stream_server.__name__, kind, "127.0.0.1:%d" % port, topic
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(sys.executable, *command, stdin=pipe, stdout=pipe)
    assert process.stdin and process.stdout
    try:
        server = Server(producer, topic, int(await process.stdout.readline()), transport, records)
        with server.connections:
            yield server
    finally:
        process.kill()
        await process.wait()


async def _compare(servers: list[Server], runs: int, run: Callable[[Server], Awaitable[Run]]) -> list[list[Run]]:
    """Run kiel and the baseline in turn, and return the runs of each."""
    sides: list[list[Run]] = [[], []]
    for _ in range(runs):
        for server, results in zip(servers, sides):
            began = time.monotonic()
            result = await asyncio.wait_for(run(server), WAIT_SECONDS)
            results.append(dict(result, seconds=time.monotonic() - began))
    return sides


async def _broadcast_rows(servers: list[Server], transport: str, pages: int, smoke: bool) -> Rows:
    for server in servers:
        await asyncio.wait_for(server.connect(10 if smoke else pages), WAIT_SECONDS)
    rate = DELIVERIES_PER_SECOND / pages
    count = 2 if smoke else 1 + int(RUN_SECONDS * rate)
    ours, theirs = await _compare(servers, 1 if smoke else RUNS, lambda server: server.measure_broadcast(count, rate))
    label = f"{transport}, {pages:,} pages: "
    cpu = published_row(label + "CPU time", "µs", "cpu_us", ours, theirs, BASELINE)
    delay = published_row(label + "p99 delay", "ms", "delay_ms", ours, theirs, BASELINE)
    return [dict(cpu, at_most=cpu["baseline"]), delay]


async def _crowd_row(servers: list[Server], transport: str, is_resuming: bool, smoke: bool) -> dict[str, Any]:
    runs, count, size = (1, 10, 10) if smoke else (RUNS, CROWD_SECONDS * LIVE_RECORDS_PER_SECOND, CROWD)
    ours, theirs = await _compare(servers, runs, lambda server: server.measure_crowd(count, size, is_resuming))
    label = "{}, {:,} {} pages: longest live delay".format(transport, CROWD, "resuming" if is_resuming else "new")
    return published_row(label, "ms", "delay_ms", ours, theirs, BASELINE)


async def _measure(port: int, smoke: bool) -> Rows:
    broadcasts: Rows = []
    crowds: Rows = []
    async with kiel.Producer("127.0.0.1:%d" % port) as producer:
        for transport in TRANSPORTS:
            async with contextlib.AsyncExitStack() as stack:
                servers = []
                for kind in stream_server.KIEL, stream_server.BASELINE:
                    starting = _server(kind, port, producer, transport, 10 if smoke else BUFFERED_RECORDS)
                    servers.append(await stack.enter_async_context(starting))
                    await asyncio.wait_for(servers[-1].connect(1), WAIT_SECONDS)
                crowds += [await _crowd_row(servers, transport, is_resuming, smoke) for is_resuming in (True, False)]
                for pages in PAGES:
                    broadcasts += await _broadcast_rows(servers, transport, pages, smoke)
    return broadcasts + crowds


def measure(port: int, smoke: bool) -> Rows:
    """Return the result rows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 1024 if smoke else 2 * max(PAGES) + 1024), hard))
    # A garbage collection in this process would count as the server's delay.
    gc.disable()
    return asyncio.run(_measure(port, smoke))
