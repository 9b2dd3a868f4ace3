"""A real SOCKS5 proxy on loopback, which also connects from a loopback address."""

import contextlib
import shutil
import socket

from tests.support import needs, process
from tests.support.kafka import free_ports
from tests.support.waiting import block_until


class Microsocks:
    """Requires the user "ann" and `password`."""

    def __init__(self, password):
        if not shutil.which("microsocks"):
            needs.missing("microsocks is not installed")
        (self._port,) = free_ports(1)
        self._password = password
        self.url = "socks5://ann:%s@127.0.0.1:%d" % (password, self._port)

    def __enter__(self):
        self._server = process.Server("kiel-microsocks-")
        self.start()
        return self

    def __exit__(self, *error):
        self._server.close()

    def start(self):
        addresses = ["-i", "127.0.0.1", "-p", str(self._port), "-b", "127.0.0.1"]
        self._server.start(["microsocks", "-u", "ann", "-P", self._password] + addresses)
        block_until(self._is_listening, describe=self._server.log)

    def kill(self):
        self._server.kill()

    def _is_listening(self):
        with contextlib.closing(socket.socket()) as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0
