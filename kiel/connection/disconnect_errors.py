"""Diagnoses a peer that closes the connection or does not speak the Kafka protocol."""

import ssl

from kiel.connection import handshake, tls
from kiel.exc import AuthenticationError, BrokerConnectionError
from kiel.protocol.conversation import HTTP, TLS

if False:  # Python 2.7 has no typing module.
    from typing import Optional  # noqa: F401


def wrong_protocol(address, state, spoken):
    # type: (str, str, Optional[str]) -> Optional[BrokerConnectionError]
    """Return the error for a peer that answers the handshake with TLS or HTTP, otherwise None."""
    if state != "handshaking":
        return None
    if spoken == TLS:
        return BrokerConnectionError(address, "tls", "the listener uses TLS; set ssl_options", permanent=True)
    if spoken == HTTP:
        return BrokerConnectionError(address, "handshake", "the port serves HTTP, not Kafka", permanent=True)
    return None


def closed_by_broker(error, address, host, state, stage, awaits_token, may_need_sasl):
    # type: (Exception, str, str, str, str, bool, bool) -> BrokerConnectionError
    """Return the error for a connection in `state` whose stream closed with `error`.

    :param awaits_token: whether the last data sent was a SASL token
    :param may_need_sasl: whether SASL is not configured and the broker has answered nothing since the handshake
    """
    reason = getattr(error, "real_error", None)
    if awaits_token:
        return AuthenticationError(address, handshake.REFUSED_SILENTLY)
    if state == "handshaking" and isinstance(reason, ssl.SSLError):
        # With TLS 1.3, the client learns only now that the broker rejected its certificate.
        message, permanent = tls.explain(reason, host, is_secured=True)
        if permanent:
            return BrokerConnectionError(address, "tls", message, permanent)
    message = "the broker closed the connection%s" % (": %s" % reason if reason else "")
    if state == "ready" and may_need_sasl:
        message += "; if the listener requires SASL, set sasl"
    return BrokerConnectionError(address, stage, message)
