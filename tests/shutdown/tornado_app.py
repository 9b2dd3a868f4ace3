"""A gen.coroutine application that shuts down gracefully: python -m tests.shutdown.tornado_app BROKERS PROCESSES

Each process copies "orders" to "bills" in its own consumer group, and holds its batch until the shutdown has begun.
"""

import os
import sys

from tornado import gen, httpserver, ioloop, process, web

import kiel
from kiel.shutdown import graceful_shutdown


@gen.coroutine
def bill(consumer, producer):
    while not consumer.closing:
        for order in (yield consumer.consume("orders")):
            os.write(1, b"billing\n")
            while not consumer.paused("orders"):
                yield gen.sleep(0.02)
            producer.produce("bills", order)


@gen.coroutine
def main(server, brokers):
    group = "billing-%d" % (process.task_id() or 0)
    consumer = kiel.ManagedConsumer(brokers, group, ["orders"], auto_offset_reset="earliest")
    # Only the shutdown's flush sends the records.
    producer = kiel.Producer(brokers, linger_ms=100000)
    yield [consumer.connect(), producer.connect()]
    yield kiel.run_until_stopped(server, consumer, producer, bill(consumer, producer))


if __name__ == "__main__":
    graceful_shutdown.ACKNOWLEDGE_WAIT_SECONDS = 60  # for a busy machine
    server = httpserver.HTTPServer(web.Application())
    server.bind(0, "127.0.0.1")
    server.start(int(sys.argv[2]))
    ioloop.IOLoop.current().run_sync(lambda: main(server, sys.argv[1]))
    os.write(1, b"stopped\n")
