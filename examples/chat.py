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
MAX_LENGTH = 10000
# While Kafka is unavailable, the sender of a message is notified after this timeout.
DELIVERY_TIMEOUT_MS = 5000
PAGE = """<!doctype html>
<html lang="en">
<meta name="viewport" content="width=device-width, interactive-widget=resizes-content">
<title>Chat</title>
<style>
  body { display: flex; flex-direction: column; height: 100dvh; max-width: 40rem; margin: auto }
  body, input, button { font: 1rem/1.5 system-ui }
  h1, form { margin: 0; padding: 0.75rem }
  [role=log] { flex: 1; padding: 0 0.75rem; overflow-y: auto; overflow-wrap: anywhere }
  p { margin: 0 0 0.5rem }
  .notice { padding: 0.25rem 0.5rem; background: #fff3cd }
  form { display: flex; gap: 0.5rem; align-items: center; border-top: 1px solid #ccc }
  input, button { padding: 0.5rem }
  input { flex: 1; min-width: 0 }
</style>
<h1>Chat</h1>
<div role="log" tabindex="0"></div>
<form>
  <label for="message">Message</label>
  <input id="message" autocomplete="off" autofocus>
  <button disabled>Send</button>
</form>
<script>
const log = document.querySelector("[role=log]");
const input = document.querySelector("input");
const button = document.querySelector("button");

function show(kind, text) {
  const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 20;
  const line = log.appendChild(document.createElement("p"));
  line.className = kind;
  line.textContent = text;
  if (isAtEnd || kind === "notice") log.scrollTop = log.scrollHeight;
}

// A phone's keyboard resizes the page.
onresize = () => { log.scrollTop = log.scrollHeight; };

show("notice", "Joining the room ...");
const socket = new WebSocket(`ws://${location.host}${location.pathname}/socket`);
socket.onmessage = (event) => {
  const { kind, text, unsent } = JSON.parse(event.data);
  button.disabled = false;
  show(kind, text);
  if (unsent && !input.value) input.value = unsent;
};
socket.onclose = (event) => {
  button.disabled = true;
  show("notice", `Disconnected: ${event.reason || "the server is unreachable"}. Reload the page.`);
};
document.forms[0].onsubmit = (event) => {
  event.preventDefault();
  socket.send(input.value);
  input.value = "";
  input.focus();
};
</script>"""

log = logging.getLogger("chat")


class Rooms:
    """The sockets in each room. The consumer's subscription follows the set of occupied rooms."""

    def __init__(self, brokers: str) -> None:
        self.admin = kiel.Admin(brokers, connect_in_background=True)
        self.producer = kiel.Producer(brokers, delivery_timeout_ms=DELIVERY_TIMEOUT_MS, connect_in_background=True)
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
                        socket.send("message", str(record.value))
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
            self.send("notice", "You are in room %s." % args[0])
        except kiel.KielError as error:
            log.warning("cannot join %s: %s", self.topic, error)
            self.close(1011, "the room is unavailable")

    async def on_message(self, message: str | bytes) -> None:
        if isinstance(message, bytes):
            self.close(1003, "a message must be text")
        elif not message.strip():
            self.send("notice", "Type a message first.")
        elif len(message) > MAX_LENGTH:
            notice = f"Not sent: your message has {len(message):,} characters. The limit is {MAX_LENGTH:,}."
            self.send("notice", notice, unsent=message)
        else:
            await self.produce(message)

    async def produce(self, message: str) -> None:
        try:
            await self.rooms.producer.produce(self.topic, message)
        except kiel.KielError as error:
            log.warning("a message for %s is not confirmed: %s", self.topic, error)
            self.send("notice", "This message may not have been sent: %s" % message, unsent=message)

    def on_close(self) -> None:
        if self.topic:
            asyncio.ensure_future(self.rooms.leave(self.topic, self))

    def send(self, kind: str, text: str, unsent: str = "") -> None:
        """Show a "message" or a "notice". The page puts `unsent` back in its input box."""
        # on_close() removes a closed socket.
        with contextlib.suppress(websocket.WebSocketClosedError):
            self.write_message({"kind": kind, "text": text, "unsent": unsent})


async def serve(brokers: str, port: int) -> None:
    rooms = Rooms(brokers)
    routes: Any = [("/" + ROOM, Page), ("/" + ROOM + "/socket", ChatSocket, {"rooms": rooms})]
    async with rooms.admin, rooms.producer, rooms.consumer:
        server = web.Application(routes).listen(port, "127.0.0.1")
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
    except OSError as error:
        sys.exit("Cannot listen on 127.0.0.1:%d: %s. Try another --port." % (options.port, error.strerror))


if __name__ == "__main__":
    main()
