"""Brokers that are killed with -9 one after another, and started again when the others have taken over."""

import collections
import time

from tornado import gen, ioloop

from tests.support import admin

IN_SYNC_SECONDS = 60

# `coordinated` are those groups, of the ones asked about, that the broker coordinated when it was killed at `time`.
Death = collections.namedtuple("Death", "broker time coordinated")


def aside(function, *args):
    """A Future of what it gives: on a thread, so that nothing here holds the loop of the clients that are on trial."""
    return ioloop.IOLoop.current().run_in_executor(None, function, *args)


@gen.coroutine
def one_after_another(servers, victims, chance, topic, groups=()):
    """Kill these brokers in turn, and wait each time until the `topic` has all its replicas in sync again: [Death]."""
    deaths = []
    for victim in victims:
        coordinators = yield aside(_coordinators, servers.port(victim), groups)
        servers.kill(victim)
        coordinated = [group for group in groups if coordinators[group] == victim]
        deaths.append(Death(victim, time.time(), coordinated))
        yield gen.sleep(chance.uniform(8, 14))
        yield aside(servers.start_broker, victim)
        yield aside(wait_until_in_sync, servers, topic, 3)
    raise gen.Return(deaths)


def _coordinators(port, groups):
    return {group: admin.coordinator_of(port, group) for group in groups}


def wait_until_in_sync(servers, topic, count):
    """Until every partition of the topic has so many replicas in sync, as a broker of the cluster sees it."""
    end = time.time() + IN_SYNC_SECONDS
    while True:
        answer = admin.metadata(servers.port(1), [topic])
        partitions = answer.topics[0].partitions if answer else []
        if partitions and all(len(each.isr_nodes) == count for each in partitions):
            return
        assert time.time() < end, "%s isn't in sync after %d s: %r" % (topic, IN_SYNC_SECONDS, answer)
        time.sleep(0.2)
