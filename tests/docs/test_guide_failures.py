"""The program of docs/tornado.rst with bad records, failing handlers and an outage. Python 2.7 runs these tests too."""

import json
import re

import pytest
from tornado import concurrent, gen, httpclient, httpserver, testing

import kiel
from tests.docs import blocks
from tests.support.loop import on_loop
from tests.support.waiting import until

FILES = blocks.files("docs/tornado.rst")

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


def load(*replacements):
    code = FILES["handlers.py"] + "\n" + FILES["shop.py"]
    for old, new in replacements:
        assert code.count(old) == 1
        code = code.replace(old, new)
    names = {}
    exec(re.sub("from handlers import .*", "", code), names)
    return names


class Service(object):
    def __init__(self, cluster, zookeeper, *replacements):
        self.shop = load(*replacements)["Shop"](cluster.brokers, zookeeper.hosts)
        listener, self._port = testing.bind_unused_port()
        self._server = httpserver.HTTPServer(self.shop.application)
        self._server.add_socket(listener)

    @gen.coroutine
    def start(self):
        self.loops = yield self.shop.start()

    def fetch(self, path, **options):
        url = "http://127.0.0.1:%d%s" % (self._port, path)
        return httpclient.AsyncHTTPClient().fetch(url, raise_error=False, request_timeout=60, **options)

    @gen.coroutine
    def status(self, path, **options):
        raise gen.Return((yield self.fetch(path, **options)).code)

    @gen.coroutine
    def stop(self):
        self._server.stop()
        yield self._server.close_all_connections()
        yield [client.close() for client in self.shop.clients] + self.loops


@pytest.fixture
def cluster(kiel_cluster):
    for topic in "orders", "invoices", "rejects":
        kiel_cluster.create_topic(topic, partitions=1)
    return kiel_cluster


@pytest.mark.real_time
@on_loop(90)
def test_undecodable_order_is_stored_and_the_next_is_billed(cluster, kiel_zookeeper):
    cluster.produce_many("orders", [b"\xff{", None, b'{"id": "1"}'], serializer=bytes)
    service = Service(cluster, kiel_zookeeper)
    yield service.start()
    yield until(lambda: cluster.values("invoices"))
    yield service.stop()
    assert cluster.values("rejects", bytes) == [b"\xff{"]


@pytest.mark.real_time
@on_loop(90)
def test_outage_fails_the_post_but_not_the_health_check(cluster, kiel_zookeeper, logbook):
    cluster.broker_down()
    service = Service(cluster, kiel_zookeeper, ("delivery_timeout_ms=5000", "delivery_timeout_ms=200"))
    yield service.start()
    assert (yield service.status("/orders", method="POST", body="item=tea")) == 503
    assert (yield service.status("/health")) == 200
    yield service.stop()
    logbook.expect("503 POST /orders")
    for text in "no broker could be reached", "cannot connect", "delivery_timeout_ms":
        logbook.allow(text)


@pytest.mark.real_time
@on_loop(90)
def test_hung_handler_fails_its_loop_and_the_next_process_bills_the_order(cluster, kiel_zookeeper, logbook):
    cluster.produce("orders", {"id": "1"})
    hung = Service(cluster, kiel_zookeeper, ("handler_timeout_ms=60000", "handler_timeout_ms=500"))
    hung.shop.bill = lambda order: concurrent.Future()
    yield hung.start()
    with pytest.raises(kiel.HandlerTimeoutError):
        yield hung.loops.pop(0)
    yield hung.stop()

    other = Service(cluster, kiel_zookeeper)
    yield other.start()
    yield until(lambda: cluster.values("invoices"))
    yield other.stop()
    logbook.expect("did not finish orders[0] at offset 0")


@pytest.mark.real_time
@on_loop(90)
def test_health_reports_the_lag_behind_a_failing_order(cluster, kiel_zookeeper, logbook):
    def is_alarming(response):
        report = json.loads(response.body)
        return report["lag"] == 2 and report["retrying_ms"] > 0

    cluster.produce_many("orders", [{}, {"id": "1"}])
    service = Service(cluster, kiel_zookeeper)
    yield service.start()
    yield until(lambda: service.fetch("/health"), accept=is_alarming)
    yield service.stop()
    logbook.expect("the handler failed for orders[0] at offset 0")
