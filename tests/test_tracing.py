"""Extracting trace context from record headers, and OpenTelemetry as an optional dependency."""

import subprocess
import sys
import types

import hypothesis
import pytest
from hypothesis import strategies
from opentelemetry import baggage, propagate, trace
from opentelemetry.context import Context
from opentelemetry.propagators.composite import CompositePropagator

from kiel import tracing
from tests.support import process

PARENT = ("traceparent", b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")


def record(*headers):
    return types.SimpleNamespace(headers=list(headers))


def span_in(context):
    return trace.get_current_span(context).get_span_context()


def test_extract_returns_the_producer_span_context_and_baggage():
    headers = [("other", b"\xff"), PARENT, ("tracestate", b"a=b"), ("baggage", b"user=7"), ("empty", None)]
    context = tracing.extract(record(*headers))
    found = span_in(context)
    assert (found.trace_id, found.span_id) == (0x0AF7651916CD43DD8448EB211C80319C, 0xB7AD6B7169203331)
    assert found.is_remote and found.trace_flags.sampled and found.trace_state.get("a") == "b"
    assert baggage.get_all(context) == {"user": "7"}


def test_extract_ignores_the_current_span():
    span = trace.NonRecordingSpan(span_in(tracing.extract(record(PARENT))))
    with trace.use_span(span):
        assert not span_in(tracing.extract(record())).is_valid


def test_extract_follows_changed_headers_and_a_later_propagator(monkeypatch):
    changing = record(PARENT)
    assert baggage.get_all(tracing.extract(changing)) == {}
    changing.headers.append(("baggage", b"user=7"))
    assert baggage.get_all(tracing.extract(changing)) == {"user": "7"}
    monkeypatch.setattr(propagate, "_HTTP_TEXT_FORMAT", CompositePropagator([]))
    assert tracing.extract(changing) == {}


names = strategies.sampled_from(["traceparent", "tracestate", "baggage", "b3", ""])
malformed = strategies.binary(max_size=80) | strategies.none()
malformed |= strategies.text("0123456789abcdef-=,; é", max_size=80).map(str.encode)


@hypothesis.given(strategies.lists(strategies.tuples(names, malformed)))
def test_extract_tolerates_malformed_headers(headers):
    """Arbitrary header values raise no error, and there is no span without a traceparent header."""
    context = tracing.extract(record(*headers))
    assert isinstance(context, Context)
    if "traceparent" not in dict(headers):
        assert not span_in(context).is_valid


def test_extract_returns_empty_context_when_headers_are_none():
    assert tracing.extract(types.SimpleNamespace(headers=None)) == {}


def test_extract_returns_empty_context_when_the_propagator_raises(monkeypatch):
    class FailingPropagator:
        def extract(self, carrier, context, getter):
            return int(carrier["traceparent"])

    monkeypatch.setattr(propagate, "_HTTP_TEXT_FORMAT", FailingPropagator())
    assert tracing.extract(record(PARENT)) == {}


PROGRAM_WITHOUT_TRACING = """
import asyncio, sys
import kiel
from kiel.testing import EmbeddedCluster

async def main(brokers):
    async with kiel.Producer(brokers) as producer:
        await producer.produce("t", 1)
    async with kiel.ManagedConsumer(brokers, "g", ["t"], auto_offset_reset="earliest") as consumer:
        handled = asyncio.Event()
        processing = consumer.process(lambda record: handled.set(), on_failure="skip")
        await asyncio.wait_for(handled.wait(), 20)

with EmbeddedCluster() as cluster:
    cluster.create_topic("t")
    asyncio.run(main(cluster.brokers))
print([name for name in sys.modules if name.startswith("opentelemetry")])
"""


@pytest.mark.embedded
def test_clients_do_not_import_opentelemetry_unless_it_is_used():
    assert process.run([sys.executable, "-c", PROGRAM_WITHOUT_TRACING]) == b"[]\n"


def test_extract_without_opentelemetry_raises_missing_dependency_error():
    program = "import sys; sys.modules['opentelemetry'] = None\nfrom kiel import tracing\ntracing.extract(None)"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "MissingDependencyError: the package opentelemetry-api is required (pip install" in result.stderr
