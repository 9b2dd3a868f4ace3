"""process() runs each handler in an OpenTelemetry span that continues the record's trace."""

import asyncio

import pytest
from opentelemetry import baggage, trace
from opentelemetry.trace import SpanKind, StatusCode
from tornado import gen

import kiel
from kiel import tracing
from kiel.handlers.failures.dead_letters import for_replay
from kiel.runtime.log_once import LogOnce
from tests.support.processing_helpers import SHORT_BACKOFF, dead_letters, member, produce_orders
from tests.support.spans import links_of
from tests.support.waiting import until


@pytest.fixture
def brokers(kiel_cluster):
    for topic in "orders", "bills", "dlq.billing.orders", "retry.billing.orders.200ms":
        kiel_cluster.create_topic(topic, 1)
    return kiel_cluster.brokers


async def produce_traced(brokers, spans, *values, **options):
    """Produce each value in its own request span. Return the request spans and the send spans."""
    requests = []
    async with kiel.Producer(brokers) as producer:
        for value in values:
            with spans.tracer.start_as_current_span("request") as request:
                await producer.produce("orders", value, **options)
            requests.append(request)
    return requests, spans.named("send orders")


def test_handler_span_continues_the_producers_trace(brokers, spans):
    async def scenario():
        await produce_orders(brokers, 1)
        requests, sends = await produce_traced(brokers, spans, "a", "b", key="k")
        seen = {}

        async def handle(record):
            seen[record.value] = trace.get_current_span().get_span_context(), baggage.get_all()
            await asyncio.sleep(0.01 if record.value == "a" else 0)
            # Other handlers have run during the sleep.
            assert trace.get_current_span().get_span_context() == seen[record.value][0]

        with spans.tracer.start_as_current_span("main"):
            consumer = member(brokers, client_id="worker")
            processing = consumer.process(handle, on_failure="skip", ordering="unordered")
        await until(lambda: len(spans.named("process orders")) == 3)
        await consumer.close()
        await processing
        found = {span.attributes["messaging.kafka.offset"]: span for span in spans.named("process orders")}
        assert found[0].parent is None and not found[0].links
        for offset, value in (1, "a"), (2, "b"):
            span = found[offset]
            send_context = sends[offset - 1].context
            assert span.context == seen[value][0] and span.kind is SpanKind.CONSUMER
            assert span.context.trace_id == requests[offset - 1].get_span_context().trace_id
            assert span.parent.span_id == send_context.span_id and links_of(span) == [send_context.span_id]
            assert span.status.status_code is StatusCode.UNSET
            assert span.attributes == {
                "messaging.system": "kafka",
                "messaging.operation.name": "process",
                "messaging.operation.type": "process",
                "messaging.client.id": "worker",
                "messaging.consumer.group.name": "billing",
                "messaging.destination.name": "orders",
                "messaging.destination.partition.id": "0",
                "messaging.kafka.offset": offset,
                "messaging.kafka.message.key": "k",
            }
        assert found[0].context.trace_id not in {span.context.trace_id for span in sends}

    asyncio.run(scenario())


def test_batch_span_links_each_record(brokers, spans):
    async def scenario():
        await produce_orders(brokers, 1)
        _, sends = await produce_traced(brokers, spans, "a", "b")
        handler_spans = []

        def handle(records):
            handler_spans.append(trace.get_current_span().get_span_context())

        consumer = member(brokers)
        processing = consumer.process(handle, batch_size=3, on_failure="skip")
        await until(lambda: spans.named("process orders"))
        await consumer.close()
        await processing
        span = spans.one("process orders")
        assert span.parent is None and [span.context] == handler_spans
        assert span.attributes["messaging.batch.message_count"] == 3
        assert span.attributes["messaging.destination.partition.id"] == "0"
        assert "messaging.kafka.offset" not in span.attributes
        assert links_of(span) == [each.context.span_id for each in sends]
        assert [link.attributes["messaging.kafka.offset"] for link in span.links] == [1, 2]

    asyncio.run(scenario())


