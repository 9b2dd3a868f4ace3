"""Runs the shop, the listings that use it, and the README's Tornado application."""

import collections
import contextlib
import gc
import json
import os
import re
import signal
import socket
import sys

import pytest
from tornado import gen, httpclient, httpserver, locks, testing, web

import kiel
from tests.docs import blocks
from tests.support import process, shop_example
from tests.support.kafka import free_ports
from tests.support.loop import on_loop
from tests.support.replays import replay
from tests.support.waiting import until

FILES = dict(shop_example.FILES, **{"guide.py": blocks.containing("docs/shutdown.rst", "def run(main)")})

pytestmark = [pytest.mark.slow, pytest.mark.embedded, pytest.mark.real_time]


def is_listening(port):
    with contextlib.closing(socket.socket()) as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def fetch(port, path, body=None):
    url = "http://127.0.0.1:%d%s" % (port, path)
    return httpclient.AsyncHTTPClient().fetch(url, method="POST" if body else "GET", body=body, request_timeout=60)


def with_async_def(code):
    """Convert a file to native coroutines, as the guide's introduction says."""
    return re.sub(r"@gen.coroutine\n *def", "async def", code).replace("yield ", "await ")


@pytest.fixture
def files(request):
    if getattr(request, "param", None) == "await":
        return {name: with_async_def(code) for name, code in FILES.items()}
    return FILES


each_style = pytest.mark.parametrize("files", ["yield", "await"], indirect=True)


@pytest.fixture
def program(files):
    """A process whose directory has the guide's files."""
    with contextlib.closing(process.Server("guide-")) as server:
        for name, code in files.items():
            with open(os.path.join(server.directory, name), "w") as target:
                target.write(code)
        yield server
        print(server.log())  # pytest shows it if the test failed


@pytest.mark.sample
@on_loop(90)
def test_readme_application_bills_an_order_and_exits_on_ctrl_c(program):
    (port,) = free_ports(1)
    code = blocks.containing("README.md", "def bill(")
    code = code.replace("listen(8888)", 'listen(%d, "127.0.0.1")' % port)
    program.start([sys.executable, "-u", "-c", code])
    yield until(lambda: is_listening(port) or not program.running)
    assert program.running, program.log()
    yield fetch(port, "/orders", "item=book")
    yield until(lambda: "billed" in program.log())
    assert program.stop(signal.SIGINT) == 0
    assert process.without_stall_warnings(program.log()) == "billed: book\n"


def edit(program, name, old, new):
    path = os.path.join(program.directory, name)
    with open(path) as source:
        code = source.read()
    assert code.count(old) == 1
    with open(path, "w") as target:
        target.write(code.replace(old, new))


@on_loop(90)
def test_shop_answers_its_printed_command_and_exits_on_ctrl_c(program):
    port = yield shop_example.start(program, "serve.py")
    assert json.loads((yield fetch(port, "/orders", "item=book")).body)["total"] == 10
    with pytest.raises(process.ProcessError, match='is in use. Choose another .* make shop OPTIONS="--port [0-9]+"'):
        process.run([sys.executable, shop_example.SERVE, "--port", str(port)])
    assert program.stop(signal.SIGINT) == 0
    assert not re.search("ERROR|Traceback", program.log())


@on_loop(90)
def test_shop_accepts_orders_while_its_readiness_probe_announces_the_shutdown(program):
    port = yield shop_example.start(program, "serve.py", "--delay-ms", "20000")
    yield fetch(port, "/orders", "item=book")
    os.kill(program.pid, signal.SIGTERM)
    yield until(lambda: "SIGTERM" in program.log(), describe=program.log)
    with pytest.raises(httpclient.HTTPClientError, match="503"):
        yield fetch(port, "/health/ready")
    assert json.loads((yield fetch(port, "/orders", "item=tea")).body)["item"] == "tea"


