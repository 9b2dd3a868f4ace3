"""Recognizes brokers before Kafka 0.10 without sending them ApiVersions.

Kafka 0.9 throws on a request that it does not know, and then drops the requests that the same network thread has read
from other connections. The requests here are valid for every release, name no topic and need no ACL. Old brokers ignore
the version of a Metadata request, and Kafka 0.8.2 also that of a Fetch request, so the response's layout shows the
release. A disconnect or a timeout shows nothing.

Without SASL, ruling out Kafka 0.9 costs a round trip per client, or per broker before Kafka 2.7. Each new connection to
Kafka 0.8.2 or 0.9 receives the list of all topics. Other brokers then get ApiVersions, starting at version 3.
"""

from collections.abc import Iterator
from typing import Any

from tornado import gen

from kiel.connection import handshake
from kiel.exc import ProtocolError
from kiel.protocol import releases
from kiel.protocol.fetch import FetchRequest, FetchResponse
from kiel.protocol.metadata import MetadataRequest, MetadataResponse
from kiel.protocol.schema import Response
lazy from kiel.connection.connection import Connection

# Kafka 0.9 delays every Fetch response of a client id that is over its quota, so the probe has its own.
FETCH_CLIENT_ID = "kiel-version-probe"


@gen.coroutine
def detect(connection: Connection) -> Any:
    """Return the broker's API versions. Only a broker that answers Metadata in version 1 gets ApiVersions."""
    layout = yield ask_metadata(connection)
    if not layout.is_version_0:
        return (yield handshake.ask_versions(connection))
    request: Any = FetchRequest(topics=[], max_wait_ms=0, min_bytes=0)
    request.response = _FetchLayout
    connection.set_handshake_client_id(FETCH_CLIENT_ID)
    layout = yield connection.transmit(request, 1)
    return releases.KAFKA_0_8_2 if layout.is_version_0 else releases.KAFKA_0_9


def ask_metadata(connection: Connection) -> Any:
    """Return a Future of the layout of the response to Metadata version 1. An old broker lists all of its topics."""
    request: Any = MetadataRequest(topics=[])
    request.response = _MetadataLayout
    return connection.transmit(request, 1)


class _Layout(Response):
    """Stands in for a response of `message_class`. ``is_version_0`` is true if its bytes are exactly version 0."""

    parts = ()
    message_class: type[Response] = Response
    is_version_0 = False

    @classmethod
    def decode(cls, data: bytes, version: int, start: int = 0, is_strict: bool = True) -> Any:
        return list(cls.decode_in_steps(data, version, start))[-1]

    @classmethod
    def decode_in_steps(
        cls, data: bytes, version: int, start: int = 0, is_strict: bool = True
    ) -> Iterator[_Layout | None]:
        layout = cls()
        try:
            for _ in cls.message_class.decode_in_steps(data, 0, start, True):
                yield None
            layout.is_version_0 = True
        except ProtocolError:
            # This raises unless the response has the requested version.
            for _ in cls.message_class.decode_in_steps(data, version, start, is_strict):
                yield None
        yield layout


class _MetadataLayout(_Layout):
    api, key, versions = "metadata", 3, (0, 1)
    message_class = MetadataResponse


class _FetchLayout(_Layout):
    api, key, versions = "fetch", 1, (0, 1)
    message_class = FetchResponse
