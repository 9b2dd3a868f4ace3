"""A busy GroupedConsumer in a process that owns its signals. Each ending must lose and repeat nothing."""

import contextlib
import os
import signal
import sys

import pytest
import six

from tests.docs import blocks
from tests.support import process
from tests.support.waiting import block_until

BACKLOG = 3000

SERVICE = """
import logging, os, signal, sys, threading, time
from tornado import gen, ioloop
import kiel

broker, zookeeper, ending, kind = sys.argv[1:]
logging.basicConfig()
# Only the shutdown's flush sends the last records.
producer = kiel.Producer(broker, linger_ms=100000)
consumer = kiel.GroupedConsumer(
    broker, "billing", zookeeper, topics=["orders"], auto_offset_reset="earliest", max_poll_records=20
)
parts = [consumer, producer]

@gen.coroutine
def handle(value):
    yield gen.sleep(0.01)
    producer.produce("bills", value)
    os.write(1, b"handled\\n")

@gen.coroutine
def own_loop():
    while not consumer.closing:
        for value in (yield consumer.consume("orders")):
            yield handle(value)

@gen.coroutine
def start():
    yield [producer.connect(), consumer.connect()]
    if kind == "consume":
        parts.append(own_loop())
    elif kind == "loop":
        parts.append(kiel.consume_until_closed(consumer, "orders", handle))
    else:
        parts.append(consumer.process(lambda record: handle(record.value), ordering="partition"))

def serve_until_stopped():
    loop.run_sync(start)
    loop.start()
    loop.run_sync(lambda: kiel.shut_down(*parts))

def in_thread():
    if sys.version_info >= (3,):
        import asyncio
        asyncio.set_event_loop(loop.asyncio_loop)
    serve_until_stopped()
    finished.set()

loop = ioloop.IOLoop.current()
finished = threading.Event()
if ending == "handler":
    loop.run_sync(start)
    serve(*parts)
else:
    for number in signal.SIGTERM, signal.SIGINT:
        signal.signal(number, lambda *_: loop.add_callback_from_signal(loop.stop))
    if ending == "hook":
        serve_until_stopped()
    else:
        threading.Thread(target=in_thread).start()
        while not finished.is_set():
            time.sleep(0.02)
"""
ROWS = [("handler", "consume", "SIGTERM"), ("handler", "loop", "SIGINT"), ("hook", "loop", "SIGTERM")]
ROWS += [("thread", "consume", "SIGTERM")] + [("hook", "process", "SIGTERM")] * six.PY3


def create_backlog(cluster):
    for topic in "orders", "bills", "dlq.billing.orders":
        cluster.create_topic(topic)
    cluster.produce_many("orders", range(BACKLOG))


def service_source():
    source = "import sys; sys.path.insert(0, %r)\n" % blocks.ROOT
    return source + blocks.containing("docs/existing_application.rst", "def serve(") + SERVICE


def committed_offset(cluster):
    return cluster._store.state.groups["billing"].offsets["orders", 0][0]


@pytest.mark.skipif(os.name == "nt", reason="needs SIGTERM")
@pytest.mark.parametrize("ending, kind, name", ROWS)
def test_every_handled_record_is_produced_and_committed(kiel_cluster, kiel_zookeeper, ending, kind, name):
    create_backlog(kiel_cluster)
    arguments = [kiel_cluster.bootstrap, ",".join(kiel_zookeeper.hosts), ending, kind]
    with contextlib.closing(process.Server("kiel-host-")) as service:
        service.start([sys.executable, "-c", service_source()] + arguments)
        block_until(lambda: service.log().count("handled") > 25, describe=service.log)
        assert service.stop(getattr(signal, name)) == 0, service.log()
        log = service.log()
    handled = log.count("handled")
    assert "WARNING" not in log and "ERROR" not in log, log
    assert kiel_cluster.values("bills") == list(range(handled))
    assert committed_offset(kiel_cluster) == handled < BACKLOG
