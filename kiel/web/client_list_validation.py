"""Validates the arguments that the health checks and metrics exporters share."""

from collections.abc import Iterable, Iterator
from typing import Any, Protocol

from kiel import settings
from kiel.blocking import BlockingProducer
from kiel.clients.client import Client
from kiel.exc import ConfigurationError
from kiel.table import Table
from kiel.web.stream.topic_stream import TopicStream

type ClientOrStream = Client | Table[Any, Any] | TopicStream


class ClientLike(Protocol):
    """A ClientOrStream in a public signature."""

    def metrics(self) -> dict[str, Any]: ...


def client_list(clients: Iterable[Any], requirement: str = "clients must be a list of") -> list[ClientOrStream]:
    """Return an exporter's `clients` as a list, or raise a ConfigurationError that starts with `requirement`."""
    found = any_client_list(clients, requirement)
    if any(isinstance(each, BlockingProducer) for each in found):
        raise ConfigurationError("kiel's exporters do not support BlockingProducer; export its metrics() yourself")
    return found


def any_client_list(clients: Iterable[Any], requirement: str = "clients must be a list of") -> list[Any]:
    """Like `client_list`, but also accept BlockingProducers."""
    text = "%s kiel clients and TopicStreams, " % requirement
    # Tornado passes the same object to every request, and the first one would exhaust an iterator.
    if isinstance(clients, Iterator) or not isinstance(clients, Iterable):
        raise ConfigurationError(text + "not %s" % settings.describe(clients))
    found = list(clients)
    for client in found:
        if not callable(getattr(client, "metrics", None)):
            raise ConfigurationError(text + "but contains %s" % settings.describe(client))
    return found
