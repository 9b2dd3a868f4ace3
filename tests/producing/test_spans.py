"""produce() creates OpenTelemetry spans and propagates the caller's trace context."""

import asyncio

import pytest
from opentelemetry import baggage, context, trace
from opentelemetry.trace import SpanKind, StatusCode

import kiel
from kiel import tracing
from kiel.protocol import errors
from kiel.protocol.records import record_size
from kiel.runtime.log_once import LogOnce
from tests.support.scripted import KAFKA_0_10, Error, ScriptedCluster
from tests.support.spans import links_of


async def read(brokers, count):
    found = []
    async with kiel.SingleConsumer(brokers) as consumer:
        async for record in consumer.records("orders", start=consumer.BEGINNING):
            found.append(record)
            if len(found) == count:
                return found


def span_context_of(record):
    return trace.get_current_span(tracing.extract(record)).get_span_context()


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)
    return kiel_cluster.brokers


def test_produce_creates_span_and_injects_trace_headers(brokers, spans):
    async def scenario():
        async with kiel.Producer(brokers, client_id="shop") as producer:
            await producer.produce("orders", "before")
            with spans.tracer.start_as_current_span("request") as request:
                token = context.attach(baggage.set_baggage("user", "7"))
                sent = await producer.produce("orders", None, key="Zoë")
                # The span has ended by the time produce() returns.
                span = spans.one("send orders")
                await producer.try_produce("orders", 1, key=b"\0\1", headers={"a": "b"})
                context.detach(token)
        before, first, second = await read(brokers, 3)
        assert before.headers == []
        assert (span.parent, span.kind, span.status.status_code) == (
            request.get_span_context(),
            SpanKind.PRODUCER,
            StatusCode.UNSET,
        )
        assert span.attributes == {
            "messaging.system": "kafka",
            "messaging.operation.name": "send",
            "messaging.operation.type": "send",
            "messaging.client.id": "shop",
            "messaging.destination.name": "orders",
            "messaging.destination.partition.id": str(sent.partition),
            "messaging.kafka.offset": sent.offset,
            "messaging.kafka.message.key": "Zoë",
            "messaging.kafka.message.tombstone": True,
        }
        assert span_context_of(first).span_id == span.context.span_id and dict(first.headers)["baggage"] == b"user=7"
        assert second.headers[0] == ("a", b"b") and span_context_of(second).span_id != span.context.span_id
        assert "messaging.kafka.message.key" not in spans.named("send orders")[1].attributes
        assert not spans.named("send orders")[0].links

    asyncio.run(scenario())


def test_span_omits_client_id_when_it_is_none(brokers, spans):
    async def scenario():
        async with kiel.Producer(brokers, client_id=None) as producer:
            with spans.tracer.start_as_current_span("request"):
                await producer.produce("orders", 1)
        assert "messaging.client.id" not in spans.one("send orders").attributes

    asyncio.run(scenario())


def test_application_trace_headers_are_not_overwritten(brokers, spans):
    async def scenario():
        async with kiel.Producer(brokers) as producer:
            with spans.tracer.start_as_current_span("first"):
                await producer.produce("orders", 1)
            (first,) = await read(brokers, 1)
            with spans.tracer.start_as_current_span("second") as second:
                await producer.produce("orders", 2, headers=first.headers)
                await producer.produce("orders", 3, headers=[("baggage", "mine=1")])
        _, forwarded, with_baggage = await read(brokers, 3)
        assert forwarded.headers == first.headers
        span = spans.named("send orders")[1]
        assert span.parent == second.get_span_context() and links_of(span) == [span_context_of(first).span_id]
        assert [name for name, _ in with_baggage.headers] == ["baggage", "traceparent"]
        assert dict(with_baggage.headers)["baggage"] == b"mine=1"

    asyncio.run(scenario())


def test_unsampled_trace_is_propagated_without_span(brokers, spans):
    async def scenario():
        remote = trace.SpanContext(7, 9, is_remote=True, trace_flags=trace.TraceFlags(0))
        async with kiel.Producer(brokers) as producer:
            with trace.use_span(trace.NonRecordingSpan(remote)):
                await producer.produce("orders", 1)
        (record,) = await read(brokers, 1)
        assert span_context_of(record).trace_id == 7 and not span_context_of(record).trace_flags.sampled
        assert not spans.named("send orders")

    asyncio.run(scenario())


def test_suppressed_instrumentation_adds_no_span_or_headers(brokers, spans):
    async def scenario():
        async with kiel.Producer(brokers) as producer:
            with spans.tracer.start_as_current_span("request"):
                # OpenTelemetry's span processors set this key around each export, as does suppress_instrumentation().
                token = context.attach(context.set_value(context._SUPPRESS_INSTRUMENTATION_KEY, True))
                await producer.produce("orders", 1)
                context.detach(token)
        (record,) = await read(brokers, 1)
        assert record.headers == [] and not spans.named("send orders")

    asyncio.run(scenario())


def test_produce_many_adds_no_span_or_headers(brokers, spans):
    async def scenario():
        async with kiel.Producer(brokers) as producer:
            with spans.tracer.start_as_current_span("import"):
                assert await producer.produce_many("orders", range(10)) == 10
                assert await producer.produce_many("orders", range(10), key=str) == 10
        assert not any(record.headers for record in await read(brokers, 20))
        assert not spans.named("send orders")

    asyncio.run(scenario())


