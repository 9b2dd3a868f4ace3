"""The shop of docs/tutorial.rst with bad records, failing handlers and an outage."""

import contextlib
import json
import re
import sqlite3
from urllib.parse import urlencode

import pytest
from tornado import concurrent, gen, httpclient, httpserver, testing

from tests.support import shop_example
from tests.support.loop import on_loop
from tests.support.waiting import until

ORDER = {"id": "1", "item": "tea"}
CYRILLIC = "\u0447\u0430\u0439".encode("utf-8")
DEAD_LETTERS = "dlq.billing.orders", "dlq.archive.orders"

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


class Service:
    def __init__(self, cluster, zookeeper, *replacements):
        self.shop = shop_example.load(*replacements)(cluster.brokers, zookeeper.hosts, ":memory:")
        listener, self._port = testing.bind_unused_port()
        self._server = httpserver.HTTPServer(self.shop.application)
        self._server.add_socket(listener)

    @gen.coroutine
    def start(self):
        self.loops = yield self.shop.start()

    def fetch(self, path, **options):
        url = "http://127.0.0.1:%d%s" % (self._port, path)
        return httpclient.AsyncHTTPClient().fetch(url, raise_error=False, request_timeout=60, **options)

    def order(self, **fields):
        return self.fetch("/orders", method="POST", body=urlencode(fields))

    @gen.coroutine
    def status(self, path, **options):
        return (yield self.fetch(path, **options)).code

    def until_healthy(self):
        return until(lambda: self.status("/health/ready"), accept=lambda status: status == 200)

    @gen.coroutine
    def stop(self):
        self._server.stop()
        yield self._server.close_all_connections()
        yield [client.close() for client in self.shop.clients] + self.loops


@pytest.fixture
def cluster(kiel_cluster):
    for topic in "orders", "invoices":
        kiel_cluster.create_topic(topic, partitions=1)
    return kiel_cluster


@pytest.mark.real_time
@on_loop(90)
def test_both_groups_reject_invalid_orders_and_handle_the_rest(cluster, kiel_zookeeper, tmpdir, logbook):
    invalid = [b"\xff{", b"[]", b'{"id": 1}']
    cluster.produce_many("orders", invalid + [None], serializer=bytes)
    cluster.produce_many("orders", [dict(ORDER, id=str(number)) for number in range(12)])
    service = Service(cluster, kiel_zookeeper, ("max_poll_records=500", "max_poll_records=5"))
    service.shop.archive.database = str(tmpdir.join("orders.db"))
    yield service.start()
    yield [cluster.caught_up(group, "orders") for group in ("billing", "archive")]
    yield service.stop()
    assert [sorted(cluster.values(each, bytes)) for each in DEAD_LETTERS] == [sorted(invalid)] * 2
    logbook.expect("sent to the dead-letter topic")
    assert len(cluster.values("invoices")) == 12
    with contextlib.closing(sqlite3.connect(service.shop.archive.database)) as db:
        assert db.execute("SELECT COUNT(*) FROM orders").fetchone() == (12,)


def test_order_needs_an_item_with_a_visible_character():
    is_valid = shop_example.namespace()["is_valid"]
    for item in "tea", "7", "?", "\u8336", "\u2615\ufe0f", "\u200btea":
        assert is_valid(dict(ORDER, item=item))
    for item in "", " ", "\u200b\u200d", "\ufeff", "\u00ad", "\ufe0f", "\u2800", "\u3164", "\x00":
        assert not is_valid(dict(ORDER, item=item))


@pytest.mark.real_time
@on_loop(90)
def test_metrics_name_each_client_and_have_the_series_of_the_alert_rules(cluster, kiel_zookeeper, logbook):
    cluster.produce_many("orders", [ORDER, {"id": "2"}])
    service = Service(cluster, kiel_zookeeper)
    yield service.start()
    yield cluster.caught_up("billing", "orders")
    metrics = (yield service.fetch("/metrics")).body.decode()
    yield service.stop()
    assert set(re.findall(r'messaging_client_id="(.+?)"', metrics)) == {"producer", "billing", "archive", "reader"}
    assert re.search(r'kiel_process_records_total{.*"billing".*outcome="dead_lettered".*} 1', metrics)
    for name in "kiel_process_oldest_age_seconds", "kiel_consumer_held", "kiel_consumer_skipped_total":
        assert "\n%s{" % name in metrics
    logbook.expect("sent to the dead-letter topic")


