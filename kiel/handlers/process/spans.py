"""OpenTelemetry spans for handler calls, if the application uses OpenTelemetry."""

import asyncio
import contextvars
from collections.abc import Callable, Iterator
from typing import Any

from kiel import tracing
from kiel.handlers.failures.events import message_of
from kiel.runtime import futures
lazy from kiel.protocol.records.record_interface import Record

# Stands for a tracer provider that may record spans
_RECORDING = object()


class Spans:
    """Starts and ends the spans of one ``process()`` call.

    :param group: the consumer group's name
    :param client_id: the consumer's client id
    :param are_batches: whether handlers receive batches
    """

    def __init__(self, group: str, client_id: str, are_batches: bool) -> None:
        self._group = group
        self._client_id = client_id
        self._are_batches = are_batches
        # The API's provider, or None for none, if it is known to record nothing
        self._idle_provider: Any = _RECORDING
        self._trace: Any = None
        self._attach: Any = None
        self._new_context: Any = None

    def prepare(self) -> bool:
        """Check the tracer provider before some handlers start. Return whether the application uses OpenTelemetry."""
        self._trace = tracing.api()
        if self._trace is None:
            return False
        self._idle_provider = _RECORDING
        try:
            context = tracing.package().context
            if self._new_context is None:
                from kiel.handlers.process.deferred_context import DeferredContext

                self._new_context = DeferredContext
            self._attach = context.attach
            provider = getattr(self._trace, "_TRACER_PROVIDER", _RECORDING)
            if tracing.tracer_for(context.Context()) is None:
                self._idle_provider = provider
        except Exception as error:  # OpenTelemetry may be misconfigured
            tracing.log_failure(error)
        return True

    def begin_without_span(self, record: Record) -> bool:
        """If the provider records nothing, do what ``begin`` would, and return True. `record` is the call's first."""
        provider = self._idle_provider
        # An earlier handler may have set a provider. get_tracer_provider() is too slow to call for each record.
        if provider is _RECORDING or provider is not self._trace._TRACER_PROVIDER:  # noqa: SLF001
            return False
        context = self._new_context()
        context.headers = () if self._are_batches else record.headers
        self._attach(context)
        return True

    async def begin(self, records: list[Record]) -> Any:
        """Start a handler's span for these raw Records, and make it current for the rest of the asyncio task.

        If the span cannot be recorded, this makes its parent context current and returns None. It also returns None if
        tracing fails.
        """
        try:
            otel = tracing.package()
            context = tracing.context_in(() if self._are_batches else records[0].headers)
            tracer = tracing.tracer_for(context)
            span = None
            if tracer is not None:
                if self._are_batches:
                    span = await self._start_batch(tracer, records, context)
                else:
                    span = self._start(tracer, records[0], context)
                context = otel.trace.set_span_in_context(span, context)
            otel.context.attach(context)
            return span
        except Exception as error:  # tracing may run application code
            tracing.log_failure(error)
            return None

    def end(self, span: Any, error: BaseException | None) -> None:
        """End the span with the handler's error, or None on success."""
        try:
            try:
                if isinstance(error, asyncio.CancelledError):
                    # This is not an error: the partition is being revoked, and the record will be redelivered.
                    span.add_event("cancelled")
                elif error is not None:
                    tracing.fail(span, error, message_of(error))
                    _record_exception(span, error)
            finally:
                span.end()
        except Exception as failure:  # tracing may run application code
            tracing.log_failure(failure)

    def unreadable(self, record: Record, error: BaseException) -> None:
        """Emit a failed span for a Record that cannot be deserialized."""
        if tracing.api() is None:
            return
        try:
            context = tracing.context_in(record.headers)
            tracer = tracing.tracer_for(context)
            if tracer is not None:
                self.end(self._start(tracer, record, context), error)
        except Exception as failure:  # tracing may run application code
            tracing.log_failure(failure)

    def _start(self, tracer: Any, record: Record, context: Any) -> Any:
        """Start a span that continues the producer's trace. Like a batch span, it also links to the producer."""
        trace = tracing.api()
        attributes = self._attributes()
        attributes.update(_location(record))
        tracing.add_content(attributes, record.key, record.value)
        links = _links(trace, context, None)
        return tracer.start_span("process %s" % record.topic, context, trace.SpanKind.CONSUMER, attributes, links)

    async def _start_batch(self, tracer: Any, records: list[Record], context: Any) -> Any:
        """Start a batch's span as the root of a new trace, in an empty `context`."""
        trace = tracing.api()
        links = await futures.in_slices(_batch_links(trace, records))
        attributes = self._attributes()
        name = "process"
        attributes["messaging.batch.message_count"] = len(records)
        topic = records[0].topic
        partition = records[0].partition
        if all(record.topic == topic for record in records):
            attributes[tracing.TOPIC] = topic
            name = "process %s" % topic
            if all(record.partition == partition for record in records):
                attributes[tracing.PARTITION] = str(partition)
        return tracer.start_span(name, context, trace.SpanKind.CONSUMER, attributes, links)

    def _attributes(self) -> dict[str, Any]:
        return dict(tracing.operation("process", self._client_id), **{"messaging.consumer.group.name": self._group})


def _record_exception(span: Any, error: BaseException) -> None:
    """Record an exception on the span."""
    try:
        span.record_exception(error)
    except Exception:  # __str__ may raise anything
        attributes = {"exception.type": type(error).__name__, "exception.message": message_of(error)}
        span.add_event("exception", attributes)


def in_trace_of(record: Record, function: Callable[..., Any], *arguments: Any) -> None:
    """Call `function` in the Record's trace context, or in an empty one, regardless of the current context."""

    def call() -> None:
        if tracing.api() is not None:
            try:
                tracing.package().context.attach(tracing.context_in(record.headers))
            except Exception as error:  # OpenTelemetry may be misconfigured
                tracing.log_failure(error)
        function(*arguments)

    contextvars.copy_context().run(call)


def _location(record: Record) -> dict[str, Any]:
    return {
        tracing.TOPIC: record.topic,
        tracing.PARTITION: str(record.partition),
        tracing.OFFSET: record.offset,
    }


def _batch_links(trace: Any, records: list[Record]) -> Iterator[list[Any]]:
    """Build the links to the records' producer spans incrementally."""
    links: list[Any] = []
    for record in records:
        links += _links(trace, tracing.context_in(record.headers), _location(record))
        yield links


def _links(trace: Any, context: Any, attributes: dict[str, Any] | None) -> list[Any]:
    """Return a list with a link to the context's span, or an empty list if it has none."""
    origin = trace.get_current_span(context).get_span_context()
    return [trace.Link(origin, attributes)] if origin.is_valid else []
