"""OpenTelemetry tracing: context propagation in record headers, and helpers for kiel's spans.

Only `extract` imports opentelemetry before the application does. Names follow the messaging semantic conventions of the
version in SCHEMA.
"""

import sys

from kiel import __version__, escaping, exc, libraries
from kiel.exc import error_name
from kiel.log_once import LogOnce

if False:  # type checking only: Python 2.7 has no typing module
    from typing import Any, Dict, Iterable, Optional, Tuple  # noqa: F401

    Headers = Iterable[Tuple[str, Optional[bytes]]]

__all__ = ("extract",)

log = escaping.logger(__name__)

SCHEMA = "https://opentelemetry.io/schemas/1.44.0"
TOPIC = "messaging.destination.name"
PARTITION = "messaging.destination.partition.id"
OFFSET = "messaging.kafka.offset"

# Longer keys are not useful as span attributes.
MOST_KEY_BYTES = 256

API = "opentelemetry.trace"

# The application's TracerProvider and its cached Tracer
_tracer = None, None  # type: Tuple[Any, Any]
_log_once = LogOnce(log)
# The API module, once it is known to be fully imported
_api = None  # type: Any


def extract(record):
    # type: (Any) -> Any
    """Return the OpenTelemetry Context propagated in the headers of a :class:`~kiel.Record`.

    A span started in it continues the producer's trace. The Context is empty if the headers have no valid trace
    context. Raises MissingDependencyError if opentelemetry-api is not installed.
    """
    with libraries.required("opentelemetry-api"):
        import opentelemetry.trace  # noqa: F401
    return context_in(record.headers or ())


def api():
    # type: () -> Any
    """The module opentelemetry.trace if the application has imported it, else None."""
    global _api
    module = sys.modules.get(API)
    if module is not None and module is not _api:
        # The import statement waits if another thread is still importing the module.
        import opentelemetry.trace

        module = opentelemetry.trace
        _api = module
    return module


def context_in(headers):
    # type: (Headers) -> Any
    """Return the Context in the headers. This and the functions below require opentelemetry."""
    import opentelemetry.context
    import opentelemetry.propagate

    nothing = opentelemetry.context.Context()  # type: Any
    carrier = {}  # type: Dict[str, str]
    for name, value in headers:
        text = _text(value)
        if text is not None:
            carrier[name] = text
    if not carrier:
        return nothing
    try:
        return opentelemetry.propagate.extract(carrier, nothing)
    except Exception as error:  # headers are untrusted, and the propagator may be application code
        log.debug("invalid trace context in record headers: %s: %s", type(error).__name__, exc.text_of(error))
        return nothing


def _text(value):
    # type: (Optional[bytes]) -> Optional[str]
    """Decode UTF-8, or return None if that fails."""
    try:
        return None if value is None else value.decode("utf-8")
    except UnicodeDecodeError:
        return None


def is_suppressed():
    # type: () -> bool
    """Whether instrumentation is suppressed, by the application or during span export."""
    import opentelemetry.context as context

    # OpenTelemetry's instrumentations import this private name too, and use the same fallback.
    return bool(context.get_value(getattr(context, "_SUPPRESS_INSTRUMENTATION_KEY", "suppress_instrumentation")))


def tracer():
    # type: () -> Any
    """Return kiel's Tracer from the application's provider."""
    global _tracer
    import opentelemetry.trace

    provider = opentelemetry.trace.get_tracer_provider()
    if _tracer[0] is not provider:
        _tracer = provider, provider.get_tracer("kiel", __version__, SCHEMA)
    return _tracer[1]


def operation(name, client_id):
    # type: (str, Optional[str]) -> Dict[str, Any]
    """The attributes of every span of an operation."""
    attributes = {"messaging.system": "kafka", "messaging.operation.name": name, "messaging.operation.type": name}
    if client_id is not None:
        attributes["messaging.client.id"] = client_id
    return attributes


def add_content(attributes, key, value):
    # type: (Dict[str, Any], Optional[bytes], Any) -> None
    """Add the attributes for a printable key and for a tombstone."""
    text = _text(key) if key is not None and len(key) <= MOST_KEY_BYTES else None
    if text is not None and text.isprintable():
        attributes["messaging.kafka.message.key"] = text
    if value is None:
        attributes["messaging.kafka.message.tombstone"] = True


def fail(span, error, text):
    # type: (Any, BaseException, str) -> None
    """Set a span's error type and status."""
    import opentelemetry.trace

    span.set_attribute("error.type", error_name(error))
    span.set_status(opentelemetry.trace.StatusCode.ERROR, text)


def log_failure(error):
    # type: (Exception) -> None
    """Log the first OpenTelemetry failure that prevents a span."""
    text = "OpenTelemetry failed, so some records have no span (further errors are not logged): %s: %s"
    _log_once.warning(text, type(error).__name__, exc.text_of(error))
