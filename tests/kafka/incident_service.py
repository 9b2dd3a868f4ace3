"""One instance of the service of test_incidents.py. It follows the manual, and changes no setting.

It accepts orders over HTTP, and four consumer groups store them in PostgreSQL. It also runs on kiel 0.21.
"""

import argparse
import asyncio
import json
import logging

import asyncpg
from tornado import web

import kiel
from kiel.web import HealthHandler, ProducingMixin

KINDS = "grouped-loop", "grouped-process", "managed-loop", "managed-process"


class Orders(ProducingMixin, web.RequestHandler):
    async def post(self):
        order = json.loads(self.request.body)
        await self.settings["producer"].try_produce(self.settings["topic"], order, key=order["customer"])


async def start_consumer(kind, options):
    """Return the consumer, and the Future of its loop or of process()."""
    pool = await asyncpg.create_pool(options.database, min_size=1, max_size=2)

    async def store(order):
        if order["item"] in ("invalid", options.wrongly_reject):
            raise kiel.Reject("unknown item: " + order["item"])
        await pool.execute(f"INSERT INTO {options.topic} (kind, number) VALUES ($1, $2)", kind, order["number"])

    async def store_record(record):
        await store(record.value)

    group = f"{options.topic}-{kind}"
    if kind.startswith("grouped"):
        consumer = kiel.GroupedConsumer(options.brokers, group, [options.zookeeper], topics=[options.topic])
    else:
        consumer = kiel.ManagedConsumer(options.brokers, group, [options.topic])
    await consumer.connect()
    if kind.endswith("loop"):
        return consumer, kiel.consume_until_closed(consumer, options.topic, store)
    return consumer, consumer.process(store_record)


async def main(options):
    producer = kiel.Producer(options.brokers)
    await producer.connect()
    consumers, loops = zip(*await asyncio.gather(*[start_consumer(kind, options) for kind in KINDS]))
    routes = [("/orders", Orders), ("/health/(alive|ready)", HealthHandler, {"clients": [*consumers, producer]})]
    server = web.Application(routes, producer=producer, topic=options.topic).listen(options.port, "127.0.0.1")
    await kiel.run_until_stopped(server, *consumers, producer, *loops)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--brokers", nargs="+")
    parser.add_argument("--zookeeper")
    parser.add_argument("--database")
    parser.add_argument("--topic", help="also the table's name")
    parser.add_argument("--port", type=int)
    parser.add_argument("--wrongly-reject", metavar="ITEM")
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    logging.getLogger("tornado.access").setLevel(logging.WARNING)
    asyncio.run(main(parser.parse_args()))
