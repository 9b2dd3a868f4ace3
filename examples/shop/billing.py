"""The consumer group "billing" writes an invoice for each order."""

import kiel
from rejects import is_valid


class Billing:
    def __init__(self, create_member, producer, rejects):
        self.consumer = create_member("billing", max_poll_records=100)
        self.producer = producer
        self.rejects = rejects

    def start(self):
        return kiel.consume_until_closed(
            self.consumer, "orders", self.bill_all, batch=True, handler_timeout_ms=60000
        )

    def bill_all(self, orders):
        """kiel waits for all of these Futures, so the invoices share a round trip."""
        return [self.bill(each) for each in orders]

    def bill(self, order):
        if not is_valid(order):  # no retry can fix this order
            return self.rejects.add_invalid(order)
        invoice = {"id": order["id"], "item": order["item"], "total": 10}
        # In an outage, this fails with ProduceError, and kiel retries the batch.
        return self.producer.produce("invoices", invoice, key=order["id"])
