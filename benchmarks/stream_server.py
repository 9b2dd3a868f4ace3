"""Streams a topic with kiel or with hand-written handlers: ``python -m benchmarks.stream_server KIND BROKER TOPIC``.

It prints its port, serves /events and /websocket, reports at /state, and exits when its standard input closes.
"""

import asyncio
import json
import os
import sys
import time
from typing import Any

from tornado import httpserver, netutil, web, websocket

import kiel
from kiel.web import TopicStream, TopicStreamHandler

KIEL = "kiel"
BASELINE = "baseline"

# {handler: whether it receives records}
event_pages: dict[web.RequestHandler, bool] = {}
websocket_pages: dict[websocket.WebSocketHandler, bool] = {}


class Filtered(TopicStreamHandler):
    def accepts(self, record: Any) -> bool:
        return bool(record.value["number"] is None)


class Events(web.RequestHandler):
    async def get(self, filtered: str) -> None:
        self._closed = asyncio.Event()
        self.set_header("Content-Type", "text/event-stream")
        event_pages[self] = not filtered
        self.flush()
        await self._closed.wait()

    def on_connection_close(self) -> None:
        del event_pages[self]
        self._closed.set()


class WebSocket(websocket.WebSocketHandler):
    def open(self, *args: str, **kwargs: str) -> None:
        websocket_pages[self] = not args[0]

    def on_close(self) -> None:
        websocket_pages.pop(self, None)


async def forward(consumer: kiel.SingleConsumer, topic: str) -> None:
    async for record in consumer.records(topic):
        text = json.dumps(record.value)
        event = ("id: %d\ndata: %s\n\n" % (record.offset, text)).encode()
        for page, is_receiving in event_pages.items():
            if is_receiving:
                page.write(event)
                page.flush()
        message = json.dumps({"records": [text], "last": record.offset}).encode()
        for socket, is_receiving in websocket_pages.items():
            if is_receiving:
                socket.write_message(message)


class State(web.RequestHandler):
    def get(self) -> None:
        stream = self.settings["stream"]
        pages = stream.spectator_count if stream else len(event_pages) + len(websocket_pages)
        self.write({"cpu": time.process_time(), "pages": pages})


async def main(kind: str, broker: str, topic: str) -> None:
    stream = None
    tasks = []
    routes: list[Any] = [("/state", State)]
    if kind == KIEL:
        stream = TopicStream(broker, topic)
        await stream.connect()
        routes += [(r"/\w+", TopicStreamHandler, {"stream": stream}), (r"/\w+/filtered", Filtered, {"stream": stream})]
    else:
        consumer = kiel.SingleConsumer(broker)
        await consumer.connect()
        await consumer.consume(topic)
        tasks.append(asyncio.ensure_future(forward(consumer, topic)))
        routes += [("/events(/filtered|)", Events), ("/websocket(/filtered|)", WebSocket)]
    sockets = netutil.bind_sockets(0, "127.0.0.1", backlog=4096)
    application = web.Application(routes, stream=stream, log_function=lambda handler: None)
    httpserver.HTTPServer(application).add_sockets(sockets)
    print(sockets[0].getsockname()[1], flush=True)
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
