"""Runs two processes of examples/chat.py."""

import asyncio
import contextlib
import os
import signal
import sys

import pytest
from tornado import websocket

from tests.support.flights import EXAMPLES
from tests.support.kafka import free_ports
from tests.support.process import Server
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


@pytest.fixture
def servers(kiel_cluster):
    """{port: process}"""
    with contextlib.ExitStack() as stack:
        found = {}
        for port in free_ports(2):
            found[port] = Server("chat-")
            stack.callback(found[port].close)
            arguments = ["--brokers", kiel_cluster.brokers[0], "--port", str(port)]
            found[port].start([sys.executable, os.path.join(EXAMPLES, "chat.py"), *arguments])
        yield found


def test_messages_reach_the_room_in_every_process_and_no_other_room(servers, kiel_cluster):
    async def join(port, room):
        socket = await websocket.websocket_connect("ws://127.0.0.1:%d/%s/socket" % (port, room))
        assert await socket.read_message() == "You are in room %s." % room
        return socket

    async def scenario():
        await until(lambda: all("serving on" in each.log() for each in servers.values()))
        first, second = servers
        ada, bob, eve = await asyncio.gather(join(first, "lobby"), join(second, "lobby"), join(second, "attic"))
        await ada.write_message("<b>hello</b>")
        assert [await ada.read_message(), await bob.read_message()] == ["<b>hello</b>"] * 2
        bob.close()
        assert await bob.read_message() is None
        await eve.write_message("anyone here?")
        assert await eve.read_message() == "anyone here?"
        kiel_cluster.delete_topic("room.attic")
        await until(lambda: "a room was deleted" in servers[second].log())
        bob = await join(second, "lobby")
        await ada.write_message("welcome back")
        assert [await ada.read_message(), await bob.read_message()] == ["welcome back"] * 2
        for socket in ada, bob, eve:
            socket.close()
            assert await socket.read_message() is None
        for each in servers.values():
            os.kill(each.pid, signal.SIGTERM)
        await until(lambda: not any(each.running for each in servers.values()))

    asyncio.run(asyncio.wait_for(scenario(), 100))
    assert not any("Traceback" in each.log() for each in servers.values())
