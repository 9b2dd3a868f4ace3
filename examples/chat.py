"""A chat server whose rooms are topics. Each process subscribes only to the rooms that its browsers are in.

    python -m kiel.testing                              starts an embedded cluster and prints its address
    python examples/chat.py --brokers HOST:PORT --port 8888
    python examples/chat.py --brokers HOST:PORT --port 8889

Open http://localhost:8888/lobby and http://localhost:8889/lobby, and type a message. Any visitor can create a room, so
the server listens only on localhost.
"""

import argparse
import asyncio
import contextlib
import logging
import sys
from typing import Any

from tornado import web, websocket

import kiel

ROOM = "([a-z0-9-]{1,40})"
MAX_MESSAGE_BYTES = 10000
PAGE = """<!doctype html><title>Chat</title><ul></ul><form><input autofocus disabled></form>
<script>
const socket = new WebSocket(`ws://${location.host}${location.pathname}/socket`);
const input = document.querySelector("input");
socket.onmessage = (event) => {
  input.disabled = false;
  document.querySelector("ul").appendChild(document.createElement("li")).textContent = event.data;
};
socket.onclose = () => { input.disabled = true; input.value = "Disconnected. Reload the page."; };
document.forms[0].onsubmit = (event) => { event.preventDefault(); socket.send(input.value); input.value = ""; };
</script>"""

log = logging.getLogger("chat")


class Rooms:
    """The sockets in each room. The consumer's subscription follows the set of occupied rooms."""

    def __init__(self, brokers: str) -> None:
        self.admin = kiel.Admin(brokers, connect_in_background=True)
        self.producer = kiel.Producer(brokers, connect_in_background=True)
        self.consumer = kiel.SingleConsumer(brokers, connect_in_background=True)
        self.sockets: dict[str, set[ChatSocket]] = {}

    async def join(self, topic: str, socket: ChatSocket) -> None:
        """Return once the socket will receive every new message."""
        self.sockets.setdefault(topic, set()).add(socket)
        await self.admin.create_topics(topic, partitions=1, exist_ok=True)
        await self._subscribe()
        await self.consumer.wait_until_ready()

    async def leave(self, topic: str, socket: ChatSocket) -> None:
        self.sockets[topic].discard(socket)
        if not self.sockets[topic]:
            del self.sockets[topic]
        if not self.consumer.closing:
            await self._subscribe()

    async def _subscribe(self) -> None:
        if self.sockets:
            await self.consumer.subscribe(list(self.sockets), start=self.consumer.END)
        else:
            await self.consumer.unsubscribe()

    async def relay(self) -> None:
        while not self.consumer.closing:
            try:
                async for record in self.consumer.records():
                    for socket in list(self.sockets.get(record.topic, ())):
                        socket.send(str(record.value))
            except kiel.UnknownTopicError as error:
                log.warning("a room was deleted: %s", error)


class Page(web.RequestHandler):
    def get(self, room: str) -> None:
        self.write(PAGE)


class ChatSocket(websocket.WebSocketHandler):
    def initialize(self, rooms: Rooms) -> None:
        self.rooms = rooms
        self.topic = ""

    async def open(self, *args: str, **kwargs: str) -> None:
        self.topic = "room." + args[0]
        try:
            await self.rooms.join(self.topic, self)
            self.send("You are in room %s." % args[0])
        except kiel.KielError as error:
            self.fail(error)

    async def on_message(self, message: str | bytes) -> None:
        try:
            await self.rooms.producer.produce(self.topic, message)
        except kiel.KielError as error:
            self.fail(error)

    def on_close(self) -> None:
        if self.topic:
            asyncio.ensure_future(self.rooms.leave(self.topic, self))

    def send(self, text: str) -> None:
        # on_close() removes a closed socket.
        with contextlib.suppress(websocket.WebSocketClosedError):
            self.write_message(text)

    def fail(self, error: kiel.KielError) -> None:
        log.warning("closing a socket of %s: %s", self.topic, error)
        self.close(1011)


async def serve(brokers: str, port: int) -> None:
    rooms = Rooms(brokers)
    routes: Any = [("/" + ROOM, Page), ("/" + ROOM + "/socket", ChatSocket, {"rooms": rooms})]
    async with rooms.admin, rooms.producer, rooms.consumer:
        server = web.Application(routes, websocket_max_message_size=MAX_MESSAGE_BYTES).listen(port, "127.0.0.1")
        print("serving on http://localhost:%d/lobby" % port, flush=True)
        await kiel.run_until_stopped(server, rooms.consumer, rooms.producer, rooms.relay())


def main() -> None:
    parser = argparse.ArgumentParser(description="Run a chat server whose rooms are Kafka topics.")
    parser.add_argument("--brokers", metavar="HOST:PORT,...", default="localhost:9092")
    parser.add_argument("--port", type=int, default=8888)
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(levelname)s: %(message)s")
    try:
        asyncio.run(serve(options.brokers, options.port))
    except kiel.KielError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
