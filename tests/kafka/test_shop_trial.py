"""Two processes of examples/shop, under load, go through a kill -9, or a deploy while the database refuses orders."""

import collections
import contextlib
import json
import re
import socket
import sqlite3
import time

import pytest
from tornado import gen, httpclient, ioloop, iostream

import kiel
from tests.support import admin, needs, process, shop_example
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until
from tests.support.zookeeper import ZooKeeperServer

ORDERS_PER_TICK = 5
TICK_SECONDS = 0.05
PARTITIONS = 6
ORDERS_PER_STEP = 500
BROWSERS_PER_SECOND = 50
REQUEST = b"%s HTTP/1.1\r\nHost: shop\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: %d\r\n\r\n"

# The shop's insert is idempotent, so "writes" records what its table would hide.
SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE orders (id PRIMARY KEY, item);
CREATE TABLE writes (number INTEGER, at);
CREATE TABLE refused (pattern);
CREATE TRIGGER observe BEFORE INSERT ON orders BEGIN
    SELECT RAISE(ABORT, 'refused') FROM refused WHERE NEW.id GLOB pattern;
    INSERT INTO writes VALUES (NEW.id, (julianday('now') - julianday('1970-01-01')) * 86400);
END;
"""

pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(400)]

Counts = collections.namedtuple("Counts", "lost duplicated reordered")


def count_faults(numbers, total):
    latest = {}
    reordered = 0
    for number in numbers:
        reordered += number < latest.get(number % PARTITIONS, 0)
        latest[number % PARTITIONS] = number
    return Counts(len(set(range(total)) - set(numbers)), len(numbers) - len(set(numbers)), reordered)


class Trial:
    """Order N goes to partition N % PARTITIONS."""

    def __init__(self, brokers, zookeeper, database, *options):
        self._brokers = brokers
        self._database = database
        self._options = ["--brokers", brokers[0], "--zookeeper", zookeeper, "--database", database] + list(options)
        self._is_producing = True
        self.shops = []
        self.sent_at = []
        with contextlib.closing(sqlite3.connect(database)) as db:
            db.executescript(SCHEMA)

    def sql(self, statement, *values):
        with contextlib.closing(sqlite3.connect(self._database, timeout=60)) as db, db:
            return db.execute(statement, values).fetchall()

    def close(self):
        print(self.logs())  # pytest shows them if the test failed
        for shop in self.shops:
            shop.close()

    def logs(self):
        return "\n".join(shop.log() for shop in self.shops)

    @gen.coroutine
    def start(self):
        yield [self.start_shop(), self.start_shop()]
        self._producing = self._produce()
        yield self.until_archived(range(ORDERS_PER_STEP))

    @gen.coroutine
    def start_shop(self):
        shop = process.Server("kiel-shop-")
        self.shops.append(shop)
        port = yield shop_example.start(shop, shop_example.SERVE, *self._options)
        yield httpclient.AsyncHTTPClient().fetch("http://127.0.0.1:%d/health/alive" % port)
        yield until(lambda: "group archive: this member is now assigned" in shop.log(), describe=self.logs)
        return port

    @gen.coroutine
    def _stop_shop(self, shop):
        assert (yield ioloop.IOLoop.current().run_in_executor(None, shop.stop)) == 0, shop.log()

    @gen.coroutine
    def deploy(self):
        for old in self.shops[-2:]:
            yield self.start_shop()
            yield self._stop_shop(old)

    @gen.coroutine
    def _produce(self):
        producer = kiel.Producer(self._brokers)
        yield producer.connect()
        while self._is_producing:
            sending = [gen.sleep(TICK_SECONDS)]
            for number in range(len(self.sent_at), len(self.sent_at) + ORDERS_PER_TICK):
                self.sent_at.append(time.time())
                order = {"id": str(number), "item": "tea"}
                sending.append(producer.produce("orders", order, partition=number % PARTITIONS))
            yield sending
        yield producer.close()

    def missing(self, numbers):
        return sorted(set(numbers).difference(number for (number,) in self.sql("SELECT number FROM writes")))

    def until_archived(self, numbers):
        def describe():
            return "missing from %s\n%s" % (self.missing(numbers)[:10], self.logs())

        return until(lambda: not self.missing(numbers), interval=0.5, describe=describe)

    def next_step(self):
        """Return the numbers of all orders so far, and of the next few seconds."""
        return range(len(self.sent_at) + ORDERS_PER_STEP)

    @gen.coroutine
    def _invoices_after_shutdown(self):
        reader = kiel.SingleConsumer(self._brokers)
        yield reader.connect()
        invoices = []
        loop = kiel.consume_until_closed(reader, "invoices", invoices.append, records=True, start=reader.BEGINNING)
        yield until(lambda: len(invoices) >= len(self.sent_at), 120, describe=self.logs)
        yield [self._stop_shop(shop) for shop in self.shops[-2:]]
        ends = yield reader.end_offsets("invoices")
        yield until(lambda: len(invoices) == ends[0])
        assert "Reject" not in self.logs()
        yield [reader.close(), loop]
        return [(int(each.value["id"]), each.timestamp / 1000.0) for each in invoices]

    @gen.coroutine
    def repair_and_check(self, is_held):
        """Return the figures. A stall is the delay of an order that the fault itself did not hold."""
        self.sql("DELETE FROM refused")
        repaired_at = time.time()
        backlog = set(self.missing(range(len(self.sent_at))))
        yield self.until_archived(self.next_step())
        self._is_producing = False
        yield self._producing
        total = len(self.sent_at)
        yield self.until_archived(range(total))
        billed = yield self._invoices_after_shutdown()
        writes = self.sql("SELECT number, at FROM writes ORDER BY rowid")
        for rows in writes, billed:
            assert count_faults([number for number, _ in rows], total) == Counts(0, 0, 0)
        billing_stall = max(at - self.sent_at[number] for number, at in billed)
        delays = [at - self.sent_at[number] for number, at in writes if not (number in backlog and is_held(number))]
        catch_up = max(at for number, at in writes if number in backlog) - repaired_at
        text = "%d orders, longest stall %.1f s (billing %.1f s), backlog of %d stored in %.1f s"
        return text % (total, max(delays), billing_stall, len(backlog), catch_up)


class Browsers:
    """They arrive on schedule at one of ``ports``, follow the redirect, and retry a failed order with its id."""

    def __init__(self, ports):
        self.ports = ports
        self.is_arriving = True
        self.total = 0
        self.waiting = set()
        self.most_waiting = 0
        self._idle = collections.defaultdict(list)  # {port: connections}

    @gen.coroutine
    def arrive(self):
        began = time.time()
        orders = []
        while self.is_arriving:
            while self.total <= (time.time() - began) * BROWSERS_PER_SECOND:
                self.waiting.add(self.total)
                orders.append(self._order(self.total))
                self.total += 1
            self.most_waiting = max(self.most_waiting, len(self.waiting))
            yield gen.sleep(1.0 / BROWSERS_PER_SECOND)
        yield orders
        for streams in self._idle.values():
            for stream in streams:
                stream.close()

    @gen.coroutine
    def _request(self, port, line, body=b""):
        """Tornado's client has no keep-alive, and would need about as much CPU time as the shop."""
        if self._idle[port]:
            stream = self._idle[port].pop()
        else:
            stream = yield iostream.IOStream(socket.socket()).connect(("127.0.0.1", port))
        stream.write(REQUEST % (line, len(body)) + body)
        head = yield stream.read_until(b"\r\n\r\n")
        headers = dict(re.findall(b"(.+?): (.+)\r\n", head))
        length = int(headers.get(b"Content-Length", 0))
        content = (yield stream.read_bytes(length)) if length else b""
        self._idle[port].append(stream)
        return (int(head.split()[1]), headers.get(b"Location"), content)

    @gen.coroutine
    def _order(self, number):
        status = None
        while status in (None, 503):
            port = self.ports[number % len(self.ports)]
            try:
                status, location, content = yield self._request(port, b"POST /orders", b"item=tea&id=%d" % number)
                while status in (303, 204):
                    status, _, content = yield self._request(port, b"GET " + location)
            except OSError:
                assert port not in self.ports, "only the killed process may drop a connection"
                status = None
        assert json.loads(content) == {"id": str(number), "item": "tea", "total": 10}
        self.waiting.remove(number)

    def until_caught_up(self):
        """Wait for five seconds of orders, and then until only the last second's browsers are waiting."""
        total = self.total + 5 * BROWSERS_PER_SECOND

        def has_caught_up():
            return self.total >= total and all(each >= self.total - BROWSERS_PER_SECOND for each in self.waiting)

        return until(has_caught_up, 90, describe=lambda: "%d browsers are waiting" % len(self.waiting))


