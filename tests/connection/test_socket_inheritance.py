"""Tornado's autoreload replaces the process with ``exec``, which must close the broker connections."""

import contextlib
import socket

import pytest
from tornado.concurrent import Future
from tornado.testing import bind_unused_port

from kiel.connection import reaching
from tests.support.loop import on_loop


@on_loop()
def test_broker_socket_is_closed_on_exec():
    fcntl = pytest.importorskip("fcntl")
    listener, port = bind_unused_port()
    with contextlib.closing(listener):
        stream, _ = yield reaching.connect([(socket.AF_INET, ("127.0.0.1", port))], 10, Future())
        with contextlib.closing(stream):
            assert fcntl.fcntl(stream.socket, fcntl.F_GETFD) & fcntl.FD_CLOEXEC
