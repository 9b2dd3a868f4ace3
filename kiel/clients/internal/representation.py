"""The ``repr`` of clients. It omits their settings, because many can hold a secret."""

from collections.abc import Callable, Sequence

from kiel import settings


def of(client: object, get_fields: Callable[[], list[str]]) -> str:
    """The memory address keeps it unique, as Python's default is."""
    try:
        fields = get_fields()
    except AttributeError, LookupError, TypeError, ValueError:
        # A subclass has not called the inherited constructor yet, or has replaced an attribute.
        return object.__repr__(client)
    return "<%s at %#x: %s>" % (type(client).__name__, id(client), ", ".join(fields))


def brokers(addresses: Sequence[tuple[str, int]]) -> str:
    host, port = addresses[0]
    first = settings.address_text(host, port)
    return first if len(addresses) == 1 else "%s and %d more" % (first, len(addresses) - 1)
