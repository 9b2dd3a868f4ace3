"""Request handlers that accept an order and wait for its invoice."""

import collections
import uuid

from tornado import gen, ioloop, locks, web

import kiel


class RecentInvoices(object):
    def __init__(self):
        self.by_id = collections.OrderedDict()
        self.changed = locks.Condition()

    def add(self, record):
        if record.value is None:  # a tombstone deletes its key
            self.by_id.pop(record.key, None)
        else:
            self.by_id[record.key] = record.value
        if len(self.by_id) > 10000:
            self.by_id.popitem(last=False)
        self.changed.notify_all()


class CreateOrder(web.RequestHandler):
    @gen.coroutine
    def post(self):
        order = {"id": uuid.uuid4().hex, "item": self.get_body_argument("item")}
        producer = self.settings["producer"]
        try:
            yield producer.try_produce("orders", order, key=order["id"])
        except (kiel.BufferFullError, kiel.ProduceError):
            raise web.HTTPError(503)
        self.redirect("/invoices/" + order["id"], status=303)


class WaitForInvoice(web.RequestHandler):
    disconnected = False

    @gen.coroutine
    def get(self, order_id):
        invoices = self.settings["invoices"]
        deadline = ioloop.IOLoop.current().time() + 8
        while order_id not in invoices.by_id:
            changed = yield invoices.changed.wait(deadline)
            if self.disconnected or not changed:
                self.set_status(204)  # the client polls again
                return
        self.write(invoices.by_id[order_id])

    def on_connection_close(self):
        self.disconnected = True
