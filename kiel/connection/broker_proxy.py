"""The ``proxy`` setting: tunnels to brokers through a SOCKS5 or HTTP proxy."""

import re
from collections.abc import Mapping
from typing import Any

from tornado import gen
lazy from tornado.iostream import IOStream

from kiel import settings
from kiel.connection import socks5
from kiel.exc import ConfigurationError
from kiel.net import http_proxy
from kiel.net.http_proxy import Proxy, ProxyError

# The doctor chooses its advice by this phrase.
CANNOT_REACH_BROKER = "cannot reach the broker"

# The proxy resolves host names under every scheme.
_PROTOCOLS = {"http": http_proxy.open_tunnel, "socks5": socks5.open_tunnel, "socks5h": socks5.open_tunnel}

_URL = re.compile(r"(\w+)://(?!\w+://)(.+:[0-9]+/?)\Z")
_HOST = re.compile(r"[\w.:%%-]{1,%d}\Z" % socks5.MAX_FIELD_BYTES)


def parse(name: str, value: object) -> Proxy | None:
    """Validate the setting `name`. Errors do not quote the URL, which may contain a password."""
    if value is None or isinstance(value, Proxy):
        return value
    match = _URL.match(settings.secret(name, value).strip())
    proxy = None if match is None else Proxy(match.group(2), "proxy setting", match.group(1).lower())
    if proxy is None or proxy.host is None or proxy.scheme not in _PROTOCOLS:
        raise ConfigurationError("%s must be socks5:// or http://, followed by [USER:PASSWORD@]HOST:PORT" % name)
    if proxy.scheme != "http" and any(len(each) > socks5.MAX_FIELD_BYTES for each in proxy.credentials):
        raise ConfigurationError("%s: SOCKS5 limits the user and password to 255 bytes each" % name)
    return proxy


def without_url(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return client settings that are safe to keep: unlike its URL, a Proxy's repr has no password."""
    return {name: parse(name, value) if name == "proxy" else value for name, value in options.items()}


@gen.coroutine
def open_tunnel(stream: IOStream, proxy: Proxy, host: str, port: int) -> Any:
    """Make `stream` lead to the broker, or raise a ProxyError that names the proxy. The caller limits the time."""
    try:
        yield _PROTOCOLS[proxy.scheme](stream, proxy, _ascii_host(host), port)
    except ProxyError as error:
        outcome = CANNOT_REACH_BROKER if error.is_about_target else "opened no tunnel"
        raise ProxyError("%s %s: %s" % (proxy.name, outcome, error), error.permanent)
    except OSError:
        # Tornado's frames in that traceback may hold the password.
        raise ProxyError("%s sent no complete response; check its scheme and port" % proxy.name) from None


def _ascii_host(host: str) -> str:
    """A broker chooses its advertised name, which must not be able to alter the request to the proxy."""
    try:
        encoded = host.encode("idna").decode("ascii")
    except UnicodeError:
        encoded = ""
    if not _HOST.match(encoded):
        raise ProxyError("the host name is invalid", is_about_target=True)
    return encoded
