"""Proxy URLs, CONNECT tunnels, and the choice of a proxy for token and Schema Registry requests."""

import base64
import re
from typing import Any
from urllib.parse import unquote_to_bytes, urlsplit
lazy import urllib.request

from tornado import gen
lazy from tornado.iostream import IOStream

from kiel import settings
from kiel.exc import ConfigurationError, KielError
from kiel.runtime import futures

# As in urllib, the scheme is optional, and a password may contain "@" and "/".
_URL = re.compile(r"(?i)(?:http://|(?!\w+://))(?:(.*)@)?([a-z0-9_.-]+|\[[0-9a-f:.]+\])(?::([0-9]{1,5}))?/?\Z")
_URL_FORM = "http://[USER:PASSWORD@]HOST[:PORT]"

_MAX_HEADER_BYTES = 64 * 1024
_MAX_INTERIM_RESPONSES = 20
_STATUS_LINE = re.compile(b"HTTP/1\\.[01] +([0-9]{3})")

CHECK_CREDENTIALS = "check the user and password in its URL"


class ProxyError(KielError):
    """A proxy did not forward a request. ``permanent`` is True if a setting probably has to change.

    ``is_about_target`` means that the proxy works, but cannot or may not connect to the requested address.
    """

    def __init__(self, reason: str, permanent: bool = False, is_about_target: bool = False) -> None:
        super().__init__(reason)
        self.permanent = permanent
        self.is_about_target = is_about_target


class Proxy:
    """A proxy URL from `source`, a setting or a variable. ``host`` is None if the URL is invalid.

    ``name`` has no credentials, and ``secrets`` lists the forms in which a response could repeat them.
    """

    def __init__(self, url: str, source: str, scheme: str = "http") -> None:
        self.scheme = scheme
        self.credentials: list[bytes] = []  # the user and the password, if any
        self.name = "the proxy in %s" % source
        self.host: str | None = None
        self.headers: dict[str, str] = {}
        self.secrets: list[bytes] = []
        match = _URL.match(url.strip())
        if match is None or not 0 < int(match.group(3) or 80) < 65536:
            return
        self.host = match.group(2).strip("[]")
        self.port = int(match.group(3) or 80)
        self.name = "the proxy %s://%s:%d (%s)" % (scheme, match.group(2), self.port, source)
        if match.group(1):
            # Python represents a variable's undecodable bytes as surrogates.
            quoted = match.group(1).encode("utf-8", "surrogateescape")
            user, _, password = map(unquote_to_bytes, quoted.partition(b":"))
            self.credentials = [user, password]
            basic = base64.b64encode(user + b":" + password)
            self.headers["Proxy-Authorization"] = "Basic " + basic.decode("ascii")
            self.secrets = [basic, password or user]

    def check(self) -> None:
        if self.host is None:
            raise ProxyError("its URL must have the form " + _URL_FORM)


@gen.coroutine
def open_tunnel(stream: IOStream, proxy: Proxy, host: str, port: int) -> Any:
    """Ask `proxy`, at the other end of `stream`, to connect to `host`. A refusal raises ProxyError."""
    futures.keep_quiet(stream.write(_connect_request(settings.address_text(host, port), proxy)))
    for _ in range(1 + _MAX_INTERIM_RESPONSES):
        match = _STATUS_LINE.match((yield stream.read_until_regex(b"\r?\n\r?\n", max_bytes=_MAX_HEADER_BYTES)))
        if match is None:
            raise ProxyError("the proxy's response is not HTTP; check its port")
        status = int(match.group(1))
        # No HTTP response follows 101 Switching Protocols.
        is_interim = 100 <= status < 200 and status != 101
        if not is_interim:
            break
    if not 200 <= status < 300:
        raise refusal(status)


def _connect_request(target: str, proxy: Proxy) -> bytes:
    headers = "".join("%s: %s\r\n" % each for each in dict(proxy.headers, Host=target).items())
    return ("CONNECT %s HTTP/1.1\r\n%s\r\n" % (target, headers)).encode()


def refusal(status: int) -> ProxyError:
    reason = "the proxy answered HTTP %d" % status
    if status in (401, 407):
        return ProxyError("%s; %s" % (reason, CHECK_CREDENTIALS), permanent=True)
    return ProxyError(reason, permanent=status == 403, is_about_target=status == 403 or status >= 500)


class ProxySelector:
    """Applies a `proxy` argument: a URL, False for direct connections, or None for the environment's proxy."""

    def __init__(self, setting: object = None) -> None:
        self._uses_environment = setting is None
        self._proxy: Proxy | None = None
        if setting is not None and setting is not False:
            if isinstance(setting, str) and setting.lower().startswith("http://"):
                self._proxy = Proxy(settings.secret("proxy", setting), "proxy setting")
            if self._proxy is None or self._proxy.host is None:
                raise ConfigurationError("proxy must be %s, or False to connect directly" % _URL_FORM)

    def choose(self, url: str) -> Proxy | None:
        """Return the proxy for a request, or None for a direct connection."""
        return _from_environment(url) if self._uses_environment else self._proxy

    def via(self, url: str) -> str:
        """Return what follows `url` in a message: the proxy's name, or nothing."""
        proxy = self.choose(url)
        return "" if proxy is None else " via " + proxy.name


def _from_environment(url: str) -> Proxy | None:
    """Ignore the system settings of macOS and Windows: urllib's check of their exceptions can block on DNS."""
    parts = urlsplit(url)
    found = urllib.request.getproxies_environment().get(parts.scheme)
    if not found or urllib.request.proxy_bypass_environment(parts.netloc):  # type: ignore[attr-defined]
        return None
    return Proxy(found, parts.scheme + "_proxy, unless no_proxy lists the host")
