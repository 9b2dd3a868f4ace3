"""Detects the end of a session that ZooKeeper will never report as expired.

A server closes the connection of a client that has seen a later transaction id (zxid) than its own. That protects the
client from a lagging server, but locks it out of an ensemble that has lost its data. A server without a quorum closes
connections in the same way, and its sessions survive. Only a new client can tell these cases apart.

A disconnected member checks its znode with a temporary session, once per session timeout, and rejoins if the znode is
gone. After a restore, members delete the owner znodes that they had released, and recreate missing ones.
"""

import functools
import logging
from collections.abc import Callable, Mapping
from typing import Any

from kazoo.client import KazooState
from kazoo.exceptions import NoNodeError
from tornado import ioloop
lazy from tornado.concurrent import Future

from kiel.runtime import clock
from kiel.zookeeper.bridge import Bridge
from kiel.zookeeper.party import NO_VERSION

# Two running KazooClients cannot share these arguments.
UNSHARED_OPTIONS = ("client_id", "command_retry", "connection_retry", "handler")


class SessionProbe:
    """Checks with temporary sessions whether an ephemeral znode still exists, and calls `on_ended` if it does not.

    `hosts` and `options` are as for Bridge.
    """

    def __init__(self, hosts: str, options: Mapping[str, Any], on_ended: Callable[[], None]) -> None:
        self._hosts = hosts
        self._options = {name: value for name, value in options.items() if name not in UNSHARED_OPTIONS}
        self._on_ended = on_ended
        self._alarm = clock.Alarm(ioloop.IOLoop.current, self._connect)
        self._bridge: Bridge | None = None
        self._path = ""
        self._session_seconds = 0.0

    def start(self, path: str, session_seconds: float) -> None:
        """Check `path` once per session timeout.

        The first check waits too, so that the other members have stalled before this one claims their partitions.
        """
        self._path = path
        self._session_seconds = session_seconds
        self._alarm.set_in(session_seconds)

    def stop(self) -> None:
        self._alarm.stop()
        self.disconnect()

    def disconnect(self) -> None:
        """Close the temporary session in the background."""
        if self._bridge is not None:
            self._bridge.stop()
            self._bridge = None

    def _connect(self) -> None:
        def state_changed(state: str, *_: object) -> None:
            if state == KazooState.CONNECTED:
                # This write always fails. Unlike a read, it needs a quorum, so a lagging server cannot answer it.
                write = bridge.call("set", self._path, b"", NO_VERSION)
                write.add_done_callback(functools.partial(self._checked, bridge))

        self.disconnect()
        self._alarm.set_in(self._session_seconds)
        # The member's own client already logs each failure to connect.
        bridge = Bridge(self._hosts, self._session_seconds, dict(self._options), state_changed, logging.DEBUG)
        bridge.start()
        self._bridge = bridge

    def _checked(self, bridge: Bridge, write: Future[Any]) -> None:
        if bridge is not self._bridge:
            return
        self.disconnect()
        if isinstance(write.exception(), NoNodeError):
            self._alarm.stop()
            self._on_ended()
