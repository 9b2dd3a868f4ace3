"""ZooKeeper clients whose connections a test can interrupt."""

import math
import random
import uuid

from kazoo.client import KazooState

from kiel.zookeeper.bridge import Bridge
from tests.simulation.network import Network
from tests.simulation.virtual_loop import VirtualLoop
from tests.simulation.zookeeper_client import simulated_kazoo
from tests.simulation.zookeeper_server import ZooKeeperServer
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

LONG_SECONDS = LONG_SESSION_MS / 1000
TIMEOUT_SECONDS = 100
SIMULATED_ADDRESS = "192.0.2.200:2181"


class Client(Bridge):
    """``states`` has every (KazooState, session id, negotiated timeout). A rig adds ``cut_off()`` and ``reset()``."""

    def __init__(self, address, session_seconds):
        self.states = []
        super().__init__(address, session_seconds, {}, lambda *state: self.states.append(state))

    @property
    def session_id(self):
        return self.states[-1][1]

    async def reaches(self, *states):
        """Wait for the next states after the first connection, and check them."""
        await until(lambda: len(self.states) > len(states), TIMEOUT_SECONDS)
        assert [each[0] for each in self.states[: len(states) + 1]] == [KazooState.CONNECTED, *states]


class Rig:
    """``root`` is a znode of the test's own, which the first client creates."""

    def __init__(self):
        self.root = "/contract-" + uuid.uuid4().hex
        self._clients = []

    async def connect(self, session_seconds=LONG_SECONDS):
        client = self._create(session_seconds)
        self._clients.append(client)
        client.start()
        await client.reaches()
        await client.call("ensure_path", self.root)
        return client

    async def close(self):
        for client in self._clients:
            await client.stop()


class SimulatedRig(Rig):
    def __init__(self):
        super().__init__()
        self.loop = VirtualLoop()
        self._network = Network(self.loop, random.Random(1), 0.001, 0, math.inf)
        self._server = ZooKeeperServer(self._network)
        self.patches = simulated_kazoo(self._server, self._network, lambda client: None)

    def _create(self, session_seconds):
        client = Client(SIMULATED_ADDRESS, session_seconds)
        client.cut_off = client._client.cut_off
        client.reset = client._client.reset
        return client

    async def stop_server(self):
        self._server.stop()

    async def start_server(self):
        self._server.start()
