"""EmbeddedZooKeeper's state, on the simulation's clock."""

import collections
import math

from kazoo.protocol import serialization as requests
from kazoo.protocol.states import EventType

from kiel.testing.zookeeper import znodes
from kiel.testing.zookeeper.state import ZooKeeperState

# Sessions expire at multiples of this.
TICK_SECONDS = 0.25
# An election raises the high half of the transaction id.
EPOCH = 2**32

Backup = collections.namedtuple("Backup", "tree sessions zxid")


class TickTimers:
    """Each key has at most one timer, which fires at the first tick after its delay."""

    def __init__(self, network):
        self._network = network
        self._timers = {}

    def start(self, key, delay_ms, callback):
        self.cancel(key)
        ticks = math.floor((self._network.loop.time() + delay_ms / 1000) / TICK_SECONDS) + 1
        self._timers[key] = self._network.call_at(ticks * TICK_SECONDS, callback)

    def cancel(self, key):
        if key in self._timers:
            self._timers.pop(key).cancel()


class ZooKeeperServer(ZooKeeperState):
    """Its sessions also have ``process``, the simulated process of their connection.

    Each of ``on_delete`` is called with the Session, the path and the Znode when a request deletes an ephemeral znode.
    """

    def __init__(self, network):
        super().__init__(TickTimers(network))
        # As on a server that has run for long, an empty successor does not soon reach this transaction id.
        self.zxid = EPOCH
        self.on_delete = []

    def lose_data(self):
        for session in list(self.sessions.values()):
            self.expire(session)
        self._tree = {"/": znodes.ROOT}
        self.zxid = 0

    def back_up(self):
        return Backup(self._tree, dict(self.sessions), self.zxid)

    def restore(self, backup, has_election):
        """Roll a stopped server back. Without an election, it refuses clients that have seen a later transaction."""
        assert not self.is_up
        for session in list(self.sessions.values()):
            if session.id not in backup.sessions:
                self.expire(session)
        current = self._tree
        self._tree = backup.tree
        self.sessions = dict(backup.sessions)
        self.zxid = (self.zxid // EPOCH + 1) * EPOCH if has_election else backup.zxid
        for session in self.sessions.values():
            session.has_expired = False
            session.connection = None
        self._report_ephemerals(EventType.DELETED, current, backup.tree)
        self._report_ephemerals(EventType.CREATED, backup.tree, current)

    def _report_ephemerals(self, event_type, tree, other):
        """Call ``on_change`` for each ephemeral znode that `other` does not have in the same session."""
        for path, znode in tree.items():
            if znode.session not in (None, other.get(path, znodes.ROOT).session):
                for callback in self.on_change:
                    callback(event_type, path, znode)

    def handle(self, session, request):
        before = self._tree
        response = super().handle(session, request)
        for operation in getattr(request, "operations", [request]):
            if isinstance(operation, requests.Delete) and operation.path not in self._tree:
                znode = before.get(operation.path, znodes.ROOT)
                for callback in self.on_delete if znode.session else ():
                    callback(session, operation.path, znode)
        return response

    def connect(self, connection, session_id, timeout):
        session = super().connect(connection, session_id, timeout)
        if session is not None:
            session.process = connection.process
        return session

    def owns_below(self, process, prefix):
        sessions = [each for each in self.sessions.values() if each.process is process]
        return any(path.startswith(prefix) for session in sessions for path in self.ephemeral_paths(session))
