"""The source of a web application with process(), as docs/processing.rst describes it."""

SERVICE = """
import asyncio

from tornado import web

import kiel
from kiel.web import HealthHandler


class CreateOrder(web.RequestHandler):
    async def post(self):
        order = {"item": self.get_body_argument("item")}
        await self.settings["producer"].produce("orders", order)
        self.write(order)


async def bill(record):
    print("billed:", record.value)


async def main(brokers):
    # Start even if Kafka is down.
    consumer = kiel.ManagedConsumer(
        brokers, "billing", ["orders"], connect_in_background=True
    )
    async with kiel.Producer(brokers, connect_in_background=True) as producer:
        routes = [
            ("/orders", CreateOrder),
            ("/health/(alive|ready)", HealthHandler, {"clients": [consumer, producer]}),
        ]
        server = web.Application(routes, producer=producer).listen(8888)
        billing = consumer.process(bill, outage_errors=(ConnectionError, TimeoutError))
        await kiel.run_until_stopped(server, consumer, producer, billing)


asyncio.run(main(["localhost:9092"]))
"""
