"""The shop's handlers on aiokafka: ``with_aiokafka.py PORT BROKER``, in a copy of the shop's directory."""

import asyncio
import functools
import json
import sys
import types
from collections.abc import AsyncIterator
from typing import Any

import aiokafka
import control
import msgspec
from archive import Archive
from billing import Billing
from handlers import CreateOrder, RecentInvoices, WaitForInvoice
from tornado import web
from validation import check

# These match kiel's JSON codecs and its commit interval.
READING = {"value_deserializer": msgspec.json.decode, "auto_offset_reset": "earliest", "auto_commit_interval_ms": 1000}
WRITING = {"value_serializer": lambda value: json.dumps(value).encode(), "key_serializer": str.encode}


class Member:
    """A group member that applies the shop's batching settings."""

    def __init__(self, broker: str, group: str, max_poll_records: int, **others: int) -> None:
        self.client = aiokafka.AIOKafkaConsumer(
            "orders",
            bootstrap_servers=broker,
            group_id=group,
            enable_auto_commit=group == "billing",
            fetch_max_wait_ms=others.get("max_wait_time", 1000),
            **READING,
        )
        self._limit = max_poll_records
        self._interval = others.get("fetch_interval_ms", 0) / 1000
        self._pauses = 0

    def pause(self, seconds: float) -> None:
        self._pauses += 1
        self.client.pause(*self.client.assignment())
        asyncio.get_running_loop().call_later(seconds, self._resume)

    def _resume(self) -> None:
        self._pauses -= 1
        if not self._pauses:
            self.client.resume(*self.client.assignment())

    async def batches(self) -> AsyncIterator[list[Any]]:
        while True:
            fetched = await self.client.getmany(timeout_ms=1000, max_records=self._limit)
            orders = [record.value for records in fetched.values() for record in records]
            if not orders:
                continue
            if self._interval and len(orders) < self._limit:
                self.pause(self._interval)  # A sleep would not stop the prefetch.
            yield orders


async def bill(billing: Billing) -> None:
    async for orders in billing.consumer.batches():
        await asyncio.gather(*[await sending for sending in billing.bill_all(orders)])


async def store(archive: Archive) -> None:
    async for orders in archive.consumer.batches():
        check(orders)
        await asyncio.get_running_loop().run_in_executor(None, archive.insert, orders)
        await archive.consumer.client.commit()


async def read(reader: aiokafka.AIOKafkaConsumer, invoices: RecentInvoices) -> None:
    async for record in reader:
        invoices.add(record)


async def main(port: str, broker: str) -> None:
    client = aiokafka.AIOKafkaProducer(bootstrap_servers=broker, enable_idempotence=True, **WRITING)
    producer = types.SimpleNamespace(produce=client.send, try_produce=client.send_and_wait)
    reader = aiokafka.AIOKafkaConsumer("invoices", bootstrap_servers=broker, key_deserializer=bytes.decode, **READING)
    create_member = functools.partial(Member, broker)
    billing = Billing(create_member, producer)
    archive = Archive(create_member, "orders.db")
    invoices = RecentInvoices()
    await asyncio.gather(*[each.start() for each in (client, reader, billing.consumer.client, archive.consumer.client)])
    routes = [("/orders", CreateOrder), ("/invoices/(.+)", WaitForInvoice)]
    application = web.Application(routes, producer=producer, invoices=invoices)
    control.add_routes(application, billing.consumer.pause)
    application.listen(int(port), "127.0.0.1")
    await asyncio.gather(bill(billing), store(archive), read(reader, invoices))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:3]))
