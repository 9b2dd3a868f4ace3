"""A request of Tornado's HTTP client that can be aborted. Tornado would keep its socket open until it times out."""

import socket
import ssl

from six.moves.urllib.parse import urlsplit
from tornado import gen, netutil
from tornado.httpclient import HTTPClientError
from tornado.iostream import IOStream, SSLIOStream, StreamClosedError
from tornado.simple_httpclient import SimpleAsyncHTTPClient

from kiel import futures

if False:  # Python 2.7 has no typing module.
    from typing import Any, List, Optional, Tuple  # noqa: F401

    # (family, socket address)
    Address = Tuple[int, Any]

# Tornado's code for a timeout or a closed connection
_NO_RESPONSE = 599
# The delay before a host's next address is also tried (RFC 8305)
_STAGGER_SECONDS = 0.3


class HttpRequest(object):
    """One request, which follows no redirects. It owns its sockets, and replaces the HTTP client's TCPClient.

    The caller enforces the timeout, by calling ``abort``. `context` applies only to an https URL.
    """

    def __init__(self, url, context, max_response_bytes):
        # type: (str, Optional[ssl.SSLContext], int) -> None
        parts = urlsplit(url)
        self._url = url
        self._host = str(parts.hostname)
        self._port = parts.port or (443 if parts.scheme == "https" else 80)
        self._context = context if parts.scheme == "https" else None
        self._max_response_bytes = max_response_bytes
        self._is_closed = False
        self._resolving = None  # type: Any
        self._streams = []  # type: List[IOStream]
        self._connected = None  # type: Any

    def send(self, **options):
        # type: (**Any) -> Any
        """Return a Future of the response, whatever its status. `options` are those of Tornado's HTTPRequest."""
        # The shared client would queue this request behind the application's.
        client = SimpleAsyncHTTPClient(force_instance=True, max_body_size=self._max_response_bytes)
        client.tcp_client = self  # type: ignore[assignment]
        response = self._fetch(client, dict(options, ssl_options=self._context, follow_redirects=False))

        def clean_up(_):
            # type: (object) -> None
            self.abort()
            client.close()

        # A finally block could also run in a forked child's garbage collection, and disturb the parent's poller.
        response.add_done_callback(clean_up)
        return response

    def abort(self):
        # type: () -> None
        """Close the sockets. A pending request fails within a few event-loop iterations."""
        self._is_closed = True
        if self._resolving is not None:
            self._resolving.cancel()
        for stream in self._streams:
            stream.close()

    @gen.coroutine
    def _fetch(self, client, options):
        # type: (SimpleAsyncHTTPClient, Any) -> Any
        addresses = yield self._resolve()
        self._connected, failures = yield futures.first_answer(
            addresses, self._open, lambda _: _STAGGER_SECONDS, IOStream.close
        )
        if failures:
            # A TLS error explains more than another address's refusal.
            raise max((error for _, error in failures), key=lambda each: isinstance(each, ssl.SSLError))
        try:
            # Tornado 5 would turn connection errors into responses without a body if raise_error were False.
            response = yield client.fetch(self._url, **options)
        except HTTPClientError as error:
            if error.code == _NO_RESPONSE or error.response is None:
                raise
            response = error.response
        raise gen.Return(response)

    @gen.coroutine
    def _resolve(self):
        # type: () -> Any
        if netutil.is_valid_ip(self._host):
            raise gen.Return([(socket.AF_INET6 if ":" in self._host else socket.AF_INET, (self._host, self._port))])
        self._resolving = gen.convert_yielded(netutil.Resolver().resolve(self._host, self._port, socket.AF_UNSPEC))
        yield futures.ended([self._resolving])
        if self._resolving.cancelled():
            raise StreamClosedError()
        raise gen.Return(self._resolving.result())

    @gen.coroutine
    def _open(self, address):
        # type: (Address) -> Any
        """Return (a connected stream, None), or (address, the error)."""
        try:
            if self._is_closed:
                raise StreamClosedError()
            sock = socket.socket(address[0])
            stream = IOStream(sock) if self._context is None else SSLIOStream(sock, ssl_options=self._context)
            self._streams.append(stream)
            yield stream.connect(address[1], server_hostname=self._host)
        except (EnvironmentError, ssl.CertificateError) as error:
            raise gen.Return((address, getattr(error, "real_error", None) or error))
        raise gen.Return((stream, None))

    # -- the TCPClient interface

    def connect(self, *args, **kwargs):
        # type: (*object, **object) -> Any
        if self._connected.closed():
            raise StreamClosedError(self._connected.error)
        return futures.resolved(self._connected)

    def close(self):
        # type: () -> None
        self.abort()
