"""TLS for broker connections: the SSLContext, and what its errors mean."""
import ssl

from kiel import settings
from kiel.net.certificates.contexts import OPTIONS, context, current

__all__ = ["HUNG_UP", "NOT_TLS", "OPTIONS", "context", "current", "explain"]

# OpenSSL's numbers for what is wrong with a certificate
_EXPIRED = (9, 10)
_FOR_ANOTHER_HOST = (62, 64)

# OpenSSL's names for bytes that are no TLS at all
_NOT_TLS = (
    "WRONG_VERSION_NUMBER", "UNKNOWN_PROTOCOL", "HTTP_REQUEST", "PACKET_LENGTH_TOO_LONG", "RECORD_LAYER_FAILURE",
)  # fmt: skip

# What comes of a refusal after the handshake (TLS 1.3) that nobody can decrypt: Kafka 2.8 sends such ones.
_GARBLED = ("BAD_RECORD_MAC", "RECORD_LAYER_FAILURE")

NOT_TLS = "the listener does not use TLS; remove ssl_options or connect to a TLS listener"
HUNG_UP = "the broker closed the connection during the TLS handshake"
_UNTRUSTED = "its certificate is not signed by a trusted CA (%s); set ca_certs to the CA's file"
_REFUSED = "the broker rejected the TLS handshake (%s); it may require a trusted client certificate (certfile, keyfile)"


def explain(error, host, is_secured=False):
    """(what an error of TLS with `host` means and what to do, whether trying again can't help).

    `is_secured` tells that there was a handshake before, so the broker does speak TLS.
    """
    text, code = str(error), getattr(error, "verify_code", None)
    # Python omits the name of a reason that is newer than its own table, but always includes OpenSSL's description.
    names = text.upper().replace(" ", "_")
    if code in _FOR_ANOTHER_HOST:
        name = settings.tls_server_name(host)
        return "its certificate is not valid for %s; use a hostname that it lists, or reissue it" % name, True
    if code in _EXPIRED:
        return "its certificate is outside its validity period (%s); renew it" % error.verify_message, True
    if code:
        return _UNTRUSTED % error.verify_message, True
    if is_secured and any(name in names for name in _GARBLED):
        return _REFUSED % "unreadable alert", True
    if any(name in names for name in _NOT_TLS):
        return NOT_TLS, True
    alert = text.partition(" alert ")[2].partition(" (")[0]
    if alert:
        return _REFUSED % alert, alert != "internal error"
    if not isinstance(error, (ssl.SSLError, ValueError)) or "eof" in text.lower():
        return HUNG_UP, False
    return "TLS failed: %s" % text, False
