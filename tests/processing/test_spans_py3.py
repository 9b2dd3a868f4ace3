"""process(): handlers go on with the traces of their records."""

import asyncio

import pytest
from opentelemetry import baggage, trace
from opentelemetry.trace import SpanKind, StatusCode
from tornado import gen

import kiel
from kiel import tracing
from kiel.processing.dead_letters import for_replay
from tests.support.handling import SOON, dead_letters, member, sent, until
from tests.support.spans import links_of


@pytest.fixture
def brokers(kiel_cluster):
    for topic in "orders", "bills", "dlq.billing.orders", "retry.billing.orders.200ms":
        kiel_cluster.create_topic(topic, 1)
    return kiel_cluster.brokers


async def ordered(brokers, spans, *values, **options):
    """Produce each value in a span of its own; gives these, and the spans with which they were sent."""
    requests = []
    async with kiel.Producer(brokers) as producer:
        for value in values:
            with spans.tracer.start_as_current_span("request") as request:
                await producer.produce("orders", value, **options)
            requests.append(request)
    return requests, spans.named("send orders")


def test_a_handler_is_in_a_span_that_continues_the_trace(brokers, spans):
    async def scene():
        await sent(brokers, 1)
        requests, sends = await ordered(brokers, spans, "a", "b", key="k")
        seen = {}

        async def handle(record):
            seen[record.value] = trace.get_current_span().get_span_context(), baggage.get_all()
            await asyncio.sleep(0.01 if record.value == "a" else 0)
            # Others were at work meanwhile.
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
            before = sends[offset - 1].context
            assert span.context == seen[value][0] and span.kind is SpanKind.CONSUMER
            assert span.context.trace_id == requests[offset - 1].get_span_context().trace_id
            assert span.parent.span_id == before.span_id and links_of(span) == [before.span_id]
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

    asyncio.run(scene())


def test_batch_span_links_each_record(brokers, spans):
    async def scene():
        await sent(brokers, 1)
        _, sends = await ordered(brokers, spans, "a", "b")
        inside = []

        def handle(records):
            inside.append(trace.get_current_span().get_span_context())

        consumer = member(brokers)
        processing = consumer.process(handle, batch_size=3, on_failure="skip")
        await until(lambda: spans.named("process orders"))
        await consumer.close()
        await processing
        span = spans.one("process orders")
        assert span.parent is None and [span.context] == inside
        assert span.attributes["messaging.batch.message_count"] == 3
        assert span.attributes["messaging.destination.partition.id"] == "0"
        assert "messaging.kafka.offset" not in span.attributes
        assert links_of(span) == [each.context.span_id for each in sends]
        assert [link.attributes["messaging.kafka.offset"] for link in span.links] == [1, 2]

    asyncio.run(scene())


def test_tornado_coroutines_keep_their_spans(brokers, spans):
    async def scene():
        await sent(brokers, 5)
        inside = {}
        exhausted = {}

        @gen.coroutine
        def handle(record):
            for _ in range(3):
                yield gen.sleep(0.001 * record.value)
                inside.setdefault(record.offset, set()).add(trace.get_current_span().get_span_context().span_id)
            raise kiel.Reject("no")

        def give_up(record, error):
            exhausted[record.offset] = {trace.get_current_span().get_span_context().span_id}

        consumer = member(brokers)
        processing = consumer.process(handle, on_failure=give_up)
        await until(lambda: len(exhausted) == 5)
        await consumer.close()
        await processing
        ended = spans.named("process orders")
        assert (
            inside == exhausted == {span.attributes["messaging.kafka.offset"]: {span.context.span_id} for span in ended}
        )

    asyncio.run(scene())


def test_tombstone_differs_from_json_null(brokers, spans):
    async def scene():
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

    asyncio.run(scene())


def test_a_later_attempt_continues_the_trace_and_so_does_a_dead_letter(brokers, spans, logbook):
    async def scene():
        _, (send,) = await ordered(brokers, spans, "a")

        async def handle(record):
            raise ValueError("not today")

        consumer = member(brokers)
        processing = consumer.process(handle, max_attempts=2, retry_later_ms=[200], **SOON)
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
        # What becomes of the record belongs to the attempt that has failed.
        assert spans.one("send retry.billing.orders.200ms").parent.span_id == attempts[1].context.span_id
        assert spans.one("send dlq.billing.orders").parent.span_id == attempts[3].context.span_id
        (kept,) = await dead_letters(brokers)
        # It is sent once more with all that it had.
        record, headers = for_replay(kept)
        for each in kept, record, record._replace(headers=headers):
            assert trace.get_current_span(tracing.extract(each)).get_span_context().span_id == send.context.span_id

    asyncio.run(scene())
    logbook.expect("retry")
    logbook.expect("failed and was")


