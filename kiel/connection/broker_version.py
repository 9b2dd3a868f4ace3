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

if False:  # Python 2.7 has no typing module.
    from typing import Any, Optional  # noqa: F401

    from kiel.connection.connection import Connection  # noqa: F401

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


class Recheck(object):
    """Repeats ``verify`` after a request that every Kafka answers. ``is_broker_up`` says whether one did.

    A TCP forwarder closes each connection while its broker is down. A disconnect therefore indicates a newer broker
    only if it follows a response on the same connection.
    """

    def __init__(self):
        # type: () -> None
        self.is_broker_up = False

    @gen.coroutine
    def probe(self, connection):
        # type: (Connection) -> Any
        yield connection.transmit(MetadataRequest(topics=[]), 0)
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
