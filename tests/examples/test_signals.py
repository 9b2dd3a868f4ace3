"""The examples' signal helper."""

import os
import sys

import pytest

from tests.docs import blocks
from tests.support import process

PROGRAM = """
import os, signal, socket, sys, threading, time
from tornado import ioloop

sys.path.insert(0, sys.argv[1])
from signals import on_signal

def answer_after_signal():
    time.sleep(0.2)
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(0.2)
    database.sendall(b"r")

def query():
    threading.Thread(target=answer_after_signal).start()
    print(client.recv(1).decode())

client, database = socket.socketpair()
loop = ioloop.IOLoop.current()
on_signal(signal.SIGTERM, loop.stop)
loop.add_callback(query)
loop.start()
"""


@pytest.mark.real_time
def test_signal_does_not_fail_a_blocking_query():
    assert process.run([sys.executable, "-c", PROGRAM, os.path.join(blocks.ROOT, "examples")]) == b"r\n"
