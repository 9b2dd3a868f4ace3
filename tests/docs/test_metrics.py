"""Checks the examples of docs/metrics.rst, and the Grafana dashboard."""

import asyncio
import json
import os
import re
import sys
import textwrap

import pytest
from tornado import httpclient

import kiel
from kiel.web import metric_collector, prometheus
from tests.docs import blocks
from tests.docs.web_application import WebApplication
from tests.support import process
from tests.support.waiting import block_until

pytestmark = pytest.mark.slow

DOCS = os.path.join(os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))), "docs")

APPLICATION = """
import asyncio
from tornado import web
import kiel

async def main(brokers):
    consumer = kiel.ManagedConsumer(brokers, "billing", ["orders"], client_id="billing")
    async with kiel.Producer(brokers) as producer, consumer:
%s
        await kiel.run_until_stopped(web.Application(routes).listen(8888), consumer, producer)

asyncio.run(main(["localhost:9092"]))
"""


def code(text):
    (found,) = [block for block in blocks.python("docs/metrics.rst") if text in block]
    return found


@pytest.mark.embedded
def test_prometheus_example_serves_consumer_metrics(kiel_cluster):
    kiel_cluster.create_topic("orders")
    site = WebApplication(APPLICATION % textwrap.indent(code(blocks.METRICS[0]), " " * 8), kiel_cluster.brokers[0])

    async def serves_metrics():
        try:
            response = await httpclient.AsyncHTTPClient().fetch(site.url + "/metrics")
        except ConnectionRefusedError:
            return False
        return b'kiel_consumer_member{messaging_client_id="billing"' in response.body

    try:
        block_until(lambda: asyncio.run(serves_metrics()), interval=0.02, describe=site.log)
        assert site.stop() == 0
    finally:
        site.close()


@pytest.mark.embedded
def test_opentelemetry_example_exports_consumer_metrics(kiel_cluster):
    for topic in "orders", "dlq.billing.orders":
        kiel_cluster.create_topic(topic)
    program = code(blocks.METRICS[1])
    assert "localhost:9092" in program
    worker = process.Server("worker-")
    try:
        program = program.replace("localhost:9092", kiel_cluster.brokers[0])
        worker.start([sys.executable, "-u", "-W", "always", "-c", program])
        asyncio.run(send_until(kiel_cluster.brokers, lambda: "billed: 1" in worker.log()))
        assert worker.stop() == 0
        assert '"name": "messaging.client.consumed.messages"' in worker.log(), worker.log()
    finally:
        worker.close()


async def send_until(brokers, condition):
    async with kiel.Producer(brokers) as producer:
        for _ in range(300):
            if condition():
                return
            await producer.produce("orders", 1)
            await asyncio.sleep(0.1)
    raise AssertionError("the worker did not handle an order")


def names_for_prometheus():
    suffixes = {metric_collector.COUNTER: ["_total"], metric_collector.GAUGE: [""]}
    for each in metric_collector.INSTRUMENTS:
        for suffix in suffixes.get(each.kind, ["_bucket", "_count", "_sum"]):
            yield prometheus.name_of(each) + suffix


def test_grafana_dashboard_queries_only_existing_metrics():
    with open(os.path.join(DOCS, "grafana.json"), encoding="utf-8") as source:
        panels = json.load(source)["panels"]
    queried = {
        name
        for panel in panels
        for target in panel.get("targets", ())
        for name in re.findall(r"\b(?:kiel|messaging)_\w+(?=\{|\[)", target["expr"])
    }
    assert len(queried) > 10 and queried <= set(names_for_prometheus())
