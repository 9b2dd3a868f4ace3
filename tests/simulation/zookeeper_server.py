"""EmbeddedZooKeeper's state, on the simulation's clock."""

import math

from kiel.testing.zookeeper import znodes
from kiel.testing.zookeeper.state import ZooKeeperState

# Sessions expire at multiples of this.
TICK_SECONDS = 0.25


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
    """Its sessions also have ``process``, the simulated process of their connection."""

    def __init__(self, network):
        super().__init__(TickTimers(network))
        # As on a server that has run for long, an empty successor does not soon reach this transaction id.
        self.zxid = 2**32

    def lose_data(self):
        for session in list(self.sessions.values()):
            self.expire(session)
        self._tree = {"/": znodes.ROOT}
        self.zxid = 0

    def connect(self, connection, session_id, timeout):
        session = super().connect(connection, session_id, timeout)
        if session is not None:
            session.process = connection.process
        return session

    def owns_below(self, process, prefix):
        sessions = [each for each in self.sessions.values() if each.process is process]
        return any(path.startswith(prefix) for session in sessions for path in self.ephemeral_paths(session))
