"""A Tornado application that produces votes and counts them in a consumer group.

    python -m kiel.testing --topic votes:4              starts an embedded cluster and prints its address
    python examples/webapp.py --brokers HOST:PORT --session-timeout-ms 3000 --port 8888
    python examples/webapp.py --brokers HOST:PORT --session-timeout-ms 3000 --port 8889

    curl -d blue localhost:8888         produces a vote
    curl localhost:8888                 shows this process's counts
    curl localhost:8888/health          shows its consumer's health

Start any number of processes on different ports. Each counts the votes in its assigned partitions. The short session
timeout replaces a killed process quickly; on Kafka, keep the default timeout.

SIGTERM or Ctrl-C shuts a process down gracefully: it finishes the current batch, commits and leaves the group. The
other members take over its partitions.
"""

import argparse
import collections
import logging
import signal
import sys

from signals import on_signal
from tornado import escape, gen, httpserver, ioloop, locks, netutil, web

import kiel

# Supervisors commonly kill a process 30 s after SIGTERM; closing both clients has to be over by then.
CLOSE_MS = 10000


class Votes(web.RequestHandler):
    def initialize(self, producer, topic, counts):
        self.producer, self.topic, self.counts = producer, topic, counts

    def get(self):
        self.write(self.counts)

    @gen.coroutine
    def post(self):
        try:
            self.request.body.decode("utf-8")
        except UnicodeDecodeError:
            # The consumer could not deserialize this vote, so it would hold its partition.
            raise web.HTTPError(400, reason="A vote must be UTF-8 text")
        sent = yield self.producer.produce(self.topic, self.request.body)
        self.write({"partition": sent.partition, "offset": sent.offset})


class Health(web.RequestHandler):
    def initialize(self, consumer):
        self.consumer = consumer

    def get(self):
        self.write(self.consumer.health())


@gen.coroutine
def count(consumer, topic, counts, stopping):
    """Count votes until `stopping` is set. Requests are served meanwhile, on the same loop."""
    while not stopping.is_set():
        # Waits a second at most. Asking for a batch acknowledges the one before, which is committed then.
        for vote in (yield consumer.consume(topic)):
            counts[vote] += 1


@gen.coroutine
def serve(options):
    """Serve requests and count votes until SIGTERM or Ctrl-C, or until an error that doesn't pass by itself."""
    stopping = locks.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        on_signal(number, stopping.set)
    producer = kiel.Producer(options.brokers, serializer=bytes, connect_in_background=True)
    consumer = kiel.ManagedConsumer(
        options.brokers,
        options.group,
        [options.topic],
        membership_protocol=kiel.CooperativeStickyProtocol,
        deserializer=escape.to_unicode,
        session_timeout_ms=options.session_timeout_ms,
        heartbeat_interval_ms=options.session_timeout_ms // 10,
        connect_in_background=True,
    )
    counts = collections.Counter()
    handlers = [
        ("/", Votes, dict(producer=producer, topic=options.topic, counts=counts)),
        ("/health", Health, dict(consumer=consumer)),
    ]
    try:
        yield producer.connect()
        yield consumer.connect()
        server = httpserver.HTTPServer(web.Application(handlers))
        (listener,) = netutil.bind_sockets(options.port, "127.0.0.1")
        server.add_socket(listener)
        print("serving on %s:%d" % listener.getsockname())
        sys.stdout.flush()
        yield count(consumer, options.topic, counts, stopping)
        server.stop()
        consumer.acknowledge(options.topic)
    finally:
        # After an error the batch in hand isn't acknowledged: it comes again, here or at another member.
        yield consumer.close(timeout_ms=CLOSE_MS)
        # Sends the votes of requests that are still open.
        yield producer.close(timeout_ms=CLOSE_MS)
    print("counted %d votes" % sum(counts.values()))


def main():
    parser = argparse.ArgumentParser(description="Accept votes over HTTP and count them in a consumer group.")
    parser.add_argument("--brokers", metavar="HOST:PORT,...", default="localhost:9092")
    parser.add_argument("--topic", default="votes")
    parser.add_argument("--group", default="webapp", help="consumer group")
    parser.add_argument("--port", type=int, default=8888)
    parser.add_argument(
        "--session-timeout-ms", type=int, metavar="MS", default=30000,
        help="time without a heartbeat before partitions are reassigned (default: %(default)s)",
    )  # fmt: skip
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(levelname)s: %(message)s")
    loop = ioloop.IOLoop(make_current=False)
    try:
        loop.run_sync(lambda: serve(options))
    except kiel.KielError as error:
        sys.exit(str(error))
    except OSError as error:
        sys.exit("Cannot listen on 127.0.0.1:%d: %s. Try another --port." % (options.port, error.strerror))
    finally:
        loop.close()


if __name__ == "__main__":
    main()
