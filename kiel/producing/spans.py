"""Creates an OpenTelemetry span for each record that is produced inside an application span."""

import functools
import sys

from tornado.concurrent import Future

from kiel import exc, tracing

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, List, Optional, Tuple  # noqa: F401

    from kiel.producing.producer_interface import RecordMetadata  # noqa: F401

    Headers = Optional[List[Tuple[str, Optional[bytes]]]]

# Approximate memory that a span uses until its record is acknowledged; it counts towards buffer_bytes.
SPAN_BYTES = 3500


class SpanFuture(Future):  # type: ignore[type-arg]  # Future is generic at run time only from Python 3.9.
    """The Future of a traced record.

    ``are_headers_optional`` means that it has only trace headers, which are dropped for a message format without
    headers. ``span_bytes`` is the memory that its span uses.
    """

    are_headers_optional = False
    span_bytes = 0

    def begin(self, client_id, topic, key, value, headers):
        # type: (str, str, Optional[bytes], Optional[bytes], Headers) -> Headers
        """Start the record's span, which ends with this Future. Return the headers to send."""
        try:
            return self._begin(client_id, topic, key, value, headers or [])
        except Exception as error:  # OpenTelemetry may call application code
            tracing.log_failure(error)
            return headers

    def _begin(self, client_id, topic, key, value, given):
        # type: (str, str, Optional[bytes], Optional[bytes], List[Tuple[str, Optional[bytes]]]) -> Headers
        import opentelemetry.propagate

        trace = tracing.api()
        attributes = tracing.operation("send", client_id)
        attributes[tracing.TOPIC] = topic
        tracing.add_content(attributes, key, value)
        # The application may have set trace headers itself.
        own = trace.INVALID_SPAN_CONTEXT
        if given:
            own = trace.get_current_span(tracing.context_in(given)).get_span_context()
        span = tracing.tracer().start_span(
            "send %s" % topic, None, trace.SpanKind.PRODUCER, attributes, [trace.Link(own)] if own.is_valid else []
        )
        if span.is_recording():
            self.add_done_callback(functools.partial(_end, span))
            self.span_bytes = SPAN_BYTES
        if own.is_valid:
            return given
        carrier = {}  # type: Dict[str, str]
        opentelemetry.propagate.inject(carrier, trace.set_span_in_context(span))
        names = {name for name, _ in given}
        self.are_headers_optional = not given
        return given + [(name, text.encode("utf-8")) for name, text in carrier.items() if name not in names]


def future_to_produce():
    # type: () -> Future[RecordMetadata]
    """Return a Future for a new record: a SpanFuture if the caller is inside a span."""
    if tracing.API not in sys.modules:
        # This check is the only cost for applications without OpenTelemetry.
        return Future()
    trace = tracing.api()
    span = trace.get_current_span()
    is_traced = span is not trace.INVALID_SPAN and span.get_span_context().is_valid and not tracing.is_suppressed()
    return SpanFuture() if is_traced else Future()


def _end(span, sending):
    # type: (Any, Future[RecordMetadata]) -> None
    """End a span with the record's outcome, which is unknown if its Future was cancelled."""
    if not sending.cancelled():
        error = sending.exception()
        done = sending.result() if error is None else error
        partition = getattr(done, "partition", None)
        if partition is not None:
            span.set_attribute(tracing.PARTITION, str(partition))
        if error is not None:
            cause = getattr(error, "cause", error)
            tracing.fail(span, cause, exc.text_of(cause))
        elif sending.result().offset >= 0:
            span.set_attribute(tracing.OFFSET, sending.result().offset)
    span.end()
