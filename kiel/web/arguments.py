"""Validates the arguments that the health checks and metrics exporters share."""

from __future__ import annotations

from typing import Any, Iterable, Iterator, List

from kiel import settings
from kiel.exc import ConfigurationError


def client_list(clients: Iterable[Any]) -> List[Any]:
    """Return `clients` as a list, or raise ConfigurationError."""
    text = "clients must be a list of kiel clients and TopicStreams, "
    # Tornado passes the same object to every request, and the first one would exhaust an iterator.
    if isinstance(clients, Iterator) or not isinstance(clients, Iterable):
        raise ConfigurationError(text + "not %s" % settings.describe(clients))
    found = list(clients)
    for client in found:
        if not callable(getattr(client, "metrics", None)):
            raise ConfigurationError(text + "but contains %s" % settings.describe(client))
    return found