@pytest.fixture
def old_trial(tmpdir):
    with ZooKeeperServer() as zookeeper:
        with OldKafka("0.9.0.1", zookeeper.address, {"num.partitions": PARTITIONS}) as kafka:
            for topic in "orders", "invoices":
                admin.topics_of(kafka.port, topic)  # This creates it.
            trial = Trial(kafka.bootstrap, zookeeper.address, str(tmpdir.join("orders.db")))
            yield trial
            trial.close()


@pytest.fixture
def trial(tmpdir):
    """The shop's topic and group names are fixed, so it gets its own servers."""
    needs.kafka()
    with KafkaServers() as kafka, ZooKeeperServer() as zookeeper:
        kafka.create_topic("orders", partitions=PARTITIONS)
        for topic in "invoices", "another-team":
            kafka.create_topic(topic)
        trial = Trial(kafka.bootstrap, zookeeper.address, str(tmpdir.join("orders.db")))
        yield trial
        trial.close()


@pytest.fixture(params=["trial", "old_trial"], ids=["current-kafka", "old-kafka"])
def each_trial(request):
    return request.getfixturevalue(request.param)


@on_loop(timeout=380)
def test_browsers_catch_up_after_a_kill(each_trial, record_property):
    trial = each_trial
    browsers = Browsers((yield [trial.start_shop(), trial.start_shop()]))
    arriving = browsers.arrive()
    yield browsers.until_caught_up()
    trial.shops[0].kill()
    killed_at = time.time()
    del browsers.ports[0]
    # Its partitions wait for its session to expire. The other process must then catch up alone.
    yield browsers.until_caught_up()
    recovery = time.time() - killed_at
    browsers.ports.append((yield trial.start_shop()))
    yield browsers.until_caught_up()
    browsers.is_arriving = False
    yield arriving
    assert not browsers.waiting
    assert browsers.most_waiting > BROWSERS_PER_SECOND
    yield trial.until_archived(range(browsers.total))
    assert trial.sql("SELECT COUNT(*) FROM orders") == [(browsers.total,)]
    text = "Shop with a kill -9: %d orders, at most %d browsers waiting, caught up %.1f s after the kill"
    record_property("figures", text % (browsers.total, browsers.most_waiting, recovery))


