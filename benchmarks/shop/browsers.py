"""Simulated browsers. They use bare keep-alive connections, so that the load costs far less than the service."""

import asyncio
import re
import time
from collections.abc import Callable
from typing import NamedTuple

REQUEST = (
    b"%s HTTP/1.1\r\nHost: shop\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: %d\r\n\r\n%s"
)


class Response(NamedTuple):
    status: int
    head: bytes
    body: bytes


class Browsers:
    """``waiting`` counts the orders without an invoice."""

    def __init__(self, port: int) -> None:
        self.waiting = 0
        self._port = port
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def request(self, line: bytes, body: bytes = b"") -> Response:
        if self._idle:
            reader, writer = self._idle.pop()
        else:
            reader, writer = await asyncio.open_connection("127.0.0.1", self._port)
        writer.write(REQUEST % (line, len(body), body))
        head = await reader.readuntil(b"\r\n\r\n")
        length = re.search(rb"Content-Length: (\d+)", head)
        response = Response(int(head.split()[1]), head, await reader.readexactly(int(length[1]) if length else 0))
        self._idle.append((reader, writer))
        if response.status >= 400:
            raise RuntimeError("%s got status %d" % (line.decode(), response.status))
        return response

    async def _order(self, due_at: float) -> float:
        response = await self.request(b"POST /orders", b"item=book")
        (path,) = re.findall(rb"Location: (\S+)", response.head)
        while response.status != 200:
            response = await self.request(b"GET " + path)
        self.waiting -= 1
        return time.monotonic() - due_at

    async def arrive(self, rate: float, is_over: Callable[[float], bool]) -> tuple[float, list[float]]:
        """Start orders on schedule until ``is_over(seconds)``. Return those seconds, and each order's latency."""
        began = time.monotonic()
        orders: list[asyncio.Future[float]] = []
        seconds = 0.0
        while not is_over(seconds):
            await asyncio.sleep(len(orders) / rate - seconds)
            seconds = time.monotonic() - began
            while len(orders) <= seconds * rate:
                self.waiting += 1
                orders.append(asyncio.ensure_future(self._order(began + len(orders) / rate)))
        return seconds, await asyncio.gather(*orders)

    async def saturate(self, count: int, seconds: float) -> tuple[float, list[float]]:
        """Have `count` browsers order again as soon as they have an invoice. Return what ``arrive`` does."""
        began = time.monotonic()
        latencies = []

        async def browse() -> None:
            while time.monotonic() < began + seconds:
                self.waiting += 1
                latencies.append(await self._order(time.monotonic()))

        await asyncio.gather(*[browse() for _ in range(count)])
        return time.monotonic() - began, latencies

    def disconnect(self) -> None:
        while self._idle:
            self._idle.pop()[1].close()
