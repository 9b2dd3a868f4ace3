"""Turns OpenTelemetry on for one run, and reports a span that is left open."""

import contextlib
import random

from kiel import tracing
from tests.simulation.faults.scope import overridden


def trace_header(trace_id):
    return "traceparent", b"00-%032x-%016x-01" % (trace_id, trace_id)


def current_trace_id():
    return tracing.api().get_current_span().get_span_context().trace_id


@contextlib.contextmanager
def traced(history):
    # Only some runs pay for the import, which must not change their random numbers.
    state = random.getstate()
    from opentelemetry import trace
    from opentelemetry.sdk import resources
    from opentelemetry.sdk import trace as sdk

    # kiel imports the propagators at its first traced record, and they draw random context keys.
    tracing.package()
    random.setstate(state)
    unended = {}

    class Counter(sdk.SpanProcessor):
        def on_start(self, span, parent_context=None):
            unended[span.context.span_id] = span.name

        def on_end(self, span):
            del unended[span.context.span_id]

    provider = sdk.TracerProvider(resource=resources.Resource({}), shutdown_on_exit=False)
    provider.add_span_processor(Counter())
    with overridden(tracing, "api", lambda: trace), overridden(trace, "get_tracer_provider", lambda: provider):
        yield
    for name in unended.values():
        history.violate("leaked span", name)