def test_tornado_coroutines_keep_their_spans(brokers, spans):
    async def scenario():
        await produce_orders(brokers, 5)
        handler_spans = {}
        exhausted = {}

        @gen.coroutine
        def handle(record):
            for _ in range(3):
                yield gen.sleep(0.001 * record.value)
                handler_spans.setdefault(record.offset, set()).add(trace.get_current_span().get_span_context().span_id)
            raise kiel.Reject("no")

        def on_failure(record, error):
            exhausted[record.offset] = {trace.get_current_span().get_span_context().span_id}

        consumer = member(brokers)
        processing = consumer.process(handle, on_failure=on_failure)
        await until(lambda: len(exhausted) == 5)
        await consumer.close()
        await processing
        ended = spans.named("process orders")
        assert (
            handler_spans
            == exhausted
            == {span.attributes["messaging.kafka.offset"]: {span.context.span_id} for span in ended}
        )

    asyncio.run(scenario())


def test_tombstone_attribute_is_set_for_tombstones_but_not_json_null(brokers, spans):
    async def scenario():
        async with kiel.Producer(brokers, serializer=bytes) as producer:
            for value in b"null", None:
                await producer.produce("orders", value)
        handled = []
        consumer = member(brokers)
        processing = consumer.process(handled.append, on_failure="skip")
        await until(lambda: len(handled) == 2)
        await consumer.close()
        await processing
        assert [record.value for record in handled] == [None, None]
        tombstones = ["messaging.kafka.message.tombstone" in span.attributes for span in spans.named("process orders")]
        assert tombstones == [False, True]

    asyncio.run(scenario())


def test_retries_and_dead_letters_continue_the_original_trace(brokers, spans, logbook):
    async def scenario():
        _, (send,) = await produce_traced(brokers, spans, "a")

        async def handle(record):
            raise ValueError("not today")

        consumer = member(brokers)
        processing = consumer.process(handle, max_attempts=2, retry_later_ms=[200], **SHORT_BACKOFF)
        await until(lambda: spans.named("send dlq.billing.orders"))
        await consumer.close()
        await processing
        attempts = spans.named("process orders")
        assert len(attempts) == 4
        for span in attempts:
            assert span.parent.span_id == send.context.span_id and span.attributes["messaging.kafka.offset"] == 0
            assert span.status.status_code is StatusCode.ERROR and span.status.description == "not today"
            assert span.attributes["error.type"] == "ValueError"
            assert span.events[0].attributes["exception.message"] == "not today"
        # The write to the retry or dead-letter topic is a child of the failed attempt's span.
        assert spans.one("send retry.billing.orders.200ms").parent.span_id == attempts[1].context.span_id
        assert spans.one("send dlq.billing.orders").parent.span_id == attempts[3].context.span_id
        (dead_letter,) = await dead_letters(brokers)
        # A replayed record keeps its original trace context.
        record, headers = for_replay(dead_letter)
        for each in dead_letter, record, record._replace(headers=headers):
            assert trace.get_current_span(tracing.extract(each)).get_span_context().span_id == send.context.span_id

    asyncio.run(scenario())
    logbook.expect("retry")
    logbook.expect("failed and was")


def test_record_sent_to_retry_topic_for_key_order_keeps_its_own_trace(brokers, spans, logbook):
    async def scenario():
        _, sends = await produce_traced(brokers, spans, "a", "b", key="k")
        async with kiel.Producer(brokers) as producer:
            await producer.produce("orders", "c", key="k")
        handled = []

        async def handle(record):
            handled.append(record)
            if len(handled) == 1:
                raise ValueError("not today")

        with spans.tracer.start_as_current_span("startup"):
            consumer = member(brokers)
            processing = consumer.process(handle, max_attempts=1, retry_later_ms=[200], **SHORT_BACKOFF)
        await until(lambda: len(handled) == 4)
        await consumer.close()
        await processing
        assert [record.value for record in handled] == ["a", "a", "b", "c"] and handled[3].headers == []
        # Record "c" has no trace context, so its write to the retry topic has no span.
        attempt = spans.named("process orders")[0]
        retry_sends = spans.named("send retry.billing.orders.200ms")
        assert [span.parent.span_id for span in retry_sends] == [attempt.context.span_id, sends[1].context.span_id]

    asyncio.run(scenario())
    logbook.expect("failed and was")


def test_record_without_a_trace_keeps_its_headers_through_a_retry_topic(brokers, spans, logbook):
    async def scenario():
        async with kiel.Producer(brokers) as producer:
            await producer.produce("orders", 1, headers={"a": "b"})
        seen = []

        async def handle(record):
            seen.append(record)
            if len(seen) == 1:
                raise ValueError("not today")

        consumer = member(brokers)
        processing = consumer.process(handle, max_attempts=1, retry_later_ms=[200], **SHORT_BACKOFF)
        await until(lambda: len(seen) == 2)
        await consumer.close()
        await processing
        assert seen[0] == seen[1] and seen[0].headers == [("a", b"b")]

    asyncio.run(scenario())
    logbook.expect("failed and was")


