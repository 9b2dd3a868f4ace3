"""Records the OpenTelemetry spans of a test. A process can set its tracer provider only once."""

import contextlib

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter


class SwitchableTracerProvider(TracerProvider):
    """Creates spans only while ``is_enabled``, so that other tests in the process are not traced."""

    is_enabled = False

    def get_tracer(self, *arguments, **options):
        return _Tracer(self, super().get_tracer(*arguments, **options))


class _Tracer(trace.Tracer):
    def __init__(self, provider, tracer):
        self._provider = provider
        self._tracer = tracer

    def start_span(self, *arguments, **options):
        tracer = self._tracer if self._provider.is_enabled else trace.NoOpTracer()
        return tracer.start_span(*arguments, **options)

    @contextlib.contextmanager
    def start_as_current_span(self, *arguments, **options):
        with trace.use_span(self.start_span(*arguments, **options), end_on_exit=True) as span:
            yield span


class Spans:
    """The spans that have ended during the current test. The test creates its own spans with ``tracer``."""

    def __init__(self):
        self._provider = SwitchableTracerProvider()
        self._exporter = InMemorySpanExporter()
        self._provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        trace.set_tracer_provider(self._provider)
        self.tracer = trace.get_tracer("tests")

    @contextlib.contextmanager
    def recorded(self):
        self._provider.is_enabled = True
        try:
            yield self
        finally:
            self._provider.is_enabled = False
            self._exporter.clear()

    def named(self, name):
        return [span for span in self._exporter.get_finished_spans() if span.name == name]

    def one(self, name):
        (span,) = self.named(name)
        return span


def links_of(span):
    """Return the ids of the spans that `span` links to."""
    return [link.context.span_id for link in span.links]