@on_loop(90)
def test_shop_serves_during_a_hung_insert_and_exits_on_sigterm(program):
    edit(program, "archive.py", "batch=True", "batch=True, handler_timeout_ms=500")
    edit(program, "archive.py", "yield self.consumer.commit_offsets()", "import threading")
    edit(program, "archive.py", "self.insert, orders", "threading.Event().wait")
    edit(program, "serve.py", "sleep(5)", "sleep(1)")
    edit(program, "serve.py", "delay_ms=delay_ms)", "delay_ms=delay_ms, timeout_ms=2000)")
    port = yield shop_example.start(program, "serve.py")
    yield fetch(port, "/orders", "item=book")
    yield until(lambda: "exceeded handler_timeout_ms" in program.log(), describe=program.log)
    assert json.loads((yield fetch(port, "/orders", "item=tea")).body)["item"] == "tea"
    os.kill(program.pid, signal.SIGTERM)
    yield until(lambda: not program.running)
    assert program.stop() == 1
    assert "exiting anyway" in program.log()


@each_style
@on_loop(90)
def test_application_that_keeps_ioloop_start_exits_on_ctrl_c(program):
    edit(program, "serve.py", "ioloop.IOLoop.current().run_sync(main)", "from guide import run; run(main)")
    port = yield shop_example.start(program, "serve.py")
    yield fetch(port, "/orders", "item=book")
    assert program.stop(signal.SIGINT) == 0
    assert "shutdown finished" in program.log()


@each_style
@on_loop(90)
def test_forked_workers_bill_each_order_once_and_commit_at_shutdown(program, kiel_cluster, kiel_zookeeper):
    for topic in "orders", "invoices":
        kiel_cluster.create_topic(topic, partitions=4)
    servers = ["--brokers", kiel_cluster.brokers[0], "--zookeeper", kiel_zookeeper.hosts[0]]
    port = yield shop_example.start(program, "serve.py", "--processes", "2", *servers)

    items = ["item%02d" % number for number in range(20)]
    for item in items:
        response = yield fetch(port, "/orders", "item=" + item)
        while response.code == 204:
            response = yield httpclient.AsyncHTTPClient().fetch(response.effective_url)
        assert json.loads(response.body)["item"] == item

    yield kiel_cluster.caught_up("archive", "orders")
    program.stop(signal.SIGTERM)
    yield until(lambda: program.log().count("shutdown finished") == 2)
    yield kiel_cluster.caught_up("billing", "orders")
    assert sorted(invoice["item"] for invoice in kiel_cluster.values("invoices")) == items
    assert "Traceback" not in program.log()


@each_style
def test_example_test_passes(program, monkeypatch):
    monkeypatch.setenv("ASYNC_TEST_TIMEOUT", "60")
    process.run([sys.executable, "-m", "unittest", "test_shop.ShopTest.test_order_is_billed"], cwd=program.directory)


