"""Converts the ``ssl_options`` setting to an SSLContext, and replaces that when its files change."""

import re
import ssl
import weakref
from collections.abc import Callable, Mapping
from typing import Any

from tornado import gen, ioloop

from kiel import settings
from kiel.exc import ConfigurationError
from kiel.net.certificates.loader import CertificateLoader

OPTIONS = (
    "ca_certs",
    "ca_password",
    "cert_reqs",
    "certfile",
    "check_hostname",
    "ciphers",
    "keyfile",
    "password",
    "ssl_version",
)

# The origin of each context that was built from a dict. Clients pass their context on to the clients they create.
_loaders: weakref.WeakKeyDictionary[ssl.SSLContext, CertificateLoader] = weakref.WeakKeyDictionary()


def context(name: str, value: object, password: Callable[[], str] | None = None) -> ssl.SSLContext | None:
    """Return the SSLContext for the setting `name`, or None without TLS. Raise ConfigurationError if it is invalid.

    True selects the system's CA certificates. A dict has the keys of Tornado's ``ssl_options``, but the certificate
    and host name are verified unless its "cert_reqs" is ssl.CERT_NONE. An SSLContext keeps its settings.
    `password` returns the password of an encrypted key, if the dict has none.
    """
    _follow_patching(value)
    if value is None or isinstance(value, ssl.SSLContext):
        return value
    if value is True:
        return ssl.create_default_context()
    if not isinstance(value, Mapping):
        raise ConfigurationError(
            "%s must be True, a dict or an ssl.SSLContext, not a %s" % (name, type(value).__name__)
        )
    unknown = sorted(map(str, set(value) - set(OPTIONS)))
    if unknown:
        shown = [key if re.match(r"[a-z_.]{1,40}\Z", key) else settings.describe(key) for key in unknown]
        raise ConfigurationError("%s does not support %s; use %s" % (name, ", ".join(shown), ", ".join(OPTIONS)))
    if "keyfile" in value and "certfile" not in value:
        raise ConfigurationError("%s has a keyfile but no certfile; set both" % name)
    if not isinstance(value.get("ca_password"), (type(None), bytes, str)):
        raise ConfigurationError(
            "%s: ca_password must be a string, not %s" % (name, type(value["ca_password"]).__name__)
        )
    loader = CertificateLoader(name, value, password)
    built = loader.load()
    _loaders[built] = loader
    return built


@gen.coroutine
def current(original: ssl.SSLContext) -> Any:
    """Return the SSLContext for a new connection: `original`, or its replacement if its files have changed."""
    loader = _loaders.get(original)
    if loader is not None and loader.is_stale:
        yield ioloop.IOLoop.current().run_in_executor(None, loader.reload)
    latest = (loader and loader.renewed) or original
    _follow_patching(latest)
    return latest


def _follow_patching(value: object) -> None:
    """Give an SSLContext that predates the patching of gevent or eventlet their class, which adds no state.

    The original class cannot wrap a socket any more, and a context cannot be copied.
    """
    patched = ssl.SSLContext
    if patched.__module__.startswith(("gevent.", "eventlet.")) and type(value) is patched.__base__:
        value.__class__ = patched