@pytest.mark.real_time
@on_loop(90)
def test_outage_fails_the_post_and_readiness_but_not_liveness(cluster, kiel_zookeeper, logbook):
    cluster.broker_down()
    service = Service(cluster, kiel_zookeeper, ("delivery_timeout_ms=5000", "delivery_timeout_ms=200"))
    yield service.start()
    response = yield service.order(item="tea")
    assert response.code == 503 and json.loads(response.body).keys() == {"id", "item", "error"}
    assert (yield [service.status("/health/alive"), service.status("/health/ready")]) == [200, 503]
    cluster.broker_up()
    yield until(lambda: service.order(item="tea"), accept=lambda response: response.code == 200)
    yield service.until_healthy()
    yield service.stop()
    logbook.expect("503 POST /orders")
    for text in "503 GET /health/ready", "no broker could be reached", "cannot connect", "delivery_timeout_ms":
        logbook.allow(text)


@pytest.mark.real_time
@on_loop(90)
def test_next_process_bills_the_order_of_a_hung_handler(cluster, kiel_zookeeper, logbook):
    cluster.produce("orders", ORDER)
    hung = Service(cluster, kiel_zookeeper, ("bill_all, batch=True", "bill_all, batch=True, handler_timeout_ms=500"))
    hung.shop.billing.bill = lambda order: concurrent.Future()
    yield hung.start()
    yield until(lambda: "retrying" in hung.shop.billing.consumer.health())
    yield hung.shop.billing.consumer.close()
    yield hung.stop()

    other = Service(cluster, kiel_zookeeper)
    yield other.start()
    yield until(lambda: cluster.values("invoices"))
    yield other.stop()
    logbook.expect("orders[0] at offset 0 has exceeded handler_timeout_ms")


@pytest.mark.real_time
@on_loop(90)
def test_failed_invoice_is_reported_and_retried_but_not_rejected(cluster, kiel_zookeeper, logbook):
    cluster.produce_many("orders", [ORDER, ORDER])
    cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"] * 1000)
    service = Service(cluster, kiel_zookeeper)
    yield service.start()
    yield until(lambda: "retrying" in service.shop.billing.consumer.health())
    cluster.clear_errors("produce")
    yield cluster.caught_up("billing", "orders")
    yield service.stop()
    assert len(cluster.values("invoices")) == 2
    logbook.expect("the handler failed for a batch of 2 records (orders[0] offsets 0 to 1)")
    logbook.allow("the handler failed for orders[0] at offset 0")
    logbook.allow("TOPIC_AUTHORIZATION_FAILED")


@pytest.mark.real_time
@on_loop(90)
def test_archive_stores_only_one_batch_while_commits_fail(cluster, kiel_zookeeper, logbook):
    cluster.produce_many("orders", [ORDER] * 20)
    service = Service(cluster, kiel_zookeeper, ("max_poll_records=500", "max_poll_records=5, api_timeout_ms=500"))
    stored = []

    def insert(orders):
        if not stored:
            cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 10000)
        stored.extend(orders)

    service.shop.archive.insert = insert
    yield service.start()
    yield until(lambda: stored and "retrying" in service.shop.archive.consumer.health())
    assert len(stored) <= 5
    cluster.clear_errors("offset_commit")
    yield cluster.caught_up("archive", "orders")
    yield service.stop()
    assert len(stored) == 20
    logbook.expect("the handler failed for")
    for text in "COORDINATOR_LOAD_IN_PROGRESS", "api_timeout_ms":
        logbook.allow(text)


@pytest.mark.real_time
@on_loop(90)
def test_invoices_of_a_backlog_share_requests(cluster, kiel_zookeeper):
    cluster.produce_many("orders", [dict(ORDER, id=str(number)) for number in range(200)])
    service = Service(cluster, kiel_zookeeper)
    yield service.start()
    yield cluster.caught_up("billing", "orders")
    requests = service.shop.billing.producer.metrics()["requests"].values()
    yield service.stop()
    assert [each["id"] for each in cluster.values("invoices")] == [str(number) for number in range(200)]
    assert 0 < sum(each["produce"]["duration"]["count"] for each in requests if "produce" in each) <= 50


