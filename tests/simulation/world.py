"""The state that the workloads and faults of a run share."""

import asyncio
import math
import random

from tests.simulation.cluster import Cluster
from tests.simulation.history import REQUEST_LIMIT

# After the faults, clients get this long to finish their backoff and notice broken connections.
RECOVERY_SECONDS = 5.0


class World:
    """Faults end at ``faults_end_at``. ``processes`` are all that were ever started.

    ``busy_process`` is the one whose step a fault last waited for, or None.
    """

    def __init__(self, seed, history, network):
        settings = history.settings
        self.settings = settings
        self.network = network
        self.now = network.loop.time
        self.faults_end_at = network.faults_end_at
        self.history = history
        self.cluster = Cluster(settings, network, self.history)
        self.processes = []
        self.busy_process = None
        self._seed = seed
        if settings.socket_request_max_bytes:
            self.history.begin(REQUEST_LIMIT, settings.socket_request_max_bytes)

    def random(self, name):
        """Return an independent random number generator for one workload or fault."""
        return random.Random(f"{self._seed} {name}")

    @property
    def have_faults_ended(self):
        return self.now() >= self.faults_end_at

    @property
    def has_recovered(self):
        return self.now() >= self.faults_end_at + RECOVERY_SECONDS

    async def sleep(self, seconds):
        """Sleep, but not beyond the end of the faults."""
        await asyncio.sleep(min(seconds, self.faults_end_at - self.now()))

    async def recovery(self):
        while not self.has_recovered:
            await asyncio.sleep(self.faults_end_at + RECOVERY_SECONDS - self.now())


def log_uniform(random, low, high):
    """Return a number whose order of magnitude is uniformly distributed."""
    return math.exp(random.uniform(math.log(low), math.log(high)))
