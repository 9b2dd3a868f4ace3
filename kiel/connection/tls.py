"""TLS: what an application sets, and what its errors mean."""
import re
import ssl
import weakref

from tornado import gen, ioloop

from kiel import settings
from kiel.connection.certificates import CertificateLoader
from kiel.exc import ConfigurationError

OPTIONS = ("ca_certs", "cert_reqs", "certfile", "check_hostname", "ciphers", "keyfile", "password", "ssl_version")

# The origin of each context that was built from a dict. Clients pass their context on to the clients they create.
_loaders = weakref.WeakKeyDictionary()  # type: weakref.WeakKeyDictionary[ssl.SSLContext, CertificateLoader]

# OpenSSL's numbers for what is wrong with a certificate, which Python 2.7 doesn't tell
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


def context(name, value, password=None):
    """The SSLContext for connections, or None for plain ones; ConfigurationError names the setting.

    True stands for the system's certificates. A dict has the keys of Tornado's ``ssl_options``, but certificate and
    host name are checked unless its "cert_reqs" is ssl.CERT_NONE. An SSLContext is taken as it is.
    `password` is a function that gives the one of an encrypted key, which is an error without it.
    """
    if value is None or isinstance(value, ssl.SSLContext):
        return value
    if value is True:
        return ssl.create_default_context()
    if not isinstance(value, dict):
        raise ConfigurationError(
            "%s must be True, a dict or an ssl.SSLContext, not a %s" % (name, type(value).__name__)
        )
    unknown = sorted(map(str, set(value) - set(OPTIONS)))
    if unknown:
        shown = [key if re.match(r"[a-z_.]{1,40}\Z", key) else settings.describe(key) for key in unknown]
        raise ConfigurationError("%s does not support %s; use %s" % (name, ", ".join(shown), ", ".join(OPTIONS)))
    if "keyfile" in value and "certfile" not in value:
        raise ConfigurationError("%s has a keyfile but no certfile; set both" % name)
    loader = CertificateLoader(name, value, password)
    built = loader.load()
    _loaders[built] = loader
    return built


@gen.coroutine
def current(original):
    """Return the SSLContext for a new connection: `original`, or its replacement if its files have changed."""
    loader = _loaders.get(original)
    if loader is None:
        raise gen.Return(original)
    if loader.is_stale:
        yield ioloop.IOLoop.current().run_in_executor(None, loader.reload)
    raise gen.Return(loader.renewed or original)


def explain(error, host, is_secured=False):
    """(what an error of TLS with `host` means and what to do, whether trying again can't help).

    `is_secured` tells that there was a handshake before, so the broker does speak TLS.
    """
    text, code = str(error), getattr(error, "verify_code", None)
    # Python omits the name of a reason that is newer than its own table, but always includes OpenSSL's description.
    names = text.upper().replace(" ", "_")
    if code in _FOR_ANOTHER_HOST or (isinstance(error, ssl.CertificateError) and code is None):
        return "its certificate is not valid for %s; use a hostname that it lists, or reissue it" % host, True
    if code in _EXPIRED:
        return "its certificate is outside its validity period (%s); renew it" % error.verify_message, True
    if code:
        return _UNTRUSTED % error.verify_message, True
    if "CERTIFICATE_VERIFY_FAILED" in names:
        return _UNTRUSTED % "or has expired", True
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
