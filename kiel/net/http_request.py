"""An HTTP request that can be aborted and can use a proxy. Tornado's own client supports neither."""

import asyncio
import contextlib
import email.utils
import io
import re
import socket
import ssl
import time
from typing import Any
from urllib.parse import urlsplit

import tornado
from tornado import gen, httputil, netutil
from tornado.http1connection import HTTP1Connection, HTTP1ConnectionParameters
from tornado.httpclient import HTTPRequest, HTTPResponse
from tornado.iostream import IOStream, SSLIOStream, StreamClosedError

from kiel import settings
from kiel.net import http_proxy
from kiel.net.http_proxy import Proxy
from kiel.runtime import futures

# (family, socket address)
type Address = tuple[int, Any]

# The delay before a host's next address is also tried (RFC 8305)
_STAGGER_SECONDS = 0.3
# A server's or proxy's mistake must not stop kiel for longer than this.
MAX_RETRY_AFTER_SECONDS = 300.0


def parse_retry_after(header: str) -> float:
    """Return the seconds to wait for a Retry-After header, which is a number or a date. An invalid one means 0."""
    if re.match(r"[0-9]+(\.[0-9]+)?\Z", header):
        seconds = float(header)
    else:
        try:
            date = email.utils.parsedate_tz(header)
            seconds = 0.0 if date is None else email.utils.mktime_tz(date) - time.time()
        except OverflowError, ValueError:
            seconds = 0.0
    return min(max(seconds, 0.0), MAX_RETRY_AFTER_SECONDS)


