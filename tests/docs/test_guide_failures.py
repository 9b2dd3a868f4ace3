"""The program of docs/tornado.rst with bad records, failing handlers and an outage. Python 2.7 runs these tests too."""

import re

import pytest
import six
from tornado import concurrent, gen, httpclient, httpserver, testing

import kiel
from tests.docs import blocks
from tests.support.clients import connected, member_of
from tests.support.loop import on_loop
from tests.support.waiting import until

FILES = blocks.files("docs/tornado.rst")

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


def load(*replacements):
    code = FILES["background.py"] + "\n" + FILES["handlers.py"] + "\n" + FILES["shop.py"]
    for old, new in replacements:
        assert code.count(old) == 1
        code = code.replace(old, new)
    names = {}
    exec(re.sub("from (background|handlers) import .*", "", code), names)
    return names


class Service(object):
    def __init__(self, cluster, zookeeper, *replacements):
        self.shop = load(*replacements)["Shop"](cluster.brokers, zookeeper.hosts)
        listener, self._port = testing.bind_unused_port()
        self._server = httpserver.HTTPServer(self.shop.application)
        self._server.add_socket(listener)

    @gen.coroutine
    def start(self):
        self._loops = yield self.shop.start()

    @gen.coroutine
    def status(self, path, **options):
        url = "http://127.0.0.1:%d%s" % (self._port, path)
        response = yield httpclient.AsyncHTTPClient().fetch(url, raise_error=False, request_timeout=60, **options)
        raise gen.Return(response.code)

    @gen.coroutine
    def stop(self):
        self._server.stop()
        yield self._server.close_all_connections()
        yield [client.close() for client in self.shop.clients] + self._loops


@pytest.fixture
def cluster(kiel_cluster):
    for topic in "orders", "invoices", "rejects":
        kiel_cluster.create_topic(topic, partitions=1)
    return kiel_cluster


@gen.coroutine
def run_loop(cluster, handle, is_finished):
    """Return the acknowledged offset."""
    consumer = yield member_of(cluster, topics=["orders"])
    loop = load()["consume_until_closed"](consumer, "orders", handle)
    yield until(is_finished)
    offset = consumer.acknowledged.get("orders", {}).get(0, 0)
    yield [consumer.close(), loop]
    raise gen.Return(offset)


@on_loop()
def test_plain_handler_may_return_a_value_and_gets_no_tombstone(cluster):
    cluster.produce_many("orders", [0, None, 1, None, 2])
    attempts = []

    def handle(order):
        attempts.append(order)
        if attempts == [0, 1]:
            raise IOError("the database is unavailable")
        return {"id": order}

    assert (yield run_loop(cluster, handle, lambda: 2 in attempts)) == 5
    assert attempts == [0, 1, 1, 2]


@pytest.mark.parametrize(
    "code, error",
    [
        ("def handle(_): yield", "the handler needs @gen.coroutine"),
        ("@gen.coroutine\ndef handle(_): 1 / 0", "ZeroDivisionError"),
        pytest.param(
            "async def handle(_): 1 / 0", "ZeroDivisionError", marks=pytest.mark.skipif(six.PY2, reason="syntax")
        ),
    ],
    ids=["undecorated", "decorated", "native"],
)
@on_loop()
def test_failed_coroutine_acknowledges_nothing(cluster, caplog, code, error):
    cluster.produce("orders", 0)
    names = {"gen": gen}
    six.exec_(code, names)
    assert (yield run_loop(cluster, names["handle"], lambda: error in caplog.text)) == 0


@on_loop()
def test_loop_acknowledges_only_its_own_batch_before_its_next_call(cluster):
    for topic in "orders", "invoices":
        cluster.produce(topic, 0)
    consumer = yield member_of(cluster, topics=["orders", "invoices"])
    assert (yield consumer.consume("invoices", timeout_ms=30000))
    next_batch = concurrent.Future()

    class OneBatch(object):
        """Keeps the second call from the consumer, because that call would also acknowledge the batch."""

        batches = [consumer.consume("orders", timeout_ms=30000), next_batch]

        def consume(self, topic):
            return self.batches.pop(0)

        def __getattr__(self, name):
            return getattr(consumer, name)

    loop = load()["consume_until_closed"](OneBatch(), "orders", str)
    yield until(lambda: not OneBatch.batches)
    assert consumer.acknowledged["orders"] == {0: 1}
    assert not consumer.acknowledged.get("invoices", {}).get(0)
    yield consumer.close()
    next_batch.set_result([])
    yield loop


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
def test_hung_member_fails_its_health_check_and_releases_its_partitions(cluster, kiel_zookeeper, logbook):
    cluster.produce("orders", {"id": "1"})
    hung = Service(cluster, kiel_zookeeper, ("max_poll_interval_ms=60000", "max_poll_interval_ms=500"))
    billing = concurrent.Future()
    hung.shop.bill = lambda order: billing
    yield hung.start()
    # As the guide advises, a second topic has its own consumer, whose calls must not hide the hung loop.
    second = yield connected(kiel.GroupedConsumer(cluster.brokers, "billing", kiel_zookeeper.hosts, topics=["rejects"]))
    hung.shop.application.settings["members"].append(second)
    second_loop = load()["consume_until_closed"](second, "rejects", str)
    yield until(lambda: any("revoked with 1 unacknowledged" in line for line in logbook.lines()))
    assert (yield hung.status("/health")) == 503

    other = Service(cluster, kiel_zookeeper)
    yield other.start()
    yield until(lambda: cluster.values("invoices"))
    assert (yield other.status("/health")) == 200
    yield until(lambda: second.allocation.get("rejects"))
    billing.set_result(None)
    yield [hung.stop(), other.stop(), second.close(), second_loop]
    for text in "left the group", "call acknowledge(topic)", "503 GET /health":
        logbook.expect(text)
    logbook.allow("nobody seems to be reading")
