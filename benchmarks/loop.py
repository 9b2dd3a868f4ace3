"""Measures event-loop lag while kiel produces and consumes 336,776 flights at full speed.

    python benchmarks/loop.py                                            on an embedded cluster
    python benchmarks/loop.py --brokers localhost:9092 --topic flights   on your cluster; the topic must exist

A timer is scheduled about every millisecond. Its lag is how long other work on the event loop, such as an HTTP request,
would have waited. The first measurement, on an idle loop, is the baseline.
"""

import argparse
import json
import os
import platform
import sys
import uuid

import tornado
from tornado import gen, ioloop

import kiel
from kiel.testing.remote import spawn

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), os.pardir, "examples"))

import flight_data  # noqa: E402
from ticker import Ticker  # noqa: E402

IDLE_SECONDS = 2

PARTITIONS = 48


@gen.coroutine
def produce(brokers, topic, total):
    # Without the linger batches would be of a few records, and the cluster inside the process sends one at a time.
    producer = kiel.Producer(brokers, key_maker=lambda flight: flight["tailnum"], linger_ms=100)
    yield producer.connect()
    yield producer.produce_many(topic, flight_data.flights(total))
    yield producer.close()


@gen.coroutine
def consume(brokers, topic, total):
    consumer = kiel.SingleConsumer(brokers, deserializer=json.loads)
    yield consumer.connect()
    count = 0
    while count < total:
        events = yield consumer.consume(topic, start=consumer.BEGINNING)
        count += len(events)
    yield consumer.close()


@gen.coroutine
def measure(what, work, total=None):
    """Run `work`, which handles `total` records, with a ticker beside it, print how late that was, give the most."""
    ticker = Ticker()
    yield work()
    seconds = ticker.stop()
    delays = sorted(ticker.delays)
    p50, p99, p999 = [delays[int(len(delays) * share)] for share in (0.5, 0.99, 0.999)]
    row = "{:<10}{:>9.1f}{:>9.1f}{:>9.1f}{:>9.1f}".format(what, p50, p99, p999, delays[-1])
    print(row + "{:>12,.0f}".format(total / seconds) if total else row)
    sys.stdout.flush()
    return delays[-1]


@gen.coroutine
def run(brokers, topic, total):
    """A Future of the most milliseconds that the loop was late while flights were consumed."""
    print("kiel %s, Tornado %s, Python %s" % (kiel.__version__, tornado.version, platform.python_version()))
    print("event-loop lag in milliseconds:")
    print("{:<10}{:>9}{:>9}{:>9}{:>9}{:>12}".format("", "p50", "p99", "p99.9", "max", "records/s"))
    yield measure("idle", lambda: gen.sleep(IDLE_SECONDS))
    yield measure("producing", lambda: produce(brokers, topic, total), total)
    delay = yield measure("consuming", lambda: consume(brokers, topic, total), total)
    return delay


def main():
    parser = argparse.ArgumentParser(description="Measure event-loop lag while consuming flights.")
    parser.add_argument("--brokers", metavar="HOST:PORT,...", help="bootstrap brokers (default: an embedded cluster)")
    parser.add_argument("--topic", default="loop-" + uuid.uuid4().hex[:8], help="an empty topic (default: a new one)")
    parser.add_argument("--flights", type=int, default=flight_data.TOTAL, metavar="N", help="only the first N flights")
    parser.add_argument("--limit-ms", type=float, metavar="MS", help="exit 1 if the lag while consuming exceeds this")
    options = parser.parse_args()
    loop = ioloop.IOLoop(make_current=False)
    if options.brokers:
        delay = loop.run_sync(lambda: run(options.brokers, options.topic, options.flights))
    else:
        with spawn({options.topic: PARTITIONS}) as brokers:
            delay = loop.run_sync(lambda: run(brokers, options.topic, options.flights))
    loop.close()
    if options.limit_ms is not None and delay > options.limit_ms:
        print("event-loop lag exceeded %g ms" % options.limit_ms)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
