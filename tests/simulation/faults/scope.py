"""Limits a fault to a period, and to some of the requests in it."""

import contextlib

from tests.simulation.world import log_uniform

# A fault that hits every API would seldom let a client get as far as these.
TARGETS = (
    {"produce"},
    {"produce"},
    {"end_txn"},
    {"init_producer_id", "add_partitions_to_txn", "add_offsets_to_txn", "txn_offset_commit", "end_txn"},
    {"offset_commit", "txn_offset_commit", "offset_fetch"},
    {"join_group", "sync_group", "heartbeat", "consumer_group_heartbeat", "leave_group"},
    {"metadata", "group_coordinator", "fetch", "offset", "offset_for_leader_epoch"},
)


@contextlib.contextmanager
def registered(callbacks, callback):
    callbacks.append(callback)
    try:
        yield
    finally:
        callbacks.remove(callback)


@contextlib.contextmanager
def changed(owner, name, value):
    original = getattr(owner, name)
    setattr(owner, name, value)
    try:
        yield
    finally:
        setattr(owner, name, original)


def duration(random):
    """Return seconds that range from less than a backoff to more than most timeouts."""
    return log_uniform(random, 0.05, 1) if random.random() < 0.4 else random.uniform(1, 8)


async def last(world, random, text):
    """Log a fault, wait for a random duration, and log its end."""
    world.history.log("fault", text)
    await world.sleep(duration(random))
    world.history.log("fault", f"over: {text}")


def request_filter(random):
    """Return a function of an API name that says whether to hit a request."""
    probability = random.choice([0.1, 0.3, 0.6, 1.0])
    if random.random() < 0.3:
        return lambda api: random.random() < probability / 2
    apis = set.union(*random.sample(TARGETS, 2))
    return lambda api: api in apis and random.random() < probability
