"""Serves a Table over HTTP until SIGTERM: ``python -m tests.kafka.table_server BROKERS TOPIC PORT``."""

import asyncio
import json
import sys

from tornado import web

import kiel
from kiel.web import HealthHandler, MetricsHandler


class Prices(web.RequestHandler):
    async def get(self):
        table = self.settings["table"]
        if self.get_query_argument("fresh", None):
            await table.catch_up()
        self.write(dict(table))

    async def post(self):
        table = self.settings["table"]
        (key, value) = json.loads(self.request.body)
        await table.wait_for(await self.settings["producer"].produce(table.topic, value, key=key))
        self.write(dict(table))


async def main(brokers, topic, port):
    table = kiel.Table(brokers, topic)
    producer = kiel.Producer(brokers)
    routes = [
        ("/prices", Prices),
        ("/health/(alive|ready)", HealthHandler, {"clients": [table], "details": True}),
        ("/metrics", MetricsHandler, {"clients": [table, producer]}),
    ]
    server = web.Application(routes, table=table, producer=producer).listen(int(port), "127.0.0.1")
    await producer.connect()
    await table.connect()
    await kiel.run_until_stopped(server, table, producer)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
