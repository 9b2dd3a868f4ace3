"""The spans that a test brings about. (A process has one provider of OpenTelemetry's for its whole life.)"""

import contextlib

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter


class WhileAsked(TracerProvider):
    """Other tests have no spans, though the provider is theirs, too."""

    is_on = False

    def get_tracer(self, *arguments, **options):
        return _Tracer(self, super().get_tracer(*arguments, **options))


class _Tracer(trace.Tracer):
    def __init__(self, provider, tracer):
        self._provider = provider
        self._tracer = tracer

    def start_span(self, *arguments, **options):
        tracer = self._tracer if self._provider.is_on else trace.NoOpTracer()
        return tracer.start_span(*arguments, **options)

    @contextlib.contextmanager
    def start_as_current_span(self, *arguments, **options):
        with trace.use_span(self.start_span(*arguments, **options), end_on_exit=True) as span:
            yield span


class Spans:
    """All spans that have ended since the test has begun; ``tracer`` is for its own."""

    def __init__(self):
        self._provider = WhileAsked()
        self._exporter = InMemorySpanExporter()
        self._provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        trace.set_tracer_provider(self._provider)
        self.tracer = trace.get_tracer("tests")

    @contextlib.contextmanager
    def recorded(self):
        self._provider.is_on = True
        try:
            yield self
        finally:
            self._provider.is_on = False
            self._exporter.clear()

    def named(self, name):
        return [span for span in self._exporter.get_finished_spans() if span.name == name]

    def one(self, name):
        (span,) = self.named(name)
        return span


def links_of(span):
    """The spans' ids that it is linked to."""
    return [link.context.span_id for link in span.links]
