"""Kills brokers with SIGKILL one at a time, and restarts each after the others have taken over."""

import collections
import time

from tornado import gen, ioloop

from tests.support import admin
from tests.support.waiting import block_until

IN_SYNC_SECONDS = 60

# The last field lists the watched consumer groups that the broker coordinated when it was killed at `time`.
BrokerKill = collections.namedtuple("BrokerKill", "broker time coordinated_groups")


def run_in_thread(function, *args):
    """Run `function` in a thread and return a Future, so that it does not block the clients' event loop."""
    return ioloop.IOLoop.current().run_in_executor(None, function, *args)


@gen.coroutine
def kill_brokers_in_turn(servers, victims, rng, topic, groups=()):
    """Kill and restart each broker in `victims`, and return a BrokerKill for each.

    After each restart, wait until all replicas of `topic` are in sync again.
    """
    kills = []
    for victim in victims:
        coordinators = yield run_in_thread(_coordinators, servers.port(victim), groups)
        servers.kill(victim)
        coordinated = [group for group in groups if coordinators[group] == victim]
        kills.append(BrokerKill(victim, time.time(), coordinated))
        yield gen.sleep(rng.uniform(8, 14))
        yield run_in_thread(servers.start_broker, victim)
        yield run_in_thread(wait_until_in_sync, servers, topic, 3)
    return kills


def _coordinators(port, groups):
    return {group: admin.coordinator_of(port, group) for group in groups}


def wait_until_in_sync(servers, topic, count):
    """Wait until broker 1 reports `count` in-sync replicas for every partition of the topic."""

    def is_in_sync(metadata):
        partitions = metadata.topics[0].partitions if metadata else []
        return partitions and all(len(each.isr_nodes) == count for each in partitions)

    block_until(lambda: admin.metadata(servers.port(1), [topic]), IN_SYNC_SECONDS, accept=is_in_sync, interval=0.2)