def test_a_record_that_follows_another_into_a_retry_topic_stays_in_its_own_trace(brokers, spans, logbook):
    async def scene():
        _, sends = await ordered(brokers, spans, "a", "b", key="k")
        async with kiel.Producer(brokers) as producer:
            await producer.produce("orders", "c", key="k")
        handled = []

        async def handle(record):
            handled.append(record)
            if len(handled) == 1:
                raise ValueError("not today")

        with spans.tracer.start_as_current_span("startup"):
            consumer = member(brokers)
            processing = consumer.process(handle, max_attempts=1, retry_later_ms=[200], **SOON)
        await until(lambda: len(handled) == 4)
        await consumer.close()
        await processing
        assert [record.value for record in handled] == ["a", "a", "b", "c"] and handled[3].headers == []
        # Nothing of "c" belongs to a trace.
        attempt = spans.named("process orders")[0]
        put_off = spans.named("send retry.billing.orders.200ms")
        assert [span.parent.span_id for span in put_off] == [attempt.context.span_id, sends[1].context.span_id]

    asyncio.run(scene())
    logbook.expect("failed and was")


def test_untraced_retry_keeps_its_headers(brokers, spans, logbook):
    async def scene():
        async with kiel.Producer(brokers) as producer:
            await producer.produce("orders", 1, headers={"a": "b"})
        seen = []

        async def handle(record):
            seen.append(record)
            if len(seen) == 1:
                raise ValueError("not today")

        consumer = member(brokers)
        processing = consumer.process(handle, max_attempts=1, retry_later_ms=[200], **SOON)
        await until(lambda: len(seen) == 2)
        await consumer.close()
        await processing
        assert seen[0] == seen[1] and seen[0].headers == [("a", b"b")]

    asyncio.run(scene())
    logbook.expect("failed and was")


def test_output_belongs_to_handler_span(brokers, spans):
    async def scene():
        await ordered(brokers, spans, 1, 2, 3)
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
            carried = trace.get_current_span(tracing.extract(bill)).get_span_context()
            assert handled[by_id[carried.span_id].parent.span_id] == bill.value - 1

    asyncio.run(scene())


def test_span_records_handler_outcome(brokers, spans, logbook):
    async def scene():
        async with kiel.Producer(brokers, serializer=bytes) as producer:
            for value in b"{", b"1", b"2":
                await producer.produce("orders", value)
        begun = []

        async def handle(record):
            begun.append(record.value)
            await asyncio.sleep(60)

        consumer = member(brokers, rebalance_drain_ms=0)
        processing = consumer.process(
            handle, timeout_ms=300, max_attempts=1, concurrency=1, on_failure="skip", ordering="unordered"
        )
        await until(lambda: begun == [1, 2])
        await consumer.close()
        await processing
        unreadable, late, ended = spans.named("process orders")
        assert unreadable.attributes["error.type"] == "DeserializationError"
        assert late.attributes["error.type"] == "HandlerTimeoutError"
        assert "longer than 0.3 s" in late.status.description
        assert ended.status.status_code is StatusCode.UNSET and ended.events[0].name == "cancelled"

    asyncio.run(scene())
    logbook.expect("failed and was")


def test_unprintable_error_ends_span(brokers, spans, logbook):
    class Silent(Exception):
        def __str__(self):
            raise RuntimeError("no words")

    async def scene():
        await sent(brokers, 1)

        def handle(record):
            raise Silent

        consumer = member(brokers)
        processing = consumer.process(handle, max_attempts=1, on_failure="skip")
        await until(lambda: consumer.metrics()["processing"]["events"]["skipped"])
        await consumer.close()
        await processing
        span = spans.one("process orders")
        assert span.attributes["error.type"] == span.events[0].attributes["exception.type"] == "Silent"

    asyncio.run(scene())
    logbook.expect("skipped")


def test_a_handler_that_ends_the_program_ends_its_span(brokers, spans):
    async def scene():
        await sent(brokers, 1)

        def handle(record):
            raise SystemExit(3)

        async with member(brokers) as consumer:
            await consumer.process(handle, on_failure="skip")

    with pytest.raises(SystemExit):
        asyncio.run(scene())
    assert spans.one("process orders").attributes["error.type"] == "SystemExit"


def test_handlers_run_where_opentelemetry_fails(brokers, spans, logbook, monkeypatch):
    class Broken(trace.TracerProvider):
        def get_tracer(self, *arguments, **options):
            raise RuntimeError("no tracer today")

    async def scene():
        await sent(brokers, 3)
        handled = []
        monkeypatch.setattr(trace, "_TRACER_PROVIDER", Broken())
        monkeypatch.setattr(tracing, "_has_failed", False)
        consumer = member(brokers)
        processing = consumer.process(handled.append, on_failure="skip")
        await until(lambda: len(handled) == 3)
        await consumer.close()
        await processing

    asyncio.run(scene())
    assert len(logbook.expect("no tracer today")) == 1
