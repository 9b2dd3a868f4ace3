"""A trace goes from an HTTP request through Kafka to a handler in another process, by the programs of the manual."""

import asyncio
import json
import secrets
import signal
import sys

import pytest
from tornado import httpclient

import kiel
from tests.docs import blocks
from tests.docs.application import Application, Enough
from tests.docs.web_application import WebApplication
from tests.support import process

pytestmark = pytest.mark.embedded


def code(text):
    (found,) = [block for block in blocks.python("docs/tracing.rst") if text in block]
    return found


def exported(log):
    """{name: [span]} of what a ConsoleSpanExporter has printed."""
    spans = {}
    decoder = json.JSONDecoder()
    start = log.find("{\n")
    while start >= 0:
        try:
            span, end = decoder.raw_decode(log, start)
        except ValueError:
            # (It is being written.)
            break
        spans.setdefault(span["name"], []).append(span)
        start = log.find("{\n", end)
    return spans


def ids(span):
    return span["context"]["trace_id"], span["context"]["span_id"]


def test_a_trace_goes_from_a_request_to_a_handler_in_another_process(kiel_cluster):
    for topic in "orders", "dlq.billing.orders":
        kiel_cluster.create_topic(topic)
    shop = WebApplication(code("class Orders"), kiel_cluster.brokers[0])
    worker = process.Server("worker-")
    callers = set()

    async def scene():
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
                # (It isn't there yet.)
                pass
            return "charge" in exported(worker.log())

        # (The group begins with what is sent once its member is there.)
        await shop.until(has_billed)

    try:
        program = code("async def bill").replace("localhost:9092", kiel_cluster.brokers[0])
        worker.start([sys.executable, "-u", "-W", "always", "-c", program])
        asyncio.run(scene())
        # Both end in order, and have exported all by then.
        assert worker.stop(signal.SIGTERM) == 0 and shop.stop(signal.SIGTERM) == 0
        sent = exported(shop.log())
        handled = exported(worker.log())
    finally:
        shop.close()
        worker.close()

    by_id = {ids(span): span for spans in (sent, handled) for each in spans.values() for span in each}
    chain = []
    span = handled["charge"][0]
    while span is not None:
        chain.append(span["name"])
        trace_id = span["context"]["trace_id"]
        parent = span["parent_id"]
        if span["name"] == "process orders":
            assert [ids(link) for link in span["links"]] == [(trace_id, parent)]
        span = by_id.get((trace_id, parent))
    assert chain == ["charge", "process orders", "send orders", "POST /orders"]
    assert (trace_id, parent) in callers


def test_who_reads_records_continues_their_traces(kiel_cluster, spans):
    kiel_cluster.create_topic("orders", 1)
    packed = []

    async def pack(order):
        packed.append(order)
        if len(packed) == 2:
            raise Enough()

    async def scene():
        application = Application(kiel_cluster.brokers)
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            await producer.produce("orders", 1)
            with spans.tracer.start_as_current_span("request"):
                await producer.produce("orders", 2)
        async with kiel.SingleConsumer(kiel_cluster.brokers) as consumer:
            await consumer.determine_offsets("orders", consumer.BEGINNING)
            with pytest.raises(Enough):
                await application.play(code("tracing.extract"), consumer=consumer, tracer=spans.tracer, pack=pack)

    asyncio.run(scene())
    without, within = spans.named("pack")
    assert without.parent is None and within.parent.span_id == spans.one("send orders").context.span_id
