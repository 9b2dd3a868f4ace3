"""The shop with the control routes: ``with_kiel.py PORT BROKER ZOOKEEPER``, in a copy of the shop's directory."""

import sys

import control
import serve
from shop import Shop
from tornado import ioloop


def main(port: str, broker: str, zookeeper: str) -> None:
    shop = Shop(broker, zookeeper, "orders.db")
    consumer = shop.billing.consumer

    def pause_billing(seconds: float) -> None:
        consumer.pause("orders")
        ioloop.IOLoop.current().call_later(seconds, consumer.resume, "orders")

    control.add_routes(shop.application, pause_billing)
    serve.serve(shop, serve.listen("127.0.0.1", int(port)), 1)


if __name__ == "__main__":
    main(*sys.argv[1:])
