"""Browsers receive the same records whether a message goes straight to the socket or through Tornado."""

import asyncio
import json
import random
import socket
import ssl

import pytest
from tornado import http1connection, httpclient, iostream, web, websocket

from kiel.web import TopicStreamHandler
from tests.support import certificates
from tests.support.hidden_attributes import hidden_from_kiel
from tests.support.stream_clients import Page, Site, WebSocketPage, open_websocket, run
from tests.support.waiting import until
from tests.web.topic_streams import streaming

# They cover each length form of a WebSocket frame, a partial write, and a message that is too large for a direct one.
TEXTS = ["%x" % random.Random(size).getrandbits(4 * size) for size in (1, 200, 70000, 100000, 200000, 2)]


class SmallSocket(TopicStreamHandler):
    def prepare(self):
        self.request.connection.stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 32768)

    def get_compression_options(self):
        return {}


@pytest.fixture
def tornado_writes(monkeypatch):
    """The messages that Tornado has framed."""
    messages = []
    for cls, name in (http1connection.HTTP1Connection, "write"), (websocket.WebSocketProtocol13, "write_message"):

        def write(self, message, *args, original=getattr(cls, name), **kwargs):
            messages.extend([message] if message else [])
            return original(self, message, *args, **kwargs)

        monkeypatch.setattr(cls, name, write)
    return messages


async def read_events(url, texts, options):
    body = bytearray()

    def receive(chunk):
        body.extend(chunk)
        events = body.decode().split("\n\n")[:-1]
        texts[:] = [each.split("data: ")[1] for each in events if "data: " in each and "event: " not in each]

    client = httpclient.AsyncHTTPClient()
    return (await client.fetch("http" + url, streaming_callback=receive, request_timeout=600, **options)).headers


async def read_messages(url, texts, options, compression):
    client = await open_websocket(httpclient.HTTPRequest("ws" + url, **options), compression_options=compression)
    while True:
        message = await client.read_message()
        if message is None:
            return client.headers
        texts += json.loads(message)["records"]


@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
@pytest.mark.parametrize("is_compressed", [False, True], ids=["uncompressed", "compressed"])
@pytest.mark.parametrize("transport", ["events", "websocket"])
def test_records_of_every_size_arrive(kiel_cluster, tmpdir, tornado_writes, transport, is_compressed, tls):
    server_tls = None
    options = {"decompress_response": is_compressed}
    if tls:
        authority = certificates.Authority(str(tmpdir))
        server_tls = certificates.server_context(authority.issue("server"))
        options["ssl_options"] = ssl.create_default_context(cafile=authority.path)

    async def scenario():
        texts = []
        async with streaming(kiel_cluster) as stream:
            site = Site(stream, SmallSocket, settings={"compress_response": True}, ssl_options=server_tls)
            url = ("s://" if tls else "://") + site.address
            if transport == "events":
                reading = asyncio.ensure_future(read_events(url, texts, options))
            else:
                reading = asyncio.ensure_future(read_messages(url, texts, options, {} if is_compressed else None))
            await until(lambda: stream.spectator_count)
            for count, text in enumerate(TEXTS, 1):
                kiel_cluster.produce("flights", text)
                await until(lambda count=count: len(texts) == count)
                if count == 2:
                    assert bool(tornado_writes) == is_compressed
        headers = await reading
        assert texts == TEXTS
        assert ("X-Consumed-Content-Encoding" in headers or "Sec-WebSocket-Extensions" in headers) == is_compressed

    run(scenario())


def test_http_10_response_is_not_chunked(kiel_cluster, tornado_writes):
    async def scenario():
        async with streaming(kiel_cluster) as stream:
            page = Page(Site(stream, SmallSocket))
            for count, text in enumerate(TEXTS, 1):
                kiel_cluster.produce("flights", text)
                await page.until(count)
            assert page.data == TEXTS and not any(TEXTS[1].encode() in each for each in tornado_writes)

    run(scenario())


@pytest.mark.parametrize("name, transport", [("write", Page), ("flush", Page), ("write_message", WebSocketPage)])
def test_override_sees_every_message_and_need_not_return_the_future(kiel_cluster, name, transport):
    calls = []

    def override(self, *args, **kwargs):
        calls.append(args)
        getattr(TopicStreamHandler, name)(self, *args, **kwargs)

    async def scenario():
        async with streaming(kiel_cluster) as stream:
            page = transport(Site(stream, **{name: override}))
            await until(lambda: page.last)
            for count in 1, 2:
                calls.clear()
                kiel_cluster.produce("flights", "a")
                await page.until(count)
                assert calls

    run(scenario())


def test_output_transform_and_unflushed_write_apply(kiel_cluster):
    class Censor(web.OutputTransform):
        def transform_chunk(self, chunk, finishing):
            return chunk.replace(b"secret", b"hidden")

    async def scenario():
        handlers = []
        async with streaming(kiel_cluster) as stream:
            censored = Page(Site(stream, settings={"transforms": [Censor]}))
            greeted = Page(Site(stream, prepare=lambda self: handlers.append(self)))
            await until(lambda: censored.last and greeted.last)
            handlers[0].write("id: 0\ndata: hello\n\n")
            kiel_cluster.produce("flights", "secret")
            await until(lambda: censored.data and "secret" in greeted.data)
            assert (censored.data, greeted.data) == (["hidden"], ["hello", "secret"])

    run(scenario())


@pytest.mark.parametrize("transport", [Page, WebSocketPage])
def test_write_error_removes_browser(kiel_cluster, transport):
    async def scenario():
        sockets = []
        async with streaming(kiel_cluster) as stream:
            page = transport(Site(stream, prepare=lambda self: sockets.append(self.request.connection.stream)))
            await until(lambda: page.last)

            def reset(data):
                raise ConnectionResetError(104, "reset")

            assert type(sockets[0]) is iostream.IOStream
            sockets[0].write_to_fd = reset
            kiel_cluster.produce("flights", "a")
            await page.ended
            await until(lambda: not stream.spectator_count)

    run(scenario())


@pytest.mark.parametrize(
    "name, transport", [("_headers", Page), ("_transforms", Page), ("_write_buffer", Page), ("_headers", WebSocketPage)]
)
def test_messages_go_through_tornado_without_its_private_attributes(kiel_cluster, tornado_writes, name, transport):
    async def scenario():
        async with streaming(kiel_cluster) as stream:
            page = transport(Site(stream, **{name: hidden_from_kiel(name)}))
            kiel_cluster.produce("flights", "a")
            await page.until(1)
            assert page.data == ["a"] and tornado_writes

    run(scenario())
