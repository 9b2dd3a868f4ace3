"""Diagnoses a peer that closes the connection or does not speak the Kafka protocol."""
import ssl

from kiel.connection import handshake, tls
from kiel.exc import AuthenticationError, BrokerConnectionError
from kiel.protocol.conversation import HTTP, TLS

if False:  # Python 2.7 has no typing module.
    from typing import Optional  # noqa: F401

    from kiel.connection.connection import Connection  # noqa: F401


def foreign(connection, spoken):
    # type: (Connection, Optional[str]) -> Optional[BrokerConnectionError]
    """Return the error for a peer that answers the handshake with TLS or HTTP, or None for other protocols."""
    if connection.state != "handshaking":
        return None
    address = connection.address
    if spoken == TLS:
        return BrokerConnectionError(address, "tls", "the listener uses TLS; set ssl_options", permanent=True)
    if spoken == HTTP:
        return BrokerConnectionError(address, "handshake", "the port serves HTTP, not Kafka", permanent=True)
    return None


def hung_up(connection, error, stage, awaits_token, is_served):
    # type: (Connection, Exception, str, bool, bool) -> BrokerConnectionError
    """Return the error for a stream that closed with `error`."""
    reason = getattr(error, "real_error", None)
    if awaits_token:
        return AuthenticationError(connection.address, handshake.REFUSED_SILENTLY)
    if connection.state == "handshaking" and isinstance(reason, ssl.SSLError):
        # With TLS 1.3, the client learns only now that the broker rejected its certificate.
        told, permanent = tls.explain(reason, connection.host, is_secured=True)
        if permanent:
            return BrokerConnectionError(connection.address, "tls", told, permanent)
    told = "the broker closed the connection%s" % (": %s" % reason if reason else "")
    if connection.state == "ready" and connection.settings.sasl is None and not is_served:
        told += "; if the listener requires SASL, set sasl"
    return BrokerConnectionError(connection.address, stage, told)
