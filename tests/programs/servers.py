"""The simulation's Kafka and ZooKeeper without its faults: in memory, and on a virtual clock."""

import contextlib
import math
import random
import types

from tests.simulation.cluster import BOOTSTRAP
from tests.simulation.determinism import deterministic
from tests.simulation.history import History
from tests.simulation.network import Network
from tests.simulation.virtual_loop import VirtualLoop
from tests.simulation.workloads import grouped_members
from tests.simulation.world import World
from tests.simulation.zookeeper_client import simulated_kazoo
from tests.simulation.zookeeper_server import ZooKeeperServer

BROKERS = [BOOTSTRAP]
ZK_HOSTS = [grouped_members.ZK_HOSTS]

GROUP = "billing"
TOPICS = ["orders", "refunds"]
OUTPUT = "invoices"
# Other teams write to these, and no program asks for them.
OTHER_TOPICS = ["clicks", "views"]
# Some of these have fewer partitions than the group has members.
SMALL_TOPICS = {"coupons": 2, "disputes": 1, "payouts": 2, "rates": 1}
PARTITION_COUNTS = {"orders": 4, "refunds": 3, "invoices": 1, "clicks": 2, "views": 1}
ALL_PARTITION_COUNTS = {**PARTITION_COUNTS, **SMALL_TOPICS}

# This is the default of Kafka. The embedded cluster has a shorter one.
GROUP_CONFIGS = {GROUP: {"consumer.heartbeat.interval.ms": "5000"}}


def simulate(main, seed=0, topics=(), brokers=1, kafka="4"):
    """Return the result of ``await main(world)``. The cluster has `topics` in addition to the usual ones."""
    counts = {topic: ALL_PARTITION_COUNTS[topic] for topic in [*PARTITION_COUNTS, *topics]}
    settings = types.SimpleNamespace(
        kafka=kafka, brokers=brokers, topics=counts, group_configs=GROUP_CONFIGS, socket_request_max_bytes=None
    )
    loop = VirtualLoop()
    network = Network(loop, random.Random(seed), latency=0.001, send_buffer_bytes=65536, faults_end_at=math.inf)
    history = History(settings)
    history.now = loop.time

    async def run():
        world = World(seed, history, network)
        with simulated_kazoo(ZooKeeperServer(network), network, on_created=lambda client: None):
            with grouped_members.simulated_member_names(world):
                return await main(world)

    with deterministic(seed, loop, network.create_socket, reading_seconds=0), contextlib.closing(loop):
        return loop.run_until_complete(run())