def test_span_does_not_hide_a_discarded_failure(spans, logbook):
    async def scenario():
        with ScriptedCluster() as cluster:
            async with kiel.Producer(cluster.addresses) as producer:
                with spans.tracer.start_as_current_span("request"):
                    producer.produce("t", "x" * 9000000)
                with pytest.raises(kiel.RecordsLostError):
                    await producer.flush()

    asyncio.run(scenario())
    assert spans.named("send t")[0].attributes["error.type"] == "RecordTooLargeError"
    logbook.expect("cannot be sent")


def test_span_records_error_type_of_failed_record(spans, logbook):
    async def scenario():
        with ScriptedCluster() as cluster:
            cluster.topics["t"] = {0: 1}
            async with kiel.Producer(cluster.addresses) as producer:
                await producer.produce("t", 1)
                cluster.brokers[0].on("produce", Error(errors.named("INVALID_REQUIRED_ACKS").code))
                with spans.tracer.start_as_current_span("request"):
                    with pytest.raises(kiel.ProduceError):
                        await producer.produce("t", 1)
                    with pytest.raises(kiel.ProduceError):
                        await producer.produce("t", "x" * 9000000)
                    future = producer.produce("t", 1)
                    future.cancel()
                    with pytest.raises(kiel.RecordsLostError):
                        await producer.flush()
        rejected, too_large, cancelled = spans.named("send t")
        assert rejected.attributes["error.type"] == "INVALID_REQUIRED_ACKS"
        assert rejected.attributes["messaging.destination.partition.id"] == "0"
        assert rejected.status.status_code is StatusCode.ERROR and "t[0]" in rejected.status.description
        assert too_large.attributes["error.type"] == "RecordTooLargeError"
        assert cancelled.status.status_code is StatusCode.UNSET and "messaging.kafka.offset" not in cancelled.attributes

    asyncio.run(scenario())
    logbook.expect("were not acknowledged")
    logbook.expect("cannot be sent")


@pytest.mark.parametrize("is_known", [True, False])
def test_trace_headers_are_dropped_for_brokers_without_header_support(spans, logbook, is_known):
    """The producer may know the leader's message format when it accepts the record, or learn it when sending."""

    async def scenario():
        with ScriptedCluster(brokers=2) as cluster:
            cluster.topics["t"] = {0: 2}
            cluster.brokers[1].versions = dict(KAFKA_0_10)
            async with kiel.Producer(cluster.brokers[0].address, bytes) as producer:
                if is_known:
                    await producer.produce("t", b"0")
                with spans.tracer.start_as_current_span("request"):
                    sent = [producer.produce("t", b"%d" % number) for number in range(1, 4)]
                    rejected = producer.produce("t", b"4", headers={"a": b"b"})
                    assert [each.partition for each in await asyncio.gather(*sent)] == [0, 0, 0]
                    with pytest.raises(kiel.ProduceError, match="Kafka 0.11"):
                        await rejected
            return len(spans.named("send t"))

    assert asyncio.run(scenario()) == 4
    logbook.expect("t[0]")


def test_span_uses_buffer_space_but_does_not_block_a_single_record(brokers, spans):
    async def scenario():
        async with kiel.Producer(brokers, bytes, buffer_bytes=2000) as producer:
            with spans.tracer.start_as_current_span("request"):
                await producer.produce("orders", b"x" * 1000)
        async with kiel.Producer(brokers, bytes, buffer_bytes=20000) as producer:
            with spans.tracer.start_as_current_span("request"), pytest.raises(kiel.BufferFullError):
                for _ in range(20):
                    producer.try_produce("orders", b"")

    asyncio.run(scenario())


def test_trace_headers_do_not_push_records_over_size_limits(brokers, spans):
    """An unsampled trace neither fills the buffer nor makes a record exceed max_request_bytes."""

    async def scenario():
        unsampled = trace.SpanContext(7, 8, is_remote=True)
        async with kiel.Producer(brokers, bytes, buffer_bytes=20000, max_request_bytes=2000) as producer:
            with trace.use_span(trace.NonRecordingSpan(unsampled)):
                sent = [producer.try_produce("orders", b"7" * 100) for _ in range(20)]
                await asyncio.gather(*sent)
                size = next(size for size in range(1950, 0, -1) if fits(size, 2000))
                await producer.produce("orders", b"7" * size)
        records = await read(brokers, 21)
        assert [bool(record.headers) for record in records] == [True] * 20 + [False]

    asyncio.run(scenario())


def fits(size, limit):
    return record_size(None, b"7" * size, None) <= limit


def test_records_are_sent_when_tracer_provider_raises(brokers, spans, logbook, monkeypatch):
    class Broken(trace.TracerProvider):
        def get_tracer(self, *arguments, **options):
            raise RuntimeError("no tracer today")

    async def scenario():
        async with kiel.Producer(brokers) as producer:
            with spans.tracer.start_as_current_span("request"):
                monkeypatch.setattr(trace, "_TRACER_PROVIDER", Broken())
                monkeypatch.setattr(tracing, "_log_once", LogOnce(tracing.log))
                for number in range(3):
                    assert (await producer.produce("orders", number)).offset == number

    asyncio.run(scenario())
    assert len(logbook.expect("no tracer today")) == 1
