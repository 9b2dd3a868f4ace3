"""OpenTelemetry tracing: context propagation in record headers, and helpers for kiel's spans.

Only `extract` imports opentelemetry before the application does. Names follow the messaging semantic conventions of the
version in SCHEMA.
"""

import sys
from collections.abc import Callable, Iterable
from typing import Any

from kiel import __version__, libraries
from kiel.exc import error_name
from kiel.runtime import escaping
from kiel.runtime.log_once import LogOnce

type Headers = Iterable[tuple[str, bytes | None]]

__all__ = ("extract",)

log = escaping.logger(__name__)

SCHEMA = "https://opentelemetry.io/schemas/1.44.0"
TOPIC = "messaging.destination.name"
PARTITION = "messaging.destination.partition.id"
OFFSET = "messaging.kafka.offset"

# Longer keys are not useful as span attributes.
MOST_KEY_BYTES = 256

API = "opentelemetry.trace"

# Each cache is one tuple, so that threads replace it atomically.
# In an unsampled trace, the two header caches save produce() 29% of its instructions, and the sampler check 46%.
# The application's TracerProvider, kiel's Tracer or None if it records nothing, and its _dropping_sampler()
_tracer: tuple[Any, Any, Any] = (None, None, None)
# The most recently injected Context, the propagator, and the resulting headers
_injected: tuple[Any, Any, list[tuple[str, bytes]]] = (None, None, [])
# The most recently extracted headers, the propagator, and the resulting Context
_extracted: tuple[Any, Any, Any] = (None, None, None)
_log_once = LogOnce(log)
# The API module, once it is known to be fully imported
_api: Any = None
_package: Any = None
# opentelemetry.context.get_current, once api() has returned the module
get_context: Callable[[], Any] | None = None


def extract(record: Any) -> Any:
    """Return the OpenTelemetry Context propagated in the headers of a :class:`~kiel.Record`.

    A span started in it continues the producer's trace. The Context is empty if the headers have no valid trace
    context. Raises MissingDependencyError if opentelemetry-api is not installed.
    """
    with libraries.required("opentelemetry-api"):
        import opentelemetry.trace  # noqa: F401
    return context_in(record.headers or ())


def api() -> Any:
    """The module opentelemetry.trace if the application has imported it, else None."""
    global _api, get_context
    module = sys.modules.get(API)
    if module is not None and module is not _api:
        # The import statement waits if another thread is still importing the module.
        import opentelemetry.context
        import opentelemetry.trace

        get_context = opentelemetry.context.get_current
        module = opentelemetry.trace
        _api = module
    return module


def package() -> Any:
    """Return the opentelemetry package with the modules that kiel uses. This and the functions below require it.

    Importing them for each record would cost produce() 39% more instructions in an unsampled trace.
    The import fails if OTEL_PROPAGATORS names an unknown propagator.
    """
    global _package
    if _package is None:
        import opentelemetry.context
        import opentelemetry.propagate
        import opentelemetry.trace

        _package = opentelemetry
    return _package


def context_in(headers: Headers) -> Any:
    """Return the Context in the headers. Consecutive records with equal headers share it."""
    global _extracted
    otel = package()
    propagator = otel.propagate.get_global_textmap()
    headers = list(headers)
    last_headers, last_propagator, context = _extracted
    if headers == last_headers and propagator is last_propagator:
        return context
    carrier: dict[str, str] = {}
    for name, value in headers:
        text = _text(value)
        if text is not None:
            carrier[name] = text
    context = otel.context.Context()
    if carrier:
        try:
            context = otel.propagate.extract(carrier, context)
        except Exception as error:  # headers are untrusted, and the propagator may be application code
            log.debug("invalid trace context in record headers: %s: %s", type(error).__name__, error)
    _extracted = headers, propagator, context
    return context


def headers_of(context: Any) -> list[tuple[str, bytes]]:
    """Return the headers that propagate a Context. Consecutive records in the same one share the list."""
    global _injected
    propagate = package().propagate
    propagator = propagate.get_global_textmap()
    last_context, last_propagator, headers = _injected
    # A Context is immutable.
    if context is not last_context or propagator is not last_propagator:
        carrier: dict[str, str] = {}
        propagate.inject(carrier, context)
        headers = [(name, text.encode("utf-8")) for name, text in carrier.items()]
        _injected = context, propagator, headers
    return headers


def _text(value: bytes | None) -> str | None:
    """Decode UTF-8, or return None if that fails."""
    try:
        return None if value is None else value.decode("utf-8")
    except UnicodeDecodeError:
        return None


def is_suppressed() -> bool:
    """Whether instrumentation is suppressed, by the application or during span export."""
    context = package().context
    # OpenTelemetry's instrumentations import this private name too, and use the same fallback.
    return bool(context.get_value(getattr(context, "_SUPPRESS_INSTRUMENTATION_KEY", "suppress_instrumentation")))


def tracer_for(context: Any) -> Any:
    """Return kiel's Tracer, or None if a span started in this Context cannot be recorded.

    Without a span, the caller propagates the Context unchanged.
    """
    global _tracer
    trace = package().trace
    provider = trace.get_tracer_provider()
    last_provider, tracer, sampler = _tracer
    if provider is not last_provider:
        tracer = provider.get_tracer("kiel", __version__, SCHEMA)
        # The API returns its proxy until the application sets a provider.
        if type(provider) is trace.ProxyTracerProvider or type(tracer) is trace.NoOpTracer:
            tracer = None
        sampler = _dropping_sampler(tracer)
        _tracer = provider, tracer, sampler
    if sampler is not None and sampler is tracer.sampler:
        parent = trace.get_current_span(context).get_span_context()
        if parent.is_valid and not parent.trace_flags.sampled:
            return None
    return tracer


def _dropping_sampler(tracer: Any) -> Any:
    """Return the Tracer's sampler if it is known to drop every child of an unsampled span, else None."""
    sdk: Any = sys.modules.get("opentelemetry.sdk.trace")
    if type(tracer) is not getattr(sdk, "Tracer", None):
        return None
    sampler = tracer.sampler
    delegates = [sampler]
    if type(sampler).should_sample is sdk.sampling.ParentBased.should_sample:
        # These have no public accessor. Both matter, because omitting a span can give its children a remote parent.
        delegates = [getattr(sampler, "_%s_parent_not_sampled" % origin, None) for origin in ("local", "remote")]
    return sampler if all(each is sdk.sampling.ALWAYS_OFF for each in delegates) else None


def operation(name: str, client_id: str | None) -> dict[str, Any]:
    """The attributes of every span of an operation."""
    attributes = {"messaging.system": "kafka", "messaging.operation.name": name, "messaging.operation.type": name}
    if client_id is not None:
        attributes["messaging.client.id"] = client_id
    return attributes


def add_content(attributes: dict[str, Any], key: bytes | None, value: Any) -> None:
    """Add the attributes for a printable key and for a tombstone."""
    text = _text(key) if key is not None and len(key) <= MOST_KEY_BYTES else None
    if text is not None and text.isprintable():
        attributes["messaging.kafka.message.key"] = text
    if value is None:
        attributes["messaging.kafka.message.tombstone"] = True


def fail(span: Any, error: BaseException, text: str) -> None:
    """Set a span's error type and status."""
    span.set_attribute("error.type", error_name(error))
    span.set_status(package().trace.StatusCode.ERROR, text)


def log_failure(error: Exception) -> None:
    """Log the first OpenTelemetry failure that prevents a span."""
    text = "OpenTelemetry failed, so some records have no span (further errors are not logged): %s: %s"
    _log_once.warning(text, type(error).__name__, error)
