"""Measures CPU time and event-loop lag for a consumer with thousands of partitions.

    python benchmarks/partitions.py                          1,000, 3,000 and 10,000 partitions
    python benchmarks/partitions.py --partitions 500,50000   other counts

Each count runs in its own process with an embedded cluster. A single ManagedConsumer is assigned all partitions, looks
up their start offsets, and reads 1,000 records spread evenly across them.

A timer is scheduled every millisecond. The longest gap between ticks is reported in CPU time of the event loop's
thread, which excludes other load on the machine, and in wall-clock time.
"""

import argparse
import platform
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

import tornado
from tornado import gen, ioloop

import kiel
from kiel.testing.remote import spawn

PARTITIONS_PER_TOPIC = 1000
RECORDS = 1000
TICK_SECONDS = 0.001


class Ticker:
    """Records the longest gap between two ticks: ``cpu_gap`` in thread CPU time, ``wall_gap`` in wall-clock time."""

    def __init__(self) -> None:
        self.cpu_gap = 0.0
        self.wall_gap = 0.0
        self._loop = ioloop.IOLoop.current()
        self._last = time.thread_time(), time.monotonic()
        self._next = self._loop.call_later(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        now = time.thread_time(), time.monotonic()
        self.cpu_gap = max(self.cpu_gap, now[0] - self._last[0])
        self.wall_gap = max(self.wall_gap, now[1] - self._last[1])
        self._last = now
        self._next = self._loop.call_later(TICK_SECONDS, self._tick)

    def stop(self) -> None:
        self._tick()
        self._loop.remove_timeout(self._next)


@gen.coroutine
def fill(brokers: list[str], topics: dict[str, int]) -> Any:
    """Produce RECORDS records, spread evenly across the partitions. `topics` is {topic: partition count}."""
    tps = [(topic, partition) for topic in topics for partition in range(topics[topic])]
    producer = kiel.Producer(brokers, serializer=bytes)
    yield producer.connect()
    step = max(1, len(tps) // RECORDS)
    chosen = (tps[::step] * RECORDS)[:RECORDS]
    yield [producer.produce(topic, b"a record", partition=partition) for topic, partition in chosen]
    yield producer.close()


@gen.coroutine
def timed(work: Callable[[], Any]) -> Any:
    """Run `work` and return (wall time, thread CPU time, longest CPU gap, longest wall gap), in seconds."""
    ticker = Ticker()
    began = (time.monotonic(), time.thread_time())
    yield work()
    elapsed = time.monotonic() - began[0], time.thread_time() - began[1]
    ticker.stop()
    return elapsed + (ticker.cpu_gap, ticker.wall_gap)


@gen.coroutine
def run(brokers: list[str], topics: dict[str, int]) -> Any:
    """Return the results of `timed` for a consumer's start-up and for reading the records."""
    yield fill(brokers, topics)
    consumer = kiel.ManagedConsumer(
        brokers, "partitions", list(topics), deserializer=bytes, auto_offset_reset="earliest", api_timeout_ms=600000
    )

    @gen.coroutine
    def start_up() -> Any:
        yield consumer.connect()
        for topic in topics:
            yield consumer.determine_offsets(topic)

    @gen.coroutine
    def read() -> Any:
        count = 0
        while count < RECORDS:
            count += len((yield consumer.consume_records()))

    start_up_times = yield timed(start_up)
    read_times = yield timed(read)
    yield consumer.close()
    return (start_up_times, read_times)


def measure(total: int) -> float:
    """Print the rows for `total` partitions, and return the longest CPU gap in milliseconds."""
    counts = [min(PARTITIONS_PER_TOPIC, total - start) for start in range(0, total, PARTITIONS_PER_TOPIC)]
    topics = {"partitions-%d" % number: count for number, count in enumerate(counts)}
    loop = ioloop.IOLoop(make_current=False)
    with spawn(topics) as brokers:
        rows = loop.run_sync(lambda: run(brokers, topics))
    loop.close()
    for phase, (seconds, cpu_seconds, gap, wall_gap_seconds) in zip(("ready", "reading"), rows):
        row = "{:>10,} {:<8}{:>9.2f}{:>11.2f}{:>13.1f}{:>13.1f}"
        print(row.format(total, phase, seconds, cpu_seconds, 1000 * gap, 1000 * wall_gap_seconds))
    return 1000 * max(gap for _, _, gap, _ in rows)


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure a consumer with thousands of partitions.")
    parser.add_argument("--partitions", default="1000,3000,10000", metavar="N,N,...", help="counts (%(default)s)")
    parser.add_argument("--limit-ms", type=float, metavar="MS", help="exit 1 if the event loop is blocked for longer")
    parser.add_argument("--row", type=int, help=argparse.SUPPRESS)  # runs one count in a child process
    options = parser.parse_args()
    if options.row is not None:
        gap = measure(options.row)
        return int(options.limit_ms is not None and gap > options.limit_ms)
    print("kiel %s, Tornado %s, Python %s" % (kiel.__version__, tornado.version, platform.python_version()))
    columns = "partitions", "", "wall s", "CPU s", "CPU gap ms", "wall gap ms"
    print("{:>10} {:<8}{:>9}{:>11}{:>13}{:>13}".format(*columns))
    sys.stdout.flush()
    limit = [] if options.limit_ms is None else ["--limit-ms", str(options.limit_ms)]
    rows = [[sys.executable, __file__, "--row", number] + limit for number in options.partitions.split(",")]
    return max([subprocess.call(row) for row in rows])


if __name__ == "__main__":
    sys.exit(main())
