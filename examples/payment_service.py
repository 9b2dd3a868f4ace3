"""A fake payment service for billing.py. It is busy or slow for some orders and rejects others."""

import asyncio
import collections

from tornado import escape, httpserver, netutil, web


class PaymentService:
    """An HTTP server that listens at ``url``, on a free loopback port.

    ``calls`` counts the requests per order number. ``charged`` is the set of charged order numbers.
    """

    def __init__(self):
        self.calls = collections.Counter()
        self.charged = set()
        # log_function disables the access log.
        application = web.Application([("/", _ChargeHandler, dict(payments=self))], log_function=lambda handler: None)
        (socket,) = netutil.bind_sockets(0, "127.0.0.1")
        self.url = "http://127.0.0.1:%d/" % socket.getsockname()[1]
        self._server = httpserver.HTTPServer(application)
        self._server.add_socket(socket)

    async def __aenter__(self):
        return self

    async def __aexit__(self, *exception):
        self._server.stop()
        await self._server.close_all_connections()


class _ChargeHandler(web.RequestHandler):
    def initialize(self, payments):
        self.payments = payments

    async def post(self):
        order = escape.json_decode(self.request.body)
        number = order.get("number") if isinstance(order, dict) else None
        if not isinstance(number, int):
            self.reject("invalid order number: %s" % (number,))
            return
        self.payments.calls[number] += 1
        if number % 50 == 33:
            self.reject("the card has expired")
        elif number == 150 or (number % 7 == 0 and self.payments.calls[number] == 1):
            self.set_status(503)
            self.set_header("Retry-After", "1")
        else:
            await asyncio.sleep(0.5 if number % 11 == 0 else 0.1)
            # Charging is idempotent: a redelivered order is not charged twice.
            self.payments.charged.add(number)

    def reject(self, reason):
        self.set_status(422)
        self.write({"error": reason})