@pytest.mark.real_time
@on_loop(90)
def test_unusual_orders_do_not_hold_their_partition(kiel_cluster, kiel_zookeeper, logbook):
    for topic, limit in ("orders", 2000000), ("invoices", 1000000):
        kiel_cluster.create_topic(topic, partitions=1, configs={"max.message.bytes": limit})
    long_item = b'{"id": "long", "item": "%s"}' % (CYRILLIC * 70000)
    orders = [
        long_item,
        b"x" * 1100000,
        b'{"id": "note", "item": "tea", "note": "%s"}' % (CYRILLIC * 70000),
        b'{"id": "half", "item": "\\ud83c"}',
        b'{"id": "\\ud83c", "item": "tea"}',
        b'{"id": "last", "item": "tea"}',
    ]
    for order in orders:
        kiel_cluster.produce("orders", order, serializer=bytes)
    service = Service(kiel_cluster, kiel_zookeeper)
    yield service.start()
    yield [kiel_cluster.caught_up(group, "orders") for group in ("billing", "archive")]
    yield service.stop()
    billed = [each["id"] for each in kiel_cluster.values("invoices")]
    rejected = set(kiel_cluster.values("dlq.billing.orders", bytes))
    assert billed == ["note", "last"]
    assert rejected == {orders[index] for index in (0, 1, 3, 4)}
    logbook.expect("sent to the dead-letter topic")


@pytest.mark.real_time
@on_loop(90)
def test_invoice_is_an_escaped_page_for_a_browser_and_json_for_other_clients(cluster, kiel_zookeeper):
    service = Service(cluster, kiel_zookeeper)
    yield service.start()
    yield service.order(id="1", item=b"<b>" + CYRILLIC)
    data = yield until(lambda: service.fetch("/invoices/1"), accept=lambda response: response.code == 200)
    page = yield service.fetch("/invoices/1", headers={"Accept": "text/html,*/*;q=0.8"})
    yield service.stop()
    assert json.loads(data.body) == {"id": "1", "item": "<b>" + CYRILLIC.decode("utf-8"), "total": 10}
    assert page.headers["Content-Type"] == "text/html; charset=UTF-8"
    assert b"<dd>&lt;b&gt;" + CYRILLIC in page.body
    assert page.headers["Vary"] == data.headers["Vary"] == "Accept"


@pytest.mark.real_time
@on_loop(90)
def test_retry_with_an_id_is_the_same_order_and_bad_requests_store_nothing(cluster, kiel_zookeeper, logbook):
    service = Service(cluster, kiel_zookeeper)
    yield service.start()
    for _ in range(2):
        response = yield service.order(id=CYRILLIC, item="tea")
        while response.code == 204:
            response = yield httpclient.AsyncHTTPClient().fetch(response.effective_url)
        assert json.loads(response.body) == {"id": CYRILLIC.decode("utf-8"), "item": "tea", "total": 10}
    assert (yield service.order(id=CYRILLIC, item="book")).code == 409
    assert (yield service.order(item="x" * 1001)).code == 413
    for blank in "", " \t", "\u00a0".encode("utf-8"):
        assert (yield service.order(item=blank)).code == 400
    for order_id in "..", "a/b", "x" * 101, "\u3164":
        assert (yield service.order(id=order_id, item="tea")).code == 400
    yield service.stop()
    assert len(cluster.values("orders")) == len(cluster.values("invoices")) == 1
    logbook.expect("POST /orders")


@pytest.mark.real_time
@on_loop(90)
def test_managed_consumers_are_healthy(cluster, kiel_zookeeper, logbook):
    logbook.allow("503 GET /health/ready")
    managed = "GroupedConsumer(brokers, group, zk_hosts,", "ManagedConsumer(brokers, group,"
    service = Service(cluster, kiel_zookeeper, managed)
    yield service.start()
    yield service.order(item="tea")
    yield until(lambda: cluster.values("invoices"))
    yield service.until_healthy()
    yield service.stop()
