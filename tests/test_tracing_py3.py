"""The context of a trace in a record's headers, and that who doesn't use OpenTelemetry has nothing of it."""

import subprocess
import sys
import types

import hypothesis
import pytest
from hypothesis import strategies
from opentelemetry import baggage, propagate, trace
from opentelemetry.context import Context

from kiel import tracing
from tests.support import process

PARENT = ("traceparent", b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")


def record(*headers):
    return types.SimpleNamespace(headers=list(headers))


def span_in(context):
    return trace.get_current_span(context).get_span_context()


def test_a_record_has_the_context_of_its_producer():
    headers = [("other", b"\xff"), PARENT, ("tracestate", b"a=b"), ("baggage", b"user=7"), ("empty", None)]
    context = tracing.extract(record(*headers))
    found = span_in(context)
    assert (found.trace_id, found.span_id) == (0x0AF7651916CD43DD8448EB211C80319C, 0xB7AD6B7169203331)
    assert found.is_remote and found.trace_flags.sampled and found.trace_state.get("a") == "b"
    assert baggage.get_all(context) == {"user": "7"}


def test_what_is_current_is_not_the_records():
    span = trace.NonRecordingSpan(span_in(tracing.extract(record(PARENT))))
    with trace.use_span(span):
        assert not span_in(tracing.extract(record())).is_valid


names = strategies.sampled_from(["traceparent", "tracestate", "baggage", "b3", ""])
damaged = strategies.binary(max_size=80) | strategies.none()
damaged |= strategies.text("0123456789abcdef-=,; é", max_size=80).map(str.encode)


@hypothesis.given(strategies.lists(strategies.tuples(names, damaged)))
def test_headers_that_cannot_be_read_give_an_empty_context(headers):
    """Whatever they hold: no error, and no span unless one is there."""
    context = tracing.extract(record(*headers))
    assert isinstance(context, Context)
    if "traceparent" not in dict(headers):
        assert not span_in(context).is_valid


def test_a_record_may_have_no_headers_at_all():
    assert tracing.extract(types.SimpleNamespace(headers=None)) == {}


def test_a_propagator_that_fails_gives_an_empty_context(monkeypatch):
    class Fragile:
        def extract(self, carrier, context, getter):
            return int(carrier["traceparent"])

    monkeypatch.setattr(propagate, "_HTTP_TEXT_FORMAT", Fragile())
    assert tracing.extract(record(PARENT)) == {}


WITHOUT = """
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
def test_who_does_not_use_opentelemetry_does_not_import_it():
    assert process.run([sys.executable, "-c", WITHOUT]) == b"[]\n"


def test_without_the_package_extract_says_what_to_install():
    program = "import sys; sys.modules['opentelemetry'] = None\nfrom kiel import tracing\ntracing.extract(None)"
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "MissingDependencyError: the package opentelemetry-api is required (pip install" in ended.stderr
