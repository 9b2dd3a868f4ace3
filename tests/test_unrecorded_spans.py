"""kiel starts no span that cannot be recorded, and still propagates the trace context."""

import asyncio
import contextlib
import functools
import os
import subprocess
import sys

import pytest
from opentelemetry import baggage, context, propagate, trace
from opentelemetry.baggage.propagation import W3CBaggagePropagator
from opentelemetry.sdk import trace as sdk
from opentelemetry.sdk.trace import sampling
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ALWAYS_ON, ParentBased
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

import kiel
from kiel import tracing
from kiel.handlers.process.deferred_context import DeferredContext
from tests.support.processing_helpers import member
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


class DebugSampler(sampling.StaticSampler):
    """Samples on request, although it describes itself as AlwaysOffSampler."""

    def should_sample(self, parent_context, *arguments, **options):
        sampler = ALWAYS_ON if baggage.get_baggage("user", parent_context) else ALWAYS_OFF
        return sampler.should_sample(parent_context, *arguments, **options)


class DebugParentBased(ParentBased):
    should_sample = DebugSampler.should_sample


class CountingPropagator(TraceContextTextMapPropagator):
    injections = 0
    extractions = 0

    def inject(self, *arguments, **options):
        self.injections += 1
        super().inject(*arguments, **options)

    def extract(self, *arguments, **options):
        self.extractions += 1
        return super().extract(*arguments, **options)


