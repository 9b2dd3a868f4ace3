"""The consumer group "billing" writes an invoice for each order."""

from tornado import gen

import kiel
from rejects import is_valid


class Billing(object):
    def __init__(self, create_member, producer, rejects):
        self.consumer = create_member("billing", fetch_interval_ms=20)
        self.producer = producer
        self.rejects = rejects

    def start(self):
        return kiel.consume_until_closed(
            self.consumer, "orders", self.bill, handler_timeout_ms=60000
        )

    @gen.coroutine
    def bill(self, order):
        if not is_valid(order):  # no retry can fix this order
            yield self.rejects.add_invalid(order)
            return
        invoice = dict(order, total=10)
        # In an outage, this raises ProduceError, and kiel retries the order.
        yield self.producer.produce("invoices", invoice, key=order["id"])
