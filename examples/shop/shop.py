"""Creates the shop's clients and routes, and starts its background loops."""

from tornado import gen, web

import kiel
from archive import Archive
from billing import Billing
from handlers import CreateOrder, OrderForm, RecentInvoices, WaitForInvoice
from health import EndOffsets, Health
from rejects import Rejects


class Shop:
    def __init__(self, brokers, zk_hosts, database):
        common = dict(
            connect_in_background=True,  # start even if Kafka is down
            fast_failover=True,  # leave a dead broker after the leader election
        )
        # Every topic needs an entry. None means JSON.
        formats = {"orders": None, "invoices": None, "rejects": bytes}
        producer = kiel.Producer(
            brokers, serializer=formats, delivery_timeout_ms=5000, **common
        )
        rejects = Rejects(producer)

        def create_member(group, **settings):
            settings.update(
                common,
                topics=["orders"],
                allocator_fn=kiel.steady_allocator,
                on_error=rejects.add_undecodable,
            )
            return kiel.GroupedConsumer(brokers, group, zk_hosts, **settings)

        self.billing = Billing(create_member, producer, rejects)
        self.archive = Archive(create_member, database, rejects)
        self.reader = kiel.SingleConsumer(brokers, key_deserializer=str, **common)
        members = [self.billing.consumer, self.archive.consumer]
        self.clients = members + [self.reader, producer]
        self.end_offsets = EndOffsets()
        routes = [
            ("/", OrderForm),
            ("/orders", CreateOrder),
            ("/invoices/(.+)", WaitForInvoice),
            ("/health", Health, dict(members=members, end_offsets=self.end_offsets)),
        ]
        self.application = web.Application(routes, producer=producer)

    @gen.coroutine
    def start(self):
        """Connect, and return the Futures of the background loops."""
        invoices = RecentInvoices()
        self.application.settings["invoices"] = invoices
        yield gen.multi([client.connect() for client in self.clients])
        reader = self.reader
        reading = kiel.consume_until_closed(
            reader, "invoices", invoices.add, records=True, start=reader.BEGINNING
        )
        polling = gen.convert_yielded(self.end_offsets.poll(reader))
        return [self.billing.start(), self.archive.start(), reading, polling]
