"""Run this in the shop's directory: python -m unittest test_shop"""

import json

from tornado import testing

from kiel.testing import EmbeddedCluster, EmbeddedZooKeeper
from shop import Shop


class ShopTest(testing.AsyncHTTPTestCase):
    def get_app(self):
        self.cluster = EmbeddedCluster()
        self.addCleanup(self.cluster.close)
        for topic in "orders", "invoices":
            self.cluster.create_topic(topic)
        zookeeper = EmbeddedZooKeeper()
        self.addCleanup(zookeeper.close)
        self.shop = Shop(self.cluster.brokers, zookeeper.hosts, ":memory:")
        self.loops = self.io_loop.run_sync(self.shop.start)
        return self.shop.application

    def tearDown(self):
        for client in self.shop.clients:
            self.io_loop.run_sync(client.close)
        self.io_loop.run_sync(lambda: self.loops)
        super().tearDown()

    def test_order_is_billed(self):
        response = self.fetch("/orders", method="POST", body="item=tea")
        invoice = json.loads(response.body)
        self.assertEqual((invoice["item"], invoice["total"]), ("tea", 10))
        self.assertEqual(self.cluster.values("invoices"), [invoice])

    def test_invalid_order_is_dead_lettered(self):
        self.cluster.produce("orders", {"id": "1"})
        self.io_loop.run_sync(lambda: self.cluster.caught_up("billing", "orders"))
        self.assertEqual(self.cluster.values("dlq.billing.orders"), [{"id": "1"}])
