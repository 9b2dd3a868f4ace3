"""A web application that uses Kafka and runs in its own process, for tests of graceful shutdown.

    python -m tests.web.graceful_shutdown_app BROKERS PORT FILE [fork]

GET / produces a record; with ?hold=1 it first waits for the shutdown. Each record's handler takes half a second, and
logs its start and end to FILE. With "fork", two processes serve requests.
"""

import asyncio
import logging
import os
import sys
import time

from tornado import netutil, process, web
from tornado.httpserver import HTTPServer

import kiel
from kiel.web.shutdown import is_shutting_down


class ProduceHandler(web.RequestHandler):
    async def get(self):
        if self.get_query_argument("hold", ""):
            logging.info("holding a request")
            while not is_shutting_down():
                await asyncio.sleep(0.3)
        sent = await self.settings["producer"].produce("orders", "late")
        self.write({"offset": sent.offset})


async def main(brokers, sockets, path):
    output = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    async def handle(record):
        os.write(output, b"begun %d\n" % record.offset)
        await asyncio.sleep(0.5)
        os.write(output, b"done %d\n" % record.offset)

    consumer = kiel.ManagedConsumer(
        brokers, "serving", ["orders"], auto_offset_reset="earliest", session_timeout_ms=6000, heartbeat_interval_ms=300
    )
    async with kiel.Producer(brokers) as producer:
        server = HTTPServer(web.Application([("/", ProduceHandler)], producer=producer))
        server.add_sockets(sockets)
        processing = consumer.process(handle)
        await kiel.run_until_stopped(server, consumer, producer, processing)
    os.write(output, b"ended\n")


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(process)d %(levelname)s %(name)s: %(message)s")
    brokers, port, path = sys.argv[1:4]
    sockets = netutil.bind_sockets(int(port), "127.0.0.1")
    if sys.argv[4:] == ["fork"]:
        parent = os.getpid()
        process.fork_processes(2, max_restarts=0)
        # The second child is still starting when its parent dies.
        if process.task_id() == 1:
            logging.info("waiting for the parent to die")
            while os.getppid() == parent:
                time.sleep(0.02)
    asyncio.run(main(brokers, sockets, path))