@on_loop(timeout=380)
def test_bad_record_holds_only_its_partition_through_a_deploy(trial, record_property):
    def is_held(number):
        return number >= bad and number % PARTITIONS == bad % PARTITIONS

    yield trial.start()
    bad = len(trial.sent_at) + 100
    trial.sql("INSERT INTO refused VALUES (?)", str(bad))
    blame = "the handler failed for orders[%d] at offset %d " % (bad % PARTITIONS, bad // PARTITIONS)
    yield until(lambda: blame in trial.logs(), describe=trial.logs)
    yield trial.until_archived([each for each in trial.next_step() if not is_held(each)])
    yield trial.deploy()
    yield trial.until_archived([each for each in trial.next_step() if not is_held(each)])
    record_property("figures", "Shop with a bad record: " + (yield trial.repair_and_check(is_held)))
    assert trial.logs().count("the handler failed for orders[") == trial.logs().count(blame)


@on_loop(timeout=380)
def test_archive_catches_up_after_a_deploy_during_a_database_outage(trial, record_property):
    def until_backlog_has_grown():
        total = len(trial.sent_at) + 2 * ORDERS_PER_STEP
        return until(lambda: len(trial.sent_at) >= total)

    yield trial.start()
    trial.sql("INSERT INTO refused VALUES ('*')")
    yield until_backlog_has_grown()
    yield trial.deploy()
    yield until_backlog_has_grown()
    record_property("figures", "Shop with a database outage: " + (yield trial.repair_and_check(lambda number: True)))
