"""The client side of SOCKS5's CONNECT command (RFC 1928), with user and password (RFC 1929)."""

import socket
import struct
from typing import Any

from tornado import gen
from tornado.iostream import IOStream, StreamClosedError

from kiel.net.http_proxy import CHECK_CREDENTIALS, Proxy, ProxyError

# The longest user, password or host name
MAX_FIELD_BYTES = 255

_VERSION = b"\x05"
_CONNECT = b"\x01"
_RESERVED = b"\x00"
_SUCCEEDED = b"\x00"
_NOT_ALLOWED = b"\x02"

_NO_AUTHENTICATION = b"\x00"
_PASSWORD = b"\x02"
_PASSWORD_VERSION = b"\x01"

_IPV4 = b"\x01"
_NAME = b"\x03"
_IPV6 = b"\x04"
_ADDRESS_BYTES = {_IPV4: 4, _IPV6: 16}
_PORT = struct.Struct(">H")

_FAILURES = {
    1: "general failure",
    2: "not allowed by its rules",
    3: "network unreachable",
    4: "host unreachable",
    5: "connection refused",
    6: "TTL expired",
    7: "command not supported",
    8: "address type not supported",
}

_NOT_SOCKS5 = "the proxy's response is not SOCKS5; check its scheme and port"


@gen.coroutine
def open_tunnel(stream: IOStream, proxy: Proxy, host: str, port: int) -> Any:
    """Ask `proxy`, at the other end of `stream`, to connect to the ASCII `host`. A refusal raises ProxyError."""
    yield _authenticate(stream, proxy)
    yield stream.write(_VERSION + _CONNECT + _RESERVED + _address(host) + _PORT.pack(port))
    try:
        status = yield _read_status(stream)
    except StreamClosedError:
        # That is how ``ssh -D`` reports a failure.
        raise ProxyError("it closed the connection with no complete response", is_about_target=True)
    if status != _SUCCEEDED:
        reason = _FAILURES.get(ord(status), "error %d" % ord(status))
        raise ProxyError('the proxy answered "%s"' % reason, status == _NOT_ALLOWED, is_about_target=True)
    address_type = (yield stream.read_bytes(2))[1:]
    if address_type == _NAME:
        size = ord((yield stream.read_bytes(1)))
    elif address_type in _ADDRESS_BYTES:
        size = _ADDRESS_BYTES[address_type]
    else:
        raise ProxyError(_NOT_SOCKS5)
    yield stream.read_bytes(size + _PORT.size)


@gen.coroutine
def _authenticate(stream: IOStream, proxy: Proxy) -> Any:
    methods = _NO_AUTHENTICATION + _PASSWORD if proxy.credentials else _NO_AUTHENTICATION
    yield stream.write(_VERSION + _with_length(methods))
    method = yield _read_status(stream)
    if method not in methods:
        raise ProxyError("the proxy requires authentication; " + CHECK_CREDENTIALS, permanent=True)
    if method == _PASSWORD:
        yield stream.write(_PASSWORD_VERSION + b"".join(map(_with_length, proxy.credentials)))
        if (yield stream.read_bytes(2))[1:] != _SUCCEEDED:
            raise ProxyError("the proxy refused the credentials; " + CHECK_CREDENTIALS, permanent=True)


@gen.coroutine
def _read_status(stream: IOStream) -> Any:
    """Return the byte that follows a reply's version."""
    reply = yield stream.read_bytes(2)
    if not reply.startswith(_VERSION):
        raise ProxyError(_NOT_SOCKS5)
    return reply[1:]


def _address(host: str) -> bytes:
    for address_type, family in (_IPV4, socket.AF_INET), (_IPV6, socket.AF_INET6):
        try:
            return address_type + socket.inet_pton(family, host)
        except OSError:  # It is no address of this family.
            continue
    return _NAME + _with_length(host.encode("ascii"))


def _with_length(field: bytes) -> bytes:
    return bytes([len(field)]) + field
