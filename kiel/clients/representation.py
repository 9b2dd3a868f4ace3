"""The ``repr`` of clients. It omits their settings, because many can hold a secret."""

from kiel import settings

if False:  # Python 2.7 has no typing module.
    from typing import Callable, List, Sequence, Tuple  # noqa: F401


def of(client, get_fields):
    # type: (object, Callable[[], List[str]]) -> str
    """The memory address keeps it unique, as Python's default is."""
    try:
        fields = get_fields()
    except (AttributeError, LookupError, TypeError, ValueError):
        # A subclass has not called the inherited constructor yet, or has replaced an attribute.
        return object.__repr__(client)
    return "<%s at %#x: %s>" % (type(client).__name__, id(client), ", ".join(fields))


def brokers(addresses):
    # type: (Sequence[Tuple[str, int]]) -> str
    host, port = addresses[0]
    first = str(settings.address_text(host, port))
    return first if len(addresses) == 1 else "%s and %d more" % (first, len(addresses) - 1)
