"""Limits a fault to a period, and to some of the requests in it."""

import contextlib

from tests.simulation.world import log_uniform

# A fault that affects these APIs prevents a client from sending any other request.
DISCOVERY_APIS = ("api_versions", "metadata", "group_coordinator")


@contextlib.contextmanager
def registered(items, item):
    items.append(item)
    try:
        yield
    finally:
        items.remove(item)


@contextlib.contextmanager
def overridden(owner, name, value):
    original = getattr(owner, name)
    setattr(owner, name, value)
    try:
        yield
    finally:
        setattr(owner, name, original)


def duration(random):
    """Return seconds that range from less than a backoff to more than most timeouts."""
    return log_uniform(random, 0.05, 1) if random.random() < 0.4 else random.uniform(1, 8)


async def fault_period(world, random, text):
    """Log a fault, wait for a random duration, and log its end."""
    world.history.log("fault", text)
    await world.sleep(duration(random))
    world.history.log("fault", f"over: {text}")


def request_filter(random):
    """Return a function of an API name that returns whether the fault applies. It exempts random APIs."""
    probability = random.choice([0.15, 0.3, 0.6, 1.0])
    is_target = {}

    def is_hit(api):
        if api not in is_target:
            is_target[api] = random.random() < (0.25 if api in DISCOVERY_APIS else 0.65)
        return is_target[api] and random.random() < probability

    return is_hit
