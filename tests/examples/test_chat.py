"""Runs examples/chat.py, with WebSocket clients and in a browser."""

import asyncio
import contextlib
import json
import os
import signal
import sys

import pytest
from tornado import testing, websocket

from tests.support.browser import browser, fits_phone, paste, text_of, use_phone
from tests.support.flights import EXAMPLES
from tests.support.kafka import free_ports
from tests.support.process import ProcessError, Server, run
from tests.support.waiting import block_until, until

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

SCRIPT = os.path.join(EXAMPLES, "chat.py")


@pytest.fixture
def servers(kiel_cluster):
    """{port: process}"""
    with contextlib.ExitStack() as stack:
        found = {}
        for port in free_ports(2):
            found[port] = Server("chat-")
            stack.callback(found[port].close)
            arguments = ["--brokers", kiel_cluster.brokers[0], "--port", str(port)]
            found[port].start([sys.executable, SCRIPT, *arguments])
        yield found


async def read(socket):
    return json.loads(await socket.read_message())["text"]


def test_messages_reach_the_room_in_every_process_and_no_other_room(servers, kiel_cluster):
    async def join(port, room):
        socket = await websocket.websocket_connect("ws://127.0.0.1:%d/%s/socket" % (port, room))
        assert await read(socket) == "You are in room %s." % room
        return socket

    async def scenario():
        await until(lambda: all("serving on" in each.log() for each in servers.values()))
        first, second = servers
        ada, bob, eve = await asyncio.gather(join(first, "lobby"), join(second, "lobby"), join(second, "attic"))
        await ada.write_message("<b>hello</b>")
        assert [await read(ada), await read(bob)] == ["<b>hello</b>"] * 2
        bob.close()
        assert await bob.read_message() is None
        await eve.write_message("anyone here?")
        assert await read(eve) == "anyone here?"
        kiel_cluster.delete_topic("room.attic")
        await until(lambda: "a room was deleted" in servers[second].log())
        bob = await join(second, "lobby")
        await ada.write_message("welcome back")
        assert [await read(ada), await read(bob)] == ["welcome back"] * 2
        for socket in ada, bob, eve:
            socket.close()
            assert await socket.read_message() is None
        for each in servers.values():
            os.kill(each.pid, signal.SIGTERM)
        await until(lambda: not any(each.running for each in servers.values()))

    asyncio.run(asyncio.wait_for(scenario(), 100))
    assert not any("Traceback" in each.log() for each in servers.values())


def test_busy_port_is_reported(kiel_cluster):
    listener, port = testing.bind_unused_port()
    with listener, pytest.raises(ProcessError, match="Cannot listen on 127.0.0.1:%d: .* Try another --port" % port):
        run([sys.executable, SCRIPT, "--brokers", kiel_cluster.bootstrap, "--port", str(port)])


@pytest.fixture
def window(kiel_cluster):
    """A phone's browser that has joined the lobby."""
    (port,) = free_ports(1)
    with contextlib.closing(Server("chat-")) as server, browser() as window:
        server.start([sys.executable, SCRIPT, "--brokers", kiel_cluster.bootstrap, "--port", str(port)])
        block_until(lambda: "serving on" in server.log(), describe=server.log)
        use_phone(window)
        window.get("http://127.0.0.1:%d/lobby" % port)
        wait_for_line(window, "You are in room lobby.")
        yield window


def wait_for_line(window, line):
    block_until(lambda: text_of(window, "[role=log] > :last-child"), accept=lambda text: text == line)


def send(window, message):
    paste(window, "input", message)
    window.find_element("tag name", "button").click()


def shows_the_end(window):
    """Whether the last line and the form are at the bottom of the screen."""
    script = "return innerHeight - document.querySelector(arguments[0]).getBoundingClientRect().bottom"
    return all(0 <= window.execute_script(script, each) < 100 for each in ("input", "[role=log] > :last-child"))


def unsent(window):
    return window.find_element("tag name", "input").get_attribute("value")


@pytest.mark.release
def test_page_refuses_blank_and_long_messages_and_keeps_its_box_in_view(kiel_cluster, window):
    send(window, "  ")
    wait_for_line(window, "Type a message first.")
    send(window, "x" * 10001)
    wait_for_line(window, "Not sent: your message has 10,001 characters. The limit is 10,000.")
    assert unsent(window) == "x" * 10001
    longest = "<b>" + "я" * 9997
    send(window, longest)
    wait_for_line(window, longest)
    assert kiel_cluster.values("room.lobby") == [longest] and unsent(window) == ""
    assert shows_the_end(window)
    use_phone(window, height=300)
    block_until(lambda: shows_the_end(window))
    assert fits_phone(window)
    assert window.find_element("tag name", "input").accessible_name == "Message"


@pytest.mark.release
def test_page_reports_a_message_during_an_outage_and_can_send_it_again(kiel_cluster, window):
    kiel_cluster.broker_down()
    send(window, "hello")
    wait_for_line(window, "This message may not have been sent: hello")
    kiel_cluster.broker_up()
    assert unsent(window) == "hello"
    window.find_element("tag name", "button").click()
    wait_for_line(window, "hello")