@on_loop(90)
def test_loop_survives_errors_of_the_handler_and_the_consumer(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", partitions=1)
    kiel_cluster.produce_many("orders", [0, 1, 2])
    kiel_cluster.push_errors("fetch", ["TOPIC_AUTHORIZATION_FAILED"])
    attempts = []

    @gen.coroutine
    def handle(order):
        attempts.append(order)
        if attempts == [0, 1]:
            raise OSError("the database is unavailable")

    consumer = kiel.SingleConsumer(kiel_cluster.brokers)
    yield consumer.connect()
    loop = kiel.consume_until_closed(consumer, "orders", handle, start=consumer.BEGINNING)
    yield until(lambda: 2 in attempts)
    yield consumer.close()
    yield loop
    assert attempts == [0, 1, 1, 2]
    assert len(logbook.expect("; retrying: ")) == 2


@on_loop(90)
def test_invoice_backlog_does_not_block_the_event_loop(kiel_cluster, kiel_zookeeper):
    for topic in "orders", "invoices":
        kiel_cluster.create_topic(topic, partitions=1)
    for number in range(1000):
        kiel_cluster.produce("invoices", {"id": number}, key=str(number))
    shop = shop_example.load()(kiel_cluster.brokers, kiel_zookeeper.hosts, ":memory:")
    loops = yield shop.start()
    invoices = shop.application.settings["invoices"]
    try:
        # A waiter resumes only when the background loop yields to the event loop.
        arrival = invoices.arrivals["0"] = locks.Condition()
        yield arrival.wait()
        assert len(invoices.by_id) < 1000
    finally:
        yield [client.close() for client in shop.clients] + loops


@on_loop(90)
def test_invoice_wakes_only_its_own_polls_and_outlasts_a_disconnect():
    names = shop_example.namespace(("seconds=8", "seconds=80"))
    invoices = names["RecentInvoices"]()
    record = collections.namedtuple("Record", "key value")
    lookups = []

    class ObservedInvoices(dict):
        def __contains__(self, key):
            lookups.append(key)
            return dict.__contains__(self, key)

    def has_no_waiters():
        gc.collect()
        return not invoices.arrivals

    invoices.by_id = ObservedInvoices()
    listener, port = testing.bind_unused_port()
    server = httpserver.HTTPServer(web.Application([("/(.+)", names["WaitForInvoice"])], invoices=invoices))
    server.add_socket(listener)
    try:
        polls = [fetch(port, "/8"), fetch(port, "/8")]
        with contextlib.closing(socket.create_connection(("127.0.0.1", port))) as client:
            client.sendall(b"GET /7 HTTP/1.1\r\nHost: shop\r\n\r\n")
            yield until(lambda: len(lookups) == 3)
        invoices.add(record("7", {"id": "7"}))
        assert json.loads((yield fetch(port, "/7")).body) == {"id": "7"}
        assert lookups.count("8") == 2
        invoices.add(record("8", {"id": "8"}))
        assert [json.loads(each.body) for each in (yield polls)] == [{"id": "8"}] * 2
        yield until(has_no_waiters)
    finally:
        server.stop()
        yield server.close_all_connections()


@on_loop(90)
def test_loop_continues_after_the_first_batch(kiel_cluster):
    names = {}
    exec(blocks.containing("docs/consuming.rst", "def show_all"), names)
    kiel_cluster.produce("orders", 1)
    consumer = kiel.ManagedConsumer(kiel_cluster.brokers, "billing", ["orders"], auto_offset_reset="earliest")
    yield consumer.connect()
    shown = []
    loop = names["show_all"](consumer, shown.append)
    yield until(lambda: shown)
    kiel_cluster.produce("orders", 2)
    yield until(lambda: 2 in shown)
    yield [consumer.close(), loop]
    assert shown == [1, 2]


def test_readme_of_the_shop_links_each_file():
    assert set(re.findall(r"\]\((\w+\.py)\)", blocks.page("examples/shop/README.md"))) == set(shop_example.FILES)


@on_loop(90)
def test_rejected_order_is_billed_once_after_a_fix(kiel_cluster, kiel_zookeeper, logbook):
    for topic in "orders", "invoices":
        kiel_cluster.create_topic(topic, partitions=1)
    kiel_cluster.produce_many("orders", [{"id": "1", "item": "coffee"}, {"id": "2"}])
    strict = shop_example.load(("MAX_LENGTH = 1000", "MAX_LENGTH = 3"))
    shop = strict(kiel_cluster.brokers, kiel_zookeeper.hosts, ":memory:")
    loops = yield shop.start()
    yield kiel_cluster.caught_up("billing", "orders")
    yield [client.close() for client in shop.clients] + loops
    shop = shop_example.load()(kiel_cluster.brokers, kiel_zookeeper.hosts, ":memory:")
    loops = yield shop.start()
    yield replay(kiel_cluster.brokers, "dlq.billing.orders")
    yield kiel_cluster.caught_up("billing", "retry.billing.orders.0s")
    yield [client.close() for client in shop.clients] + loops
    assert [each["item"] for each in kiel_cluster.values("invoices")] == ["coffee"]
    assert kiel_cluster.values("dlq.billing.orders")[2:] == [{"id": "2"}]
    logbook.expect("sent to the dead-letter topic")