def test_output_send_span_is_a_child_of_the_handler_span(brokers, spans):
    async def scenario():
        await produce_traced(brokers, spans, 1, 2, 3)
        consumer = member(brokers)
        processing = consumer.process(
            lambda record: kiel.Message("bills", record.value), transactional_id="t", on_failure="skip"
        )
        await until(lambda: len(spans.named("send bills")) == 3)
        await until(lambda: len(spans.named("process orders")) == 3)
        await consumer.close()
        await processing
        handlers = spans.named("process orders")
        handled = {span.context.span_id: span.attributes["messaging.kafka.offset"] for span in handlers}
        async with kiel.SingleConsumer(brokers, max_wait_time=300) as reader:
            bills = await reader.consume_records("bills", start=reader.BEGINNING)
        by_id = {span.context.span_id: span for span in spans.named("send bills")}
        assert len(bills) == 3
        for bill in bills:
            propagated = trace.get_current_span(tracing.extract(bill)).get_span_context()
            assert handled[by_id[propagated.span_id].parent.span_id] == bill.value - 1

    asyncio.run(scenario())


def test_span_records_deserialization_error_timeout_and_cancellation(brokers, spans, logbook):
    async def scenario():
        async with kiel.Producer(brokers, serializer=bytes) as producer:
            for value in b"{", b"1", b"2":
                await producer.produce("orders", value)
        started = []

        async def handle(record):
            started.append(record.value)
            await asyncio.sleep(60)

        consumer = member(brokers, rebalance_drain_ms=0, on_error="skip")
        processing = consumer.process(
            handle, handler_timeout_ms=300, max_attempts=1, concurrency=1, on_failure="skip", ordering="unordered"
        )
        await until(lambda: started == [1, 2])
        await consumer.close()
        await processing
        undecodable, timed_out, cancelled = spans.named("process orders")
        assert undecodable.attributes["error.type"] == "DeserializationError"
        assert timed_out.attributes["error.type"] == "HandlerTimeoutError"
        assert "longer than 0.3 s" in timed_out.status.description
        assert cancelled.status.status_code is StatusCode.UNSET and cancelled.events[0].name == "cancelled"

    asyncio.run(scenario())
    logbook.expect("cancelling 1 running handlers")
    logbook.expect("failed and was")


def test_unprintable_error_ends_the_span_with_its_error_type(brokers, spans, logbook):
    class Silent(Exception):
        def __str__(self):
            raise RuntimeError("no words")

    async def scenario():
        await produce_orders(brokers, 1)

        def handle(record):
            raise Silent

        consumer = member(brokers)
        processing = consumer.process(handle, max_attempts=1, on_failure="skip")
        await until(lambda: consumer.metrics()["processing"]["events"]["skipped"])
        await consumer.close()
        await processing
        span = spans.one("process orders")
        assert span.attributes["error.type"] == span.events[0].attributes["exception.type"] == "Silent"

    asyncio.run(scenario())
    logbook.expect("skipped")


def test_system_exit_in_a_handler_ends_its_span(brokers, spans):
    async def scenario():
        await produce_orders(brokers, 1)

        def handle(record):
            raise SystemExit(3)

        async with member(brokers) as consumer:
            await consumer.process(handle, on_failure="skip")

    with pytest.raises(SystemExit):
        asyncio.run(scenario())
    assert spans.one("process orders").attributes["error.type"] == "SystemExit"


def test_handlers_still_run_when_the_tracer_provider_fails(brokers, spans, logbook, monkeypatch):
    class BrokenProvider(trace.TracerProvider):
        def get_tracer(self, *arguments, **options):
            raise RuntimeError("no tracer today")

    async def scenario():
        await produce_orders(brokers, 3)
        handled = []
        monkeypatch.setattr(trace, "_TRACER_PROVIDER", BrokenProvider())
        monkeypatch.setattr(tracing, "_log_once", LogOnce(tracing.log))
        consumer = member(brokers)
        processing = consumer.process(handled.append, on_failure="skip")
        await until(lambda: len(handled) == 3)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    assert len(logbook.expect("no tracer today")) == 1
