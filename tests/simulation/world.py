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

    ``busy_process`` and ``busy_partition`` are those of the moment that a fault last waited for, or None. Each of
    ``on_fault`` is called with the name of a fault that begins, and ``on_consumer_event`` with a process and its event.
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
        self.busy_partition = None
        self.on_fault = []
        self.on_consumer_event = []
        self._seed = seed
        if settings.socket_request_max_bytes:
            self.history.begin(REQUEST_LIMIT, settings.socket_request_max_bytes)

    def random(self, name):
        """Return an independent random number generator for one workload or fault."""
        return random.Random(f"{self._seed} {name}")

    def some_partition(self, random):
        """Return a partition for a fault: the busy one, if there is one."""
        partitions = self.cluster.partitions()
        return self.busy_partition if self.busy_partition in partitions else random.choice(partitions)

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
