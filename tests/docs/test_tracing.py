"""Runs the examples of docs/tracing.rst, which propagate trace context through Kafka."""

import asyncio
import json
import secrets
import signal

import pytest
from tornado import httpclient

import kiel
from tests.docs import blocks
from tests.docs.application import Application
from tests.docs.web_application import WebApplication
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


def code(text):
    (found,) = [block for block in blocks.python("docs/tracing.rst") if text in block]
    return found


def exported(log):
    """Parse the output of a ConsoleSpanExporter into {name: [span]}."""
    spans = {}
    decoder = json.JSONDecoder()
    start = log.find("{\n")
    while start >= 0:
        try:
            span, end = decoder.raw_decode(log, start)
        except ValueError:
            # The last span is only partly written.
            break
        spans.setdefault(span["name"], []).append(span)
        start = log.find("{\n", end)
    return spans


def ids(span):
    return span["context"]["trace_id"], span["context"]["span_id"]


def test_trace_propagates_from_http_request_to_handler(kiel_cluster):
    for topic in "orders", "dlq.billing.orders":
        kiel_cluster.create_topic(topic)
    shop = WebApplication(code("class Orders"), kiel_cluster.brokers[0])
    callers = set()

    async def scenario():
        async def has_billed():
            trace_id = secrets.token_hex(16)
            span_id = secrets.token_hex(8)
            headers = {"traceparent": "00-%s-%s-01" % (trace_id, span_id)}
            try:
                await httpclient.AsyncHTTPClient().fetch(
                    shop.url + "/orders", method="POST", headers=headers, body="item=book"
                )
                callers.add(("0x" + trace_id, "0x" + span_id))
            except ConnectionRefusedError:
                # The server is not listening yet.
                pass
            return "charge" in exported(shop.log())

        await until(has_billed, interval=0.02, describe=shop.log)

    try:
        asyncio.run(scenario())
        # A graceful shutdown exports the remaining spans.
        assert shop.stop(signal.SIGTERM) == 0
        spans = exported(shop.log())
    finally:
        shop.close()

    by_id = {ids(span): span for each in spans.values() for span in each}
    chain = []
    span = spans["charge"][0]
    while span is not None:
        chain.append(span["name"])
        trace_id = span["context"]["trace_id"]
        parent = span["parent_id"]
        if span["name"] == "process orders":
            assert [ids(link) for link in span["links"]] == [(trace_id, parent)]
        span = by_id.get((trace_id, parent))
    assert chain == ["charge", "process orders", "send orders", "POST /orders"]
    assert (trace_id, parent) in callers


def test_extract_example_continues_the_producer_trace(kiel_cluster, spans):
    kiel_cluster.create_topic("orders", 1)
    packed = []

    async def pack(order):
        packed.append(order)

    async def scenario():
        application = Application(kiel_cluster.brokers)
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            await producer.produce("orders", 1)
            with spans.tracer.start_as_current_span("request"):
                await producer.produce("orders", 2)
        async with kiel.SingleConsumer(kiel_cluster.brokers) as consumer:
            await consumer.determine_offsets("orders", consumer.BEGINNING)
            example = application.run_block(code("tracing.extract"), consumer=consumer, tracer=spans.tracer, pack=pack)
            running = asyncio.ensure_future(example)
            await until(lambda: len(packed) == 2)
        await running

    asyncio.run(scenario())
    untraced, traced = spans.named("pack")
    assert untraced.parent is None and traced.parent.span_id == spans.one("send orders").context.span_id
