"""The programs of docs/metrics.rst, and the dashboard that it names."""

import asyncio
import json
import os
import re
import sys

import pytest
from tornado import httpclient

import kiel
from kiel.web import metric_definitions, prometheus
from tests.docs import blocks
from tests.docs.web_application import WebApplication
from tests.support import process

DOCS = os.path.join(os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))), "docs")


def code(text):
    (found,) = [block for block in blocks.python("docs/metrics.rst") if text in block]
    return found


@pytest.mark.embedded
def test_the_program_answers_prometheus(kiel_cluster):
    kiel_cluster.create_topic("orders")
    site = WebApplication(code(blocks.METRICS[0]), kiel_cluster.brokers[0])

    async def has_answered():
        try:
            answer = await httpclient.AsyncHTTPClient().fetch(site.url + "/metrics")
        except ConnectionRefusedError:
            return False
        return b'kiel_consumer_member{messaging_client_id="billing"' in answer.body

    try:
        asyncio.run(site.until(has_answered))
        assert site.stop() == 0
    finally:
        site.close()


@pytest.mark.embedded
def test_the_program_tells_opentelemetry(kiel_cluster):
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


async def send_until(brokers, has_come):
    async with kiel.Producer(brokers) as producer:
        for _ in range(300):
            if has_come():
                return
            await producer.produce("orders", 1)
            await asyncio.sleep(0.1)
    raise AssertionError("nobody has handled an order")


def names_for_prometheus():
    endings = {metric_definitions.COUNTER: ["_total"], metric_definitions.GAUGE: [""]}
    for each in metric_definitions.INSTRUMENTS:
        for ending in endings.get(each.kind, ["_bucket", "_count", "_sum"]):
            yield prometheus.name_of(each) + ending


def test_the_dashboard_asks_for_what_there_is():
    with open(os.path.join(DOCS, "grafana.json"), encoding="utf-8") as source:
        panels = json.load(source)["panels"]
    asked = {
        name
        for panel in panels
        for target in panel.get("targets", ())
        for name in re.findall(r"\b(?:kiel|messaging)_\w+(?=\{|\[)", target["expr"])
    }
    assert len(asked) > 10 and asked <= set(names_for_prometheus())


def test_the_page_names_each_metric():
    page = blocks.page("docs/metrics.rst")
    assert [each.name for each in metric_definitions.INSTRUMENTS if "``%s``" % each.name not in page] == []
