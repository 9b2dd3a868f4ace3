"""The spans of OpenTelemetry that handlers are at work in, where the application uses that."""
from __future__ import annotations

import asyncio
import contextvars
from typing import Any, Callable, Dict, Iterator, List, Optional

from kiel import futures, tracing
from kiel.processing.events import message_of


class Spans:
    """:param group: the group's name
    :param client_id: its consumer's
    :param are_lists: whether handlers get lists of records
    """

    def __init__(self, group: str, client_id: str, are_batches: bool) -> None:
        self._group, self._client_id, self._are_batches = group, client_id, are_batches

    @property
    def are_wanted(self) -> bool:
        """Whether the application uses OpenTelemetry."""
        return tracing.api() is not None

    async def begin(self, records: List[Any]) -> Any:
        """Begin the span of a handler of these Records, and have the asyncio task that runs be in it to its end.

        Their values are bytes, or None. Gives None where that fails.
        """
        trace = tracing.api()
        try:
            import opentelemetry.context

            if self._are_batches:
                links = await futures.in_slices(_links_to_all(trace, records))
                context, span = tracing.context_in(()), self._start_for_all(trace, records, links)
            else:
                context = tracing.context_in(records[0].headers)
                span = self._start(trace, records[0], context)
            opentelemetry.context.attach(trace.set_span_in_context(span, context))
            return span
        except Exception as error:  # a part of it may be the application's
            tracing.tell_of(error)
            return None

    def end(self, span: Any, error: Optional[BaseException]) -> None:
        """End it as its handler has ended: with that error, or None."""
        try:
            try:
                if isinstance(error, asyncio.CancelledError):
                    # (Nothing is wrong: its partition is given up, and the record comes again.)
                    span.add_event("cancelled")
                elif error is not None:
                    tracing.fail(span, error, message_of(error))
                    _record(span, error)
            finally:
                span.end()
        except Exception as failure:  # a part of it may be the application's
            tracing.tell_of(failure)

    def unreadable(self, record: Any, error: BaseException) -> None:
        """Tell of a Record that no handler gets, since its value can't be read."""
        if not self.are_wanted:
            return
        try:
            span = self._start(tracing.api(), record, tracing.context_in(record.headers))
        except Exception as failure:  # a part of it may be the application's
            tracing.tell_of(failure)
        else:
            self.end(span, error)

    def _start(self, trace: Any, record: Any, context: Any) -> Any:
        """It goes on with the trace of the record's producer, and is linked to that as one of a list is."""
        attributes = self._attributes()
        attributes.update(_location(record))
        tracing.add_content(attributes, record.key, record.value)
        links = _links(trace, context, None)
        return tracing.tracer().start_span(
            "process %s" % record.topic, context, trace.SpanKind.CONSUMER, attributes, links
        )  # fmt: skip

    def _start_for_all(self, trace: Any, records: List[Any], links: List[Any]) -> Any:
        """It begins a trace."""
        attributes, name = self._attributes(), "process"
        attributes["messaging.batch.message_count"] = len(records)
        topic, partition = records[0].topic, records[0].partition
        if all(record.topic == topic for record in records):
            attributes[tracing.TOPIC], name = topic, "process %s" % topic
            if all(record.partition == partition for record in records):
                attributes[tracing.PARTITION] = str(partition)
        return tracing.tracer().start_span(name, tracing.context_in(()), trace.SpanKind.CONSUMER, attributes, links)

    def _attributes(self) -> Dict[str, Any]:
        return dict(tracing.operation("process", self._client_id), **{"messaging.consumer.group.name": self._group})


def _record(span: Any, error: BaseException) -> None:
    """Have the span tell of an exception."""
    try:
        span.record_exception(error)
    except Exception:  # the error's __str__ may raise any
        attributes = {"exception.type": type(error).__name__, "exception.message": message_of(error)}
        span.add_event("exception", attributes)


def in_trace_of(record: Any, function: Callable[..., Any], *arguments: Any) -> None:
    """Call a function so that what it begins belongs to the trace of a Record, or to none, whatever is current here."""

    def call() -> None:
        if tracing.api() is not None:
            import opentelemetry.context

            opentelemetry.context.attach(tracing.context_in(record.headers))
        function(*arguments)

    contextvars.copy_context().run(call)


def _location(record: Any) -> Dict[str, Any]:
    return {
        tracing.TOPIC: record.topic, tracing.PARTITION: str(record.partition), tracing.OFFSET: record.offset,
    }  # fmt: skip


def _links_to_all(trace: Any, records: List[Any]) -> Iterator[List[Any]]:
    """Short steps to the links to what the records belong to."""
    links: List[Any] = []
    for record in records:
        links += _links(trace, tracing.context_in(record.headers), _location(record))
        yield links


def _links(trace: Any, context: Any, attributes: Optional[Dict[str, Any]]) -> List[Any]:
    """A link to the span that a Context has; none if it has none."""
    origin = trace.get_current_span(context).get_span_context()
    return [trace.Link(origin, attributes)] if origin.is_valid else []
