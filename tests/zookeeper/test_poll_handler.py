"""PollHandler reports the same sockets as kazoo's own handler."""

import socket

import pytest
from kazoo.handlers.threading import SequentialThreadingHandler

from kiel.zookeeper.poll_handler import PollHandler

pytestmark = pytest.mark.parametrize("handler", [SequentialThreadingHandler(), PollHandler()], ids=["kazoo", "poll"])


def test_select_returns_the_ready_sockets(handler):
    first, second = socket.socketpair()
    with first, second:
        assert handler.select([first, second], [], [], 0.001) == ([], [], [])
        assert handler.select([], [first], [], 0) == ([], [first], [])
        first.send(b"x")
        assert handler.select([first, second], [], [], None) == ([second], [], [])


def test_disconnected_socket_is_readable(handler):
    first, second = socket.socketpair()
    second.close()
    with first:
        assert handler.select([first], [], [], 60) == ([first], [], [])


def test_closed_socket_and_negative_timeout_are_refused(handler):
    with socket.socket() as unused, pytest.raises(ValueError):
        handler.select([unused], [], [], -1)
    with pytest.raises(TypeError):
        handler.select([unused], [], [], 0)
