"""Runs the dashboard, chat and webapp examples on a real broker. test_first_deploy.py runs the shop."""

import contextlib
import json
import os
import sys

import pytest
from tornado import httpclient, websocket

from tests.support.flights import EXAMPLES
from tests.support.kafka import free_ports
from tests.support.loop import on_loop
from tests.support.process import Server
from tests.support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.kafka]


class Example(Server):
    def __init__(self, brokers):
        super().__init__("kiel-example-")
        (self.port,) = free_ports(1)
        self._options = ["--brokers", ",".join(brokers), "--port", str(self.port)]

    async def serve(self, script, *options):
        self.start([sys.executable, os.path.join(EXAMPLES, script), *self._options, *options])
        await until(lambda: ":%d" % self.port in self.log(), describe=self.log)

    def connect(self, path):
        return websocket.websocket_connect("ws://127.0.0.1:%d%s" % (self.port, path))

    async def fetch(self, path, **options):
        response = await httpclient.AsyncHTTPClient().fetch("http://127.0.0.1:%d%s" % (self.port, path), **options)
        return json.loads(response.body)


@pytest.fixture
def example(kafka):
    with contextlib.closing(Example(kafka.bootstrap)) as example:
        yield example
        assert example.stop() == 0 and "Traceback" not in example.log(), example.log()


async def receive(socket):
    return json.loads(await socket.read_message())


async def disconnect(socket):
    socket.close()
    await until(socket.read_message, accept=lambda message: message is None)


@on_loop(120)
def test_dashboard_streams_an_added_flight_with_the_id_of_its_response(example, topic):
    yield example.serve("dashboard/dashboard.py", "--topic", topic)
    yield until(lambda: example.fetch("/health/ready"), retry_on=httpclient.HTTPClientError, describe=example.log)
    socket = yield example.connect("/events")
    flight = {"carrier": "VX", "flight": "1", "origin": "JFK", "dest": "LAX", "dep_delay": "0"}
    headers = {"Content-Type": "application/json"}
    added = yield example.fetch("/flights", method="POST", headers=headers, body=json.dumps(flight))
    message = yield until(lambda: receive(socket), accept=lambda each: each["records"])
    yield disconnect(socket)
    (event,) = map(json.loads, message["records"])
    assert (event["id"], event["count"], event["flight"]) == (added["id"], 1, flight)


@on_loop(120)
def test_chat_creates_a_room_and_relays_a_message(example):
    yield example.serve("chat.py")
    sockets = yield [example.connect("/web-examples/socket") for _ in range(2)]
    for socket in sockets:
        assert (yield receive(socket))["text"] == "You are in room web-examples."
    yield sockets[0].write_message("hello")
    for socket in sockets:
        assert (yield receive(socket))["text"] == "hello"
        yield disconnect(socket)


@on_loop(120)
def test_webapp_counts_votes(example, topic):
    yield example.serve("webapp.py", "--topic", topic, "--group", topic)
    for vote in "blue", "grün", "blue":
        yield example.fetch("/", method="POST", body=vote)
    yield until(lambda: example.fetch("/"), accept={"blue": 2, "grün": 1}.__eq__, describe=example.log)
