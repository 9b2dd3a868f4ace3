"""Runs the shop until Ctrl-C, on in-memory servers unless you name real ones.

Real servers need the topics orders and invoices.
"""

import argparse
import errno
import logging
import os
import sys
import threading
import time

from tornado import gen, httpserver, ioloop, netutil, process

import kiel
from kiel.testing import EmbeddedCluster, EmbeddedZooKeeper
from shop import Shop


def serve(shop, sockets, processes, delay_ms=0):
    if processes != 1:
        process.fork_processes(processes)
    server = httpserver.HTTPServer(shop.application)

    @gen.coroutine
    def main():
        loops = yield shop.start()
        server.add_sockets(sockets)
        yield kiel.run_until_stopped(server, *shop.clients, *loops, delay_ms=delay_ms)

    try:
        ioloop.IOLoop.current().run_sync(main)
    finally:
        threading.Thread(target=force_exit, daemon=True).start()


def force_exit():
    """Python waits for executor threads at exit, even for a hung insert."""
    time.sleep(5)
    logging.error("a thread is still running after the shutdown; exiting anyway")
    os._exit(1)


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--brokers", help="Kafka's HOST:PORT,...")
    parser.add_argument("--zookeeper", help="ZooKeeper's HOST:PORT,...")
    parser.add_argument("--database", default="orders.db", help="default: orders.db")
    parser.add_argument("--host", default="127.0.0.1", help="default: 127.0.0.1")
    parser.add_argument("--port", type=int, default=8888, help="default: 8888")
    parser.add_argument("--processes", type=int, default=1, help="default: 1")
    parser.add_argument(
        "--delay-ms",
        type=int,
        default=0,
        help="after SIGTERM, fail readiness but keep serving for this long; default: 0",
    )
    options = parser.parse_args()
    if bool(options.brokers) != bool(options.zookeeper):
        parser.error("pass both --brokers and --zookeeper, or neither")
    if not options.brokers and options.processes != 1:
        parser.error("--processes requires --brokers")
    return options


def listen(host, port):
    try:
        sockets = netutil.bind_sockets(port, host)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            sys.exit("Cannot listen on %s:%d: %s" % (host, port, error))
        option = "--port %d" % (port + 1)
        advice = 'Choose another with %s, or make shop OPTIONS="%s"' % (option, option)
        sys.exit("Port %d is in use. %s" % (port, advice))
    address = "%s:%d" % sockets[0].getsockname()[:2]
    print("Order at http://%s/ or with curl. Ctrl-C stops the shop.\n" % address)
    print("    curl -L -d item=book %s/orders" % address)
    print("    curl %s/health/ready" % address)
    print("    curl %s/metrics\n" % address, flush=True)
    return sockets


def run_shop(options):
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    logging.getLogger("kiel").setLevel(logging.INFO)
    sockets = listen(options.host, options.port)
    if options.brokers:
        shop = Shop(options.brokers, options.zookeeper, options.database)
        serve(shop, sockets, options.processes, options.delay_ms)
        return
    with EmbeddedCluster() as cluster, EmbeddedZooKeeper() as zookeeper:
        for topic in "orders", "invoices":
            cluster.create_topic(topic, partitions=4)
        shop = Shop(cluster.brokers, zookeeper.hosts, options.database)
        serve(shop, sockets, 1, options.delay_ms)


if __name__ == "__main__":
    run_shop(parse_options())