class HttpRequest:
    """One request through `proxy`, or directly if that is None. It follows no redirects, and owns its sockets.

    The caller enforces the timeout, by calling ``abort``. `context` applies only to an https URL.
    """

    def __init__(
        self, url: str, context: ssl.SSLContext | None, max_response_bytes: int, proxy: Proxy | None = None
    ) -> None:
        self._proxy = proxy
        self._url = urlsplit(url)
        self._host = str(self._url.hostname)
        self._server_name = settings.tls_server_name(self._host)
        self._port = self._url.port or (443 if self._url.scheme == "https" else 80)
        self._context = (context or ssl.create_default_context()) if self._url.scheme == "https" else None
        self._max_response_bytes = max_response_bytes
        self._is_closed = False
        self._resolving: Any = None
        self._streams: list[IOStream] = []

    def send(self, **options: Any) -> Any:
        """Return a Future of the response, whatever its status.

        `options` are ``method``, ``headers``, ``body`` and ``decompress_response``, as for Tornado's HTTPRequest.
        """
        response = self._fetch(HTTPRequest(self._url.geturl(), **options))
        # A finally block could also run in a forked child's garbage collection, and disturb the parent's poller.
        response.add_done_callback(lambda _: self.abort())
        return response

    def abort(self) -> None:
        """Close the sockets. A pending request fails within a few event-loop iterations."""
        self._is_closed = True
        if self._resolving is not None:
            self._resolving.cancel()
        for stream in self._streams:
            stream.close()

    @gen.coroutine
    def _fetch(self, request: HTTPRequest) -> Any:
        proxy = self._proxy
        try:
            if proxy is None:
                stream = yield self._connect(self._host, self._port, self._context)
            else:
                proxy.check()
                stream = yield self._connect(str(proxy.host), proxy.port, None)
                if self._context is not None:
                    stream = yield self._tunnel(stream, proxy, self._context)
            # The server at the end of a tunnel must not get the proxy's credentials.
            response = yield self._exchange(stream, request, proxy if self._context is None else None)
        except StreamClosedError as error:
            raise error.real_error or error
        if proxy is not None and response.code == 407:
            raise http_proxy.refusal(response.code)
        return response

    @gen.coroutine
    def _connect(self, host: str, port: int, context: ssl.SSLContext | None) -> Any:
        addresses = yield self._resolve(host, port)
        stream, failures = yield futures.first_answer(
            addresses, lambda each: self._open(each, context), lambda _: _STAGGER_SECONDS, IOStream.close
        )
        if failures:
            # A TLS error explains more than another address's refusal.
            raise max((error for _, error in failures), key=lambda each: isinstance(each, ssl.SSLError))
        return stream

    @gen.coroutine
    def _resolve(self, host: str, port: int) -> Any:
        if self._is_closed:
            raise StreamClosedError()
        if netutil.is_valid_ip(host):
            return [(socket.AF_INET6 if ":" in host else socket.AF_INET, (host, port))]
        self._resolving = gen.convert_yielded(netutil.Resolver().resolve(host, port, socket.AF_UNSPEC))
        try:
            return (yield self._resolving)
        except asyncio.CancelledError:
            raise OSError("the DNS lookup was cancelled") from None

    @gen.coroutine
    def _open(self, address: Address, context: ssl.SSLContext | None) -> Any:
        """Return (a connected stream, None), or (address, the error)."""
        try:
            if self._is_closed:
                raise StreamClosedError()
            sock = socket.socket(address[0])
            stream = IOStream(sock) if context is None else SSLIOStream(sock, ssl_options=context)
            self._streams.append(stream)
            yield stream.connect(address[1], server_hostname=self._server_name)
        except OSError as error:
            return (address, getattr(error, "real_error", None) or error)
        return (stream, None)

    @gen.coroutine
    def _tunnel(self, stream: IOStream, proxy: Proxy, context: ssl.SSLContext) -> Any:
        """Return a TLS stream to the server, through an HTTP CONNECT tunnel."""
        yield http_proxy.open_tunnel(stream, proxy, self._host, self._port)
        if stream.closed():
            raise StreamClosedError()
        # IOStream.start_tls() hides its stream until the handshake ends, so abort() could not close it.
        with contextlib.closing(stream.socket.dup()) as duplicate:
            stream.close()
            wrapped = context.wrap_socket(duplicate, server_hostname=self._server_name, do_handshake_on_connect=False)
        secured = SSLIOStream(wrapped, ssl_options=context)
        self._streams.append(secured)
        # This raises if the proxy has reset the connection. SSLIOStream would never start the handshake.
        wrapped.getpeername()
        yield secured.wait_for_handshake()
        return secured

    @gen.coroutine
    def _exchange(self, stream: IOStream, request: HTTPRequest, proxy: Proxy | None) -> Any:
        url = self._url
        headers = httputil.HTTPHeaders({"Host": url.netloc, "User-Agent": "Tornado/" + tornado.version})
        headers.update(request.headers)
        headers["Connection"] = "close"
        decompress = request.decompress_response is not False
        if decompress:
            headers["Accept-Encoding"] = "gzip"
        if request.body is not None:
            headers["Content-Length"] = str(len(request.body))
        target = (url.path or "/") + (url.query and "?" + url.query)
        if proxy is not None:
            target = "http://" + url.netloc + target
            headers.update(proxy.headers)
        parameters = HTTP1ConnectionParameters(True, max_body_size=self._max_response_bytes, decompress=decompress)
        stream.set_nodelay(True)
        connection = HTTP1Connection(stream, True, parameters)
        connection.write_headers(httputil.RequestStartLine(request.method, target, "HTTP/1.1"), headers, request.body)
        connection.finish()
        reader = _ResponseReader(request)
        yield connection.read_response(reader)
        if reader.response is None:
            raise httputil.HTTPInputError("the response is malformed or too large")
        return reader.response


class _ResponseReader(httputil.HTTPMessageDelegate):
    """``response`` is None until it is complete."""

    def __init__(self, request: HTTPRequest) -> None:
        self.response: HTTPResponse | None = None
        self._request = request
        self._body = io.BytesIO()

    def headers_received(self, start_line: Any, headers: httputil.HTTPHeaders) -> None:
        self._code = start_line.code
        self._headers = headers

    def data_received(self, chunk: bytes) -> None:
        self._body.write(chunk)

    def finish(self) -> None:
        self.response = HTTPResponse(self._request, self._code, self._headers, self._body)
