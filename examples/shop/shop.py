"""Creates the shop's clients and routes, and starts its background loops."""

from tornado import gen, web

import kiel
from archive import Archive
from billing import Billing
from handlers import CreateOrder, OrderForm, RecentInvoices, WaitForInvoice
from kiel.web import HealthHandler, MetricsHandler


class Shop:
    def __init__(self, brokers, zk_hosts, database):
        common = dict(
            connect_in_background=True,  # start even if Kafka is down
            fast_failover=True,  # leave a dead broker after the leader election
        )
        producer = kiel.Producer(
            brokers, client_id="producer", delivery_timeout_ms=5000, **common
        )

        def create_member(group, **settings):
            settings.update(
                common,
                client_id=group,  # labels its metrics
                topics=["orders"],
                allocator_fn=kiel.steady_allocator,
                on_error="dead-letter",  # for an order that is not JSON
            )
            return kiel.GroupedConsumer(brokers, group, zk_hosts, **settings)

        self.billing = Billing(create_member, producer)
        self.archive = Archive(create_member, database)
        self.reader = kiel.SingleConsumer(
            brokers, client_id="reader", key_deserializer=str, **common
        )
        members = [self.billing.consumer, self.archive.consumer]
        self.clients = members + [self.reader, producer]
        routes = [
            ("/", OrderForm),
            ("/orders", CreateOrder),
            ("/invoices/(.+)", WaitForInvoice),
            ("/health/(alive|ready)", HealthHandler, {"clients": self.clients}),
            ("/metrics", MetricsHandler, {"clients": self.clients}),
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
        return [self.billing.start("orders"), self.archive.start("orders"), reading]
