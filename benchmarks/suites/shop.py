"""The whole of examples/shop under a fixed arrival rate, against the same handlers on aiokafka."""

import asyncio
import contextlib
import pathlib
import re
import resource
import socket
import statistics
import sys
import uuid
from collections.abc import Awaitable, Iterator
from typing import Any

from benchmarks.figures import RUNS
from benchmarks.shop.browsers import Browsers
from benchmarks.suites import Run, published_row
from tests.support import admin, cache, kafka, process
from tests.support.waiting import block_until
from tests.support.zookeeper import ZooKeeperServer

TITLE = "The shop"
DESCRIPTION = "Browsers order at a fixed rate, and wait for their invoices. The baseline is the same shop on aiokafka."

PARTITIONS = 4
LIVE_RATES = 30, 100
LIVE_SECONDS = 4
PAUSE_SECONDS = 10
PAUSE_RATE = 100
CATCH_UP_GOAL_SECONDS = 5
CATCH_UP_LIMIT_SECONDS = 30
# A service has caught up if no more orders wait than arrive in this time.
BACKLOG_SECONDS = 0.25
SATURATING_BROWSERS = 200
SATURATED_SECONDS = 5
OPEN_FILES = 10000

TOPICS_AND_GROUPS = re.compile(r'(?<!settings\[)"(orders|invoices|billing|archive)"')


@contextlib.contextmanager
def service(command: list[str], broker_port: int, zookeeper: str) -> Iterator[Browsers]:
    """Run a copy of the shop that has its own topics and groups."""
    prefix = "bench-shop-%s-" % uuid.uuid4().hex[:8]
    (port,) = kafka.free_ports(1)

    def is_listening() -> bool:
        if not server.running:
            raise RuntimeError("%s exited:\n%s" % (command[-1], server.log()))
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    with contextlib.ExitStack() as cleanup:
        for topic in prefix + "orders", prefix + "invoices":
            admin.create_topic(broker_port, topic, PARTITIONS, 1, {})
            cleanup.callback(admin.delete_topic, broker_port, topic)
            admin.wait_for_partitions([broker_port], topic, PARTITIONS)
        server = cleanup.enter_context(contextlib.closing(process.Server("kiel-bench-shop-")))
        for folder in "examples", "benchmarks":
            for source in pathlib.Path(cache.ROOT, folder, "shop").glob("*.py"):
                code = TOPICS_AND_GROUPS.sub(r'"%s\1"' % prefix, source.read_text())
                pathlib.Path(server.directory, source.name).write_text(code)
        server.start([*command, str(port), "127.0.0.1:%d" % broker_port, zookeeper])
        block_until(is_listening, describe=server.log)
        browsers = Browsers(port)
        cleanup.callback(browsers.disconnect)
        try:
            yield browsers
        except Exception:
            print(server.log(), file=sys.stderr)
            raise


async def timed(browsers: Browsers, ordering: Awaitable[tuple[float, list[float]]]) -> Run:
    before = float((await browsers.request(b"GET /cpu")).body)
    elapsed, latencies = await ordering
    cpu = float((await browsers.request(b"GET /cpu")).body) - before
    return {"seconds": elapsed, "cpu_ms": 1000 * cpu / len(latencies), "p50_ms": 1000 * statistics.median(latencies)}


async def live(browsers: Browsers, rate: float, seconds: float, delay: float = 0) -> Run:
    await asyncio.sleep(delay)
    return await timed(browsers, browsers.arrive(rate, lambda now: now >= seconds))


async def catch_up(browsers: Browsers, rate: float, pause: float) -> Run:
    def has_caught_up(now: float) -> bool:
        if now > pause + CATCH_UP_LIMIT_SECONDS:
            raise TimeoutError("%d browsers still wait %d s after the pause" % (browsers.waiting, now - pause))
        return now > pause and browsers.waiting <= rate * BACKLOG_SECONDS

    await browsers.request(b"POST /pause", b"seconds=%f" % pause)
    elapsed, latencies = await browsers.arrive(rate, has_caught_up)
    browsers.disconnect()
    if max(latencies) < pause / 2:
        raise RuntimeError("billing did not pause")
    return {"seconds": elapsed, "catch_up": elapsed - pause}


async def saturated(browsers: Browsers, count: int, seconds: float) -> Run:
    run = await timed(browsers, browsers.saturate(count, seconds))
    browsers.disconnect()
    return run


def comparison(label: str, unit: str, metric: str, rounds: list[Any]) -> dict[str, Any]:
    return published_row(
        label, unit, metric, [ours for ours, _ in rounds], [theirs for _, theirs in rounds], "aiokafka"
    )


async def live_rows(shop: Browsers, peer: Browsers, rate: int, count: int, seconds: float) -> list[dict[str, Any]]:
    """Both services run at once, so they meet the same noise. Their orders alternate."""
    rounds = []
    for _ in range(count):
        rounds.append(await asyncio.gather(live(shop, rate, seconds), live(peer, rate, seconds, 0.5 / rate)))
    cpu = comparison("CPU time per order, %d orders/s" % rate, "ms", "cpu_ms", rounds)
    cpu["at_most"] = [0.8 * each for each in cpu["baseline"]]
    return [cpu, comparison("Order to invoice (p50), %d orders/s" % rate, "ms", "p50_ms", rounds)]


async def compare(port: int, zookeeper: str, count: int, scale: float) -> list[dict[str, Any]]:
    with contextlib.ExitStack() as running:
        shop = running.enter_context(service([sys.executable, "with_kiel.py"], port, zookeeper))
        peer = running.enter_context(service([sys.executable, "with_aiokafka.py"], port, zookeeper))
        await live_rows(shop, peer, max(LIVE_RATES), 3, LIVE_SECONDS * scale)  # This warms up the broker too.
        rows = []
        for rate in LIVE_RATES:
            rows += await live_rows(shop, peer, rate, count, LIVE_SECONDS * scale)
        pauses = []
        saturations = []
        for _ in range(count):
            pauses.append([await catch_up(each, PAUSE_RATE * scale, PAUSE_SECONDS * scale) for each in (shop, peer)])
            load = round(SATURATING_BROWSERS * scale), SATURATED_SECONDS * scale
            saturations.append([await saturated(each, *load) for each in (shop, peer)])
    busy = comparison("CPU time per order at saturation", "ms", "cpu_ms", saturations)
    recovery = comparison("Catch-up, %d orders/s" % PAUSE_RATE, "s", "catch_up", pauses)
    return [*rows, dict(busy, at_most=busy["baseline"]), dict(recovery, at_most=CATCH_UP_GOAL_SECONDS)]


def measure(port: int, smoke: bool) -> list[dict[str, Any]]:
    # Each waiting browser has a socket, here and in the service.
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(OPEN_FILES, hard)), hard))
    # A smoke test scales the durations down, and the rates that a service must sustain.
    count, scale = (1, 0.1) if smoke else (RUNS, 1.0)
    with ZooKeeperServer() as zookeeper:
        return asyncio.run(compare(port, zookeeper.address, count, scale))
