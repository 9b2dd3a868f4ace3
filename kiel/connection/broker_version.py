"""The ``broker_version`` setting, which spares brokers before 0.10 the ApiVersions request.

Kafka 0.9 throws on that request, and then drops other connections' requests. kiel verifies the setting with requests
that such a broker knows. If the broker rejects them, kiel negotiates as usual, so the setting may outlive an upgrade.
"""

import re

import six
from tornado import gen

from kiel import escaping
from kiel.connection import handshake
from kiel.exc import ConfigurationError
from kiel.log_once import LogOnce
from kiel.protocol import releases
from kiel.protocol.describe_groups import DescribeGroupsRequest
from kiel.protocol.metadata import MetadataRequest
from kiel.protocol.schema import Response

if False:  # Python 2.7 has no typing module.
    from typing import Any, Optional  # noqa: F401

    from kiel.connection.connection import Connection  # noqa: F401

# Every Apache Kafka answers Metadata version 0, but a compatible server may require a later one.
RECHECK_VERSIONS = 0, 4

_log_once = LogOnce(escaping.logger(__name__))


def parse(name, value):
    # type: (str, object) -> Optional[str]
    """Return "0.8.2" or "0.9", or None if the brokers support ApiVersions."""
    if value is None:
        return None
    if not (isinstance(value, six.string_types) and re.match(r"[0-9]+(\.[0-9]+){1,3}\Z", value)):
        raise ConfigurationError('%s must be a Kafka version as a string, such as "0.9" or "0.8.2.2"' % name)
    numbers = tuple(int(part) for part in value.split("."))
    if numbers >= (0, 10):
        return None
    if numbers >= (0, 9):
        return "0.9"
    if numbers >= (0, 8, 2):
        return "0.8.2"
    raise ConfigurationError("%s must be 0.8.2 or later; kiel does not support older brokers" % name)


@gen.coroutine
def verify(connection):
    # type: (Connection) -> Any
    """Return the API versions of the configured release. Kafka 0.10 and later disconnect instead."""
    yield handshake.ask_metadata(connection)
    if connection.settings.broker_version == "0.8.2":
        raise gen.Return(releases.KAFKA_0_8_2)
    # Kafka 0.8 lacks this API, and disconnects.
    yield connection.transmit(DescribeGroupsRequest(groups=[]), 0)
    raise gen.Return(releases.KAFKA_0_9)


class _UnreadResponse(Response):
    """Brokers before Kafka 0.10 answer every Metadata request in version 0, so the layout is unknown."""

    api, key, versions = "metadata", 3, (0, 4)
    parts = ()

    @classmethod
    def decode(cls, *_):
        # type: (Any) -> Any
        return cls()

    @classmethod
    def decode_in_steps(cls, *_):
        # type: (Any) -> Any
        yield cls()


class Recheck(object):
    """Repeats ``verify`` after a Metadata request of `version`. ``is_broker_up`` says whether a broker answered it.

    A TCP forwarder closes each connection while its broker is down. A disconnect therefore indicates a newer broker
    only if it follows a response on the same connection.
    """

    def __init__(self, version):
        # type: (int) -> None
        self._version = version
        self.is_broker_up = False

    @gen.coroutine
    def probe(self, connection):
        # type: (Connection) -> Any
        request = MetadataRequest(topics=[])  # type: Any
        request.response = _UnreadResponse
        yield connection.transmit(request, self._version)
        self.is_broker_up = True
        raise gen.Return((yield verify(connection)))


def is_missing(connection):
    # type: (Connection) -> bool
    """Whether this connection's broker needs the setting. A SASL listener rejects ApiVersions without harm."""
    settings = connection.settings
    return connection.versions == releases.KAFKA_0_9 and settings.broker_version is None and settings.sasl is None


def warn_of_mismatch(connection):
    # type: (Connection) -> None
    if is_missing(connection):
        _log_once.warning(
            "broker at %s runs Kafka 0.9, where kiel's version request can stall other clients; "
            'set broker_version="0.9" on every client',
            connection.address,
        )
    elif connection.settings.broker_version is not None and not connection.is_old:
        _log_once.warning(
            "broker at %s runs Kafka 0.10 or later; remove broker_version once all brokers are upgraded",
            connection.address,
        )