class Telemetry:
    """Replaces the global provider and propagator. ``started`` names the spans that kiel asked any Tracer for."""

    def __init__(self, monkeypatch):
        self._monkeypatch = monkeypatch
        self._exporter = InMemorySpanExporter()
        self.started = []
        for kind in sdk.Tracer, trace.NoOpTracer:
            monkeypatch.setattr(kind, "start_span", self._counted(kind.start_span))
        self.set_provider(None)

    def _counted(self, start_span):
        def counted(tracer, name, *arguments, **options):
            self.started.append(name)
            return start_span(tracer, name, *arguments, **options)

        return counted

    def set_provider(self, provider):
        # set_tracer_provider() works only once per process.
        self._monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)

    def set_sampler(self, sampler):
        provider = sdk.TracerProvider(sampler, shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.set_provider(provider)

    @property
    def recorded(self):
        return [span.name for span in self._exporter.get_finished_spans()]


@pytest.fixture
def telemetry(monkeypatch):
    propagator = propagate.get_global_textmap()
    yield Telemetry(monkeypatch)
    propagate.set_global_textmap(propagator)


@pytest.fixture
def brokers(kiel_cluster):
    for topic in "orders", "bills":
        kiel_cluster.create_topic(topic, 1)
    return kiel_cluster.brokers


@contextlib.contextmanager
def request(number, is_sampled=False):
    """Enter trace `number`, with that number as the user in its baggage."""
    flags = trace.TraceFlags(int(is_sampled))
    parent = trace.SpanContext(number, 9, False, flags, trace.TraceState([("vendor", "x")]))
    current = trace.set_span_in_context(trace.NonRecordingSpan(parent), baggage.set_baggage("user", str(number)))
    token = context.attach(current)
    try:
        yield
    finally:
        context.detach(token)


def headers_of(number, is_sampled=False):
    parent = b"00-%032x-%016x-%02x" % (number, 9, is_sampled)
    return [("traceparent", parent), ("tracestate", b"vendor=x"), ("baggage", b"user=%d" % number)]


def current():
    return trace.get_current_span().get_span_context().trace_id, dict(baggage.get_all())


async def send(brokers, *numbers, is_sampled=False):
    """Produce each number in its own trace, or without one for 0."""
    async with kiel.Producer(brokers) as producer:
        for number in numbers:
            with request(number, is_sampled) if number else contextlib.nullcontext():
                await producer.produce("orders", number)


async def read(brokers, topic, count):
    found = []
    async with kiel.SingleConsumer(brokers) as consumer:
        while len(found) < count:
            found += await consumer.consume_records(topic, start=consumer.BEGINNING)
    return [record.headers for record in found]


async def handle_all(consumer, count, **options):
    """Return what each handler call had as its trace id and baggage. process() itself is called in another trace."""
    seen = []
    async with consumer:
        with request(99):
            processing = consumer.process(lambda _: seen.append(current()), on_failure="skip", **options)
        await until(lambda: len(seen) == count)
    await processing
    return seen


@pytest.mark.parametrize(
    "setup, is_sampled",
    [
        (lambda telemetry: telemetry.set_provider(None), True),
        (lambda telemetry: telemetry.set_provider(trace.NoOpTracerProvider()), True),
        (lambda telemetry: telemetry.set_sampler(None), False),
        (lambda telemetry: telemetry.set_sampler(sampling.ParentBasedTraceIdRatio(0.5)), False),
        (lambda telemetry: telemetry.set_sampler(ALWAYS_OFF), False),
    ],
    ids=["no provider", "no-op provider", "default sampler", "parent-based ratio", "always off"],
)
def test_context_passes_through_a_transaction_without_spans(brokers, telemetry, setup, is_sampled):
    """This also fails if ParentBased renames the private attributes that kiel reads."""

    def bill(record):
        return kiel.Message("bills", record.value)

    async def scenario():
        await send(brokers, 1, 1, 2, is_sampled=is_sampled)
        async with member(brokers) as consumer:
            processing = consumer.process(bill, transactional_id="t", ordering="partition", on_failure="skip")
            bills = await read(brokers, "bills", 3)
        await processing
        return bills

    setup(telemetry)
    assert asyncio.run(scenario()) == [headers_of(number, is_sampled) for number in (1, 1, 2)]
    assert telemetry.started == []


@pytest.mark.parametrize("is_share_group", [False, True])
def test_handler_without_a_provider_runs_in_its_records_context(kiel_cluster, brokers, telemetry, is_share_group):
    async def scenario():
        await send(brokers, 1, 0, 2)
        if not is_share_group:
            return await handle_all(member(brokers), 3)
        async with kiel.Admin(brokers) as admin:
            await admin.alter_configs("group", {"billing": {"share.auto.offset.reset": "earliest"}})
        return await handle_all(kiel.ShareConsumer(brokers, "billing", ["orders"]), 3)

    assert sorted(asyncio.run(scenario())) == [(0, {}), (1, {"user": "1"}), (2, {"user": "2"})]
    assert telemetry.started == []


@pytest.mark.parametrize("has_provider", [False, True])
def test_batch_of_unsampled_records_has_a_span_only_with_a_provider(brokers, telemetry, has_provider):
    async def scenario():
        await send(brokers, 1, 2)
        return await handle_all(member(brokers), 1, batch_size=2)

    if has_provider:
        telemetry.set_sampler(None)
    ((trace_id, items),) = asyncio.run(scenario())
    assert bool(trace_id) is has_provider and trace_id not in (1, 2, 99) and items == {}
    assert telemetry.started == telemetry.recorded == ["process orders"] * has_provider


@pytest.mark.parametrize(
    "sampler, recorded",
    [
        (ALWAYS_ON, ["send orders", "process orders"]),
        (sampling.TraceIdRatioBased(0.5), ["send orders", "process orders"]),
        (DebugSampler(sampling.Decision.DROP), ["send orders", "process orders"]),
        (DebugParentBased(ALWAYS_OFF), ["send orders", "process orders"]),
        (ParentBased(ALWAYS_OFF, remote_parent_not_sampled=ALWAYS_ON), ["process orders"]),
        (
            ParentBased(ALWAYS_OFF, local_parent_not_sampled=DebugSampler(sampling.Decision.DROP)),
            ["send orders", "process orders"],
        ),
    ],
)
def test_sampler_may_sample_the_child_of_an_unsampled_span(brokers, telemetry, sampler, recorded):
    async def scenario():
        await send(brokers, 1)
        return await handle_all(member(brokers), 1)

    telemetry.set_sampler(sampler)
    assert asyncio.run(scenario()) == [(1, {"user": "1"})]
    assert telemetry.recorded == recorded


def test_parent_based_sampler_with_unknown_internals_is_asked_for_each_span(brokers, telemetry):
    sampler = ParentBased(ALWAYS_ON)
    del sampler._remote_parent_not_sampled
    telemetry.set_sampler(sampler)
    asyncio.run(send(brokers, 1))
    assert telemetry.started == ["send orders"]


def test_replaced_sampler_of_the_tracer_applies(brokers, telemetry):
    telemetry.set_sampler(None)
    asyncio.run(send(brokers, 1))
    tracing.tracer_for(context.Context()).sampler = ALWAYS_ON
    asyncio.run(send(brokers, 2))
    assert telemetry.recorded == ["send orders"]


def test_provider_set_later_records_spans_of_running_clients(brokers, telemetry):
    async def scenario():
        handled = []
        async with kiel.Producer(brokers) as producer, member(brokers) as consumer:
            processing = consumer.process(handled.append, on_failure="skip")
            with request(1, is_sampled=True):
                await producer.produce("orders", 1)
                await until(lambda: handled)
                telemetry.set_sampler(None)
                await producer.produce("orders", 2)
                await until(lambda: len(handled) == 2)
        await processing
        assert handled[0].headers == headers_of(1, True) != handled[1].headers

    asyncio.run(scenario())
    assert sorted(telemetry.recorded) == ["process orders", "send orders"]


def test_records_of_one_context_are_injected_and_extracted_once(brokers, telemetry):
    async def scenario():
        async with kiel.Producer(brokers) as producer:
            with request(1):
                await asyncio.gather(*[producer.produce("orders", number) for number in range(5)])
        return await handle_all(member(brokers), 5)

    propagator = CountingPropagator()
    propagate.set_global_textmap(propagator)
    assert asyncio.run(scenario()) == [(1, {})] * 5
    assert (propagator.injections, propagator.extractions) == (1, 1)


def test_reused_headers_follow_baggage_own_headers_and_a_later_propagator(brokers, telemetry):
    async def scenario():
        async with kiel.Producer(brokers) as producer:
            with request(1):
                for headers in None, [("baggage", b"mine=1")], headers_of(2)[:1], None:
                    await producer.produce("orders", 1, headers=headers)
                token = context.attach(baggage.set_baggage("user", "7"))
                await producer.produce("orders", 1)
                propagate.set_global_textmap(W3CBaggagePropagator())
                await producer.produce("orders", 1)
                context.detach(token)
        return await read(brokers, "orders", 6)

    assert asyncio.run(scenario()) == [
        headers_of(1),
        [("baggage", b"mine=1"), *headers_of(1)[:2]],
        headers_of(2)[:1],
        headers_of(1),
        [*headers_of(1)[:2], ("baggage", b"user=7")],
        [("baggage", b"user=7")],
    ]


PROGRAM_IN_A_SPAN = """
import asyncio, sys
from opentelemetry import trace
import kiel

async def main(brokers):
    async with kiel.Producer(brokers) as producer:
        with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(1, 2, False))):
            print((await producer.produce("orders", 1)).offset)

asyncio.run(main(sys.argv[1]))
"""


def test_unknown_propagator_is_logged_and_records_are_sent(brokers):
    command = [sys.executable, "-c", PROGRAM_IN_A_SPAN, brokers[0]]
    environment = dict(os.environ, OTEL_PROPAGATORS="misspelled")
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
    assert result.stdout == "0\n" and "Propagator misspelled not found" in result.stderr


@pytest.mark.parametrize("has_private_name", [True, False])
def test_context_is_extracted_only_for_handlers_that_read_it(brokers, telemetry, monkeypatch, has_private_name):
    """Without the API's private name for its provider, kiel extracts every context."""
    seen = {}

    def handle(record):
        record.headers.clear()
        seen[record.value] = current() if record.value == 2 else None

    async def scenario():
        await send(brokers, 1, 2, 3)
        async with member(brokers) as consumer:
            processing = consumer.process(handle, on_failure="raise")
            await until(lambda: len(seen) == 3)
        await processing

    if not has_private_name:
        monkeypatch.setattr(trace, "get_tracer_provider", functools.cache(trace.NoOpTracerProvider))
        monkeypatch.delattr(trace, "_TRACER_PROVIDER")
    propagator = CountingPropagator()
    propagate.set_global_textmap(propagator)
    asyncio.run(scenario())
    assert seen == {1: None, 2: (2, {}), 3: None}
    assert propagator.extractions == (1 if has_private_name else 3)


def test_provider_set_by_a_handler_records_the_next_handler(brokers, telemetry):
    handled = []

    def handle(record):
        if not handled:
            telemetry.set_sampler(None)
        handled.append(record)

    async def scenario():
        await send(brokers, 1, 2, 3, is_sampled=True)
        async with member(brokers) as consumer:
            processing = consumer.process(handle, on_failure="raise")
            await until(lambda: len(handled) == 3)
        await processing

    asyncio.run(scenario())
    assert telemetry.recorded == ["process orders"] * 2


def deferred(headers):
    result = DeferredContext()
    result.headers = headers
    return result


@pytest.mark.parametrize(
    "read",
    [
        dict,
        list,
        len,
        repr,
        context.Context,
        lambda each: {**each},
        lambda each: {} | each,
        lambda each: each | deferred([]),
        lambda each: deferred([]) | each,
        lambda each: each.copy(),
        lambda each: list(reversed(each)),
        lambda each: list(each.items()),
        lambda each: list(each.values()),
        lambda each: context.Context() == each,
        lambda each: deferred([]) != each,
        lambda each: baggage.set_baggage("other", "2", each),
    ],
)
def test_deferred_context_reads_like_the_extracted_one(read):
    headers = [("baggage", b"user=1")]
    assert read(deferred(headers)) == read(tracing.context_in(headers))


def test_propagator_may_read_the_context_that_it_extracts(telemetry):
    class ReadingPropagator(TraceContextTextMapPropagator):
        def extract(self, *arguments, **options):
            during.append(current())
            return super().extract(*arguments, **options)

    during = []
    propagate.set_global_textmap(ReadingPropagator())
    token = context.attach(deferred(headers_of(1)))
    try:
        assert current() == (1, {})
    finally:
        context.detach(token)
    assert during == [(0, {})]
