"""A close() that the event loop never finishes must not hide its consequences."""

import os
import subprocess
import sys

import pytest

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
ADVICE = "the event loop stopped before the client had closed"

PROGRAM = """
import logging, sys, kiel
from tornado import gen, ioloop

logging.basicConfig()
broker, zookeeper, kind, ending = sys.argv[1:]

class Checkpointing(kiel.SingleConsumer):
    def wind_down(self):
        return gen.sleep(0.01)

class Synchronous(kiel.SingleConsumer):
    def wind_down(self):
        pass

group = dict(topics=["orders"], auto_offset_reset="earliest")
client = {
    "producer": lambda: kiel.Producer(broker),
    "single": lambda: kiel.SingleConsumer(broker),
    "subclass": lambda: Checkpointing(broker),
    "synchronous": lambda: Synchronous(broker),
    "managed": lambda: kiel.ManagedConsumer(broker, "billing", **group),
    "grouped": lambda: kiel.GroupedConsumer(broker, "billing", zookeeper, **group),
    "share": lambda: kiel.ShareConsumer(broker, "billing", ["orders"]),
}[kind]()

@gen.coroutine
def work():
    if kind == "share":
        admin = kiel.Admin(broker)
        yield admin.connect()
        yield admin.alter_configs("group", {"billing": {"share.auto.offset.reset": "earliest"}})
        yield admin.close()
    yield client.connect()
    if isinstance(client, kiel.SingleConsumer):
        list((yield client.consume("orders", start=client.BEGINNING)))
    elif kind != "producer":
        list((yield client.consume("orders")))

def stop():
    if ending == "shut_down, stop":
        kiel.shut_down(client)
        return loop.stop()
    if kind == "producer":
        client.produce("bills", "book")
    else:
        client.acknowledge() if kind == "share" else client.acknowledge("orders")
    if ending != "stop, close":
        client.close()
    loop.stop()

loop = ioloop.IOLoop.current()
loop.run_sync(work)
loop.add_callback(stop)
loop.start()
if ending == "stop, close":
    client.close()
if ending == "run_sync":
    loop.run_sync(client.close)
"""


@pytest.fixture
def warnings_of(kiel_cluster, kiel_zookeeper):
    for topic in "orders", "bills":
        kiel_cluster.create_topic(topic)
    kiel_cluster.produce("orders", "book")

    def run(kind, ending):
        arguments = [kiel_cluster.bootstrap, ",".join(kiel_zookeeper.hosts), kind, ending]
        output = subprocess.check_output(
            [sys.executable, "-c", PROGRAM] + arguments, stderr=subprocess.STDOUT, cwd=ROOT
        )
        return [line for line in output.decode().splitlines() if line.startswith(("WARNING:kiel", "ERROR"))]

    return run


@pytest.mark.parametrize("ending", ["close, stop", "stop, close"])
def test_producer_sends_its_records_at_exit(warnings_of, kiel_cluster, ending):
    assert warnings_of("producer", ending) == []
    assert kiel_cluster.values("bills") == ["book"]


@pytest.mark.parametrize("kind", ["grouped", "managed", "subclass", "share"])
def test_consumer_reports_redelivery(warnings_of, kind):
    (warning,) = warnings_of(kind, "close, stop")
    assert "records may be redelivered" in warning and ADVICE in warning


def test_unfinished_shut_down_reports_running_batch(warnings_of):
    (warning,) = warnings_of("grouped", "shut_down, stop")
    assert "records may be redelivered" in warning and ADVICE in warning


@pytest.mark.parametrize("kind", ["single", "synchronous"])
def test_single_consumer_has_nothing_to_report(warnings_of, kind):
    assert warnings_of(kind, "close, stop") == []


def test_advice_finishes_the_producers_close(warnings_of, kiel_cluster):
    assert warnings_of("producer", "run_sync") == []
    assert kiel_cluster.values("bills") == ["book"]


def test_advice_finishes_the_consumers_close(warnings_of, kiel_cluster):
    assert warnings_of("grouped", "run_sync") == []
    kiel_cluster.wait_until_caught_up("billing", ["orders"])
