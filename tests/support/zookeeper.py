"""A real ZooKeeper on this machine, from the jars that come with Kafka 3.9."""
import os
import shutil
import socket
import time
from contextlib import closing

from tests.support import java, maven, needs, process
from tests.support.kafka import JVM, QUIET, START_SECONDS, free_ports

KAFKA = maven.KAFKA_WITH_ZOOKEEPER
# The server ends sessions at multiples of this, so that what a dead member had is free that much later at most.
TICK_MS = 250
# The longest session that the server grants. A member can consider ZooKeeper silent after 5/12 of its session timeout,
# so tests use this one unless they wait for a session to expire.
LONG_SESSION_MS = 60000


class ZooKeeperServer(object):
    """One server; ``address`` is "host:port", and stays the same over restarts."""

    def __init__(self):
        needs.kafka(KAFKA)
        self.port = free_ports(1)[0]
        self.address = "127.0.0.1:%d" % self.port
        self._server = process.Server("kiel-zookeeper-")

    def __enter__(self):
        try:
            self.lay_out()
            self.start()
        except BaseException:
            self._server.close()
            raise
        return self

    def __exit__(self, *exc_info):
        self._server.close()

    def lay_out(self):
        """Write its configuration."""
        with open(self._path("zoo.cfg"), "w") as target:
            target.write("".join("%s=%s\n" % item for item in sorted(self._settings().items())))

    def start(self):
        """Start it, or start it again with what it had; it answers when this returns."""
        self.launch()
        self.wait_until_ready()

    def launch(self):
        """Start it, and wait for nothing."""
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        self._server.start(java.launcher(KAFKA, JVM + [QUIET]) + [main, self._path("zoo.cfg")])

    def wait_until_ready(self):
        end = time.time() + START_SECONDS
        while not self._is_ready():
            assert self._server.running and time.time() < end, self._server.log()[-4000:]
            time.sleep(0.05)

    def kill(self):
        """kill -9"""
        self._server.kill()

    def delete_data(self):
        """Delete the snapshots and transaction logs of a server that is not running."""
        shutil.rmtree(self._data_path())

    def back_up(self):
        """Copy the snapshots and transaction logs. The server may be running."""
        shutil.copytree(self._data_path(), self._path("backup"))

    def restore(self):
        """Replace the data of a server that is not running with its backup."""
        self.delete_data()
        shutil.copytree(self._path("backup"), self._data_path())

    def pause(self):
        """SIGSTOP: it accepts connections, and answers nothing."""
        self._server.pause()

    def resume(self):
        """SIGCONT"""
        self._server.resume()

    def heal(self):
        """Have it answer, whatever a test did to it."""
        if self._server.paused:
            self._server.resume()
        if not self._server.running:
            self.start()

    def ask(self, word, seconds=1):
        """What it answers to one of its words of four letters; nothing if it can't be reached."""
        try:
            with closing(socket.create_connection(("127.0.0.1", self.port), seconds)) as asked:
                asked.sendall(word)
                return b"".join(iter(lambda: asked.recv(1000), b""))
        except socket.error:
            return b""

    def _is_ready(self):
        # It answers ruok while it still drops clients.
        return b"Mode: " in self.ask(b"srvr")

    def _path(self, name):
        return os.path.join(self._server.directory, name)

    def _data_path(self):
        return os.path.join(self._settings()["dataDir"], "version-2")

    def _settings(self):
        return {
            "dataDir": self._path("data"),
            "clientPort": self.port,
            "clientPortAddress": "127.0.0.1",
            "tickTime": TICK_MS,
            "minSessionTimeout": 500,
            "maxSessionTimeout": LONG_SESSION_MS,
            "forceSync": "no",
            "maxClientCnxns": 0,
            "admin.enableServer": "false",
            "4lw.commands.whitelist": "ruok,srvr",
        }
