"""An OpenTelemetry Context that is extracted from a record's headers only if something reads it.

Many libraries import OpenTelemetry in programs that never trace. Extracting a Context costs more than the rest of a
handler call. Import this module only after the application has imported OpenTelemetry.
"""

from collections.abc import Callable
from typing import Any

from opentelemetry.context import Context, attach, detach

from kiel import tracing

# The methods that read a dict. Overriding __iter__ also makes dict(context) and {**context} call them.
READERS = (
    "__contains__",
    "__eq__",
    "__getitem__",
    "__iter__",
    "__len__",
    "__ne__",
    "__or__",
    "__reduce_ex__",
    "__repr__",
    "__reversed__",
    "__ror__",
    "copy",
    "get",
    "items",
    "keys",
    "values",
)


class DeferredContext(Context):
    """The Context in ``headers``. Its first use fills it, and turns it into a plain Context."""

    headers: tracing.Headers


def _fill(context: DeferredContext) -> None:
    """Several threads may do this at once, with the same result."""
    # A propagator may log, and a log handler may read the current Context.
    token = attach(Context())
    try:
        dict.update(context, tracing.context_in(context.headers))
    finally:
        detach(token)
    object.__setattr__(context, "__class__", Context)


def _filling(name: str) -> Callable[..., Any]:
    def read(context: DeferredContext, *arguments: Any) -> Any:
        _fill(context)
        if arguments and type(arguments[0]) is DeferredContext:
            # dict's operators read their other operand directly.
            _fill(arguments[0])
        return getattr(context, name)(*arguments)

    return read


for _name in READERS:
    setattr(DeferredContext, _name, _filling(_name))
