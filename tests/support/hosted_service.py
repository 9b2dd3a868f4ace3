"""A billing service that owns its signals, and stops kiel with shut_down().

Its arguments are the broker, ZooKeeper, the ending (handler, hook or thread) and the loop (consume, loop or process).
"""

from tests.docs import blocks

BACKLOG = 3000

SERVICE = """
import asyncio, logging, os, signal, sys, threading, time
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
        signal.signal(number, lambda *_: loop.asyncio_loop.call_soon_threadsafe(loop.stop))
    if ending == "hook":
        serve_until_stopped()
    else:
        threading.Thread(target=in_thread).start()
        while not finished.is_set():
            time.sleep(0.02)
"""


def create_backlog(cluster):
    for topic in "orders", "bills", "dlq.billing.orders":
        cluster.create_topic(topic)
    cluster.produce_many("orders", range(BACKLOG))


def source():
    path = "import sys; sys.path.insert(0, %r)\n" % blocks.ROOT
    return path + blocks.containing("docs/shutdown.rst", "def serve(") + SERVICE


def committed_offset(cluster):
    return cluster._store.state.groups["billing"].offsets["orders", 0][0]
