"""A loopback server for a TopicStream, and clients that behave like browsers."""

import asyncio
import json

from tornado import httpclient, web, websocket
from tornado.httpserver import HTTPServer
from tornado.testing import bind_unused_port

from kiel.web import TopicStreamHandler
from tests.support.waiting import until

# The headers of a WebSocket handshake
UPGRADE = {
    "Upgrade": "websocket",
    "Connection": "Upgrade",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
}

_cleanups = []


def run(coroutine):
    """Like asyncio.run, but close all servers and clients first.

    A leaked socket raises ResourceWarning when it is garbage collected, which fails some later test under -W error.
    """

    async def run_and_clean_up():
        try:
            return await coroutine
        finally:
            while _cleanups:
                await _cleanups.pop()()

    return asyncio.run(run_and_clean_up())


class Site:
    """Serves `stream` at ``address``. `methods` override those of `handler`; `settings` are the Application's."""

    def __init__(self, stream, handler=TopicStreamHandler, settings=None, ssl_options=None, **methods):
        listener, port = bind_unused_port()
        self.address = "127.0.0.1:%d/flights" % port
        self._sockets = []
        handler = type("Handler", (handler,), methods) if methods else handler
        application = web.Application([("/flights", handler, {"stream": stream})], **(settings or {}))
        self.server = HTTPServer(application, ssl_options=ssl_options)
        self.server.handle_stream = self._accept
        self.server.add_socket(listener)
        _cleanups.append(self._close)

    def _accept(self, stream, address):
        # HTTPServer stops tracking a connection that is upgraded to a WebSocket.
        self._sockets.append(stream)
        HTTPServer.handle_stream(self.server, stream, address)

    async def _close(self):
        self.server.stop()
        for each in self._sockets:
            each.close()
        await self.server.close_all_connections()


async def open_websocket(url, **options):
    """Return a Tornado WebSocket client. Its own close() leaves the socket open while messages are unread."""
    client = await websocket.websocket_connect(url, **options)
    stream = client.protocol.stream

    async def close():
        client.close()
        stream.close()

    _cleanups.append(close)
    return client


class Page:
    """One connection of an EventSource. It uses HTTP/1.0, which has no chunked encoding."""

    def __init__(self, site, last=None, **headers):
        self.data = []
        self.missed = 0
        self.has_gap = False
        self.last = last
        self.code = None
        self.headers = {}
        if last is not None:
            headers["Last-Event-ID"] = last
        self.ended = asyncio.ensure_future(self._read(site.address, headers))
        _cleanups.append(self.leave)

    async def _read(self, address, headers):
        authority, path = address.split("/", 1)
        host, port = authority.split(":")
        reader, writer = await asyncio.open_connection(host, int(port), limit=2**20)
        try:
            lines = ["GET /%s HTTP/1.0" % path, "Host: " + authority] + ["%s: %s" % each for each in headers.items()]
            writer.write("\r\n".join(lines + ["", ""]).encode("ascii"))
            status, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            self.code = int(status.split()[1])
            self.headers = dict(line.split(": ", 1) for line in lines)
            while self.code == 200:
                self._dispatch((await reader.readuntil(b"\n\n")).decode("utf-8")[:-2])
        except asyncio.IncompleteReadError:
            pass
        finally:
            writer.close()

    def _dispatch(self, block):
        lines = [line.split(": ", 1) for line in block.split("\n")]
        fields = dict(lines)
        data = "\n".join(value for name, value in lines if name == "data")
        # A page's script sees only events with data.
        if "data" in fields:
            self.last = fields["id"]
            if fields.get("event") == "missed":
                self.missed += int(data)
            elif fields.get("event") == "gap":
                self.has_gap = True
            elif "event" not in fields:
                self.data.append(data)

    async def until(self, count):
        await until(lambda: len(self.data) >= count)

    async def leave(self):
        self.ended.cancel()
        await asyncio.wait([self.ended])


class WebSocketPage(Page):
    """A Page that receives its records over a WebSocket."""

    async def _read(self, address, headers):
        url = "ws://%s?last=%s" % (address, self.last or "")
        try:
            client = await open_websocket(httpclient.HTTPRequest(url, headers=headers, follow_redirects=False))
        except httpclient.HTTPError as error:
            self.code = error.code
            return
        self.code = 101
        try:
            while True:
                text = await client.read_message()
                if text is None:
                    return
                message = json.loads(text)
                self.data += message["records"]
                self.missed += message["missed"]
                self.has_gap |= message.get("gap", False)
                self.last = message["last"]
        finally:
            client.close()
