"""Draws client settings from their whole ranges, and most often their defaults.

The defaults come from the constructors, so the simulation follows a change to one.
"""

import inspect

import kiel
from tests.simulation.world import log_uniform

DEFAULT_SHARE = 0.5
# Few faults last as long as a default timeout, so shorter ones get more of the seeds.
DEFAULT_TIMEOUT_SHARE = 0.2
FETCH_INTERVAL_SHARE = 0.2

# A tuple is (lowest, highest), and a list has choices.
CLIENT = dict(
    request_timeout_ms=(400, 4000),
    connect_timeout_ms=(400, 4000),
    api_timeout_ms=(3000, 20000),
    reconnect_backoff_ms=(10, 500),
    retry_backoff_ms=(10, 500),
    metadata_max_age_ms=(2000, 20000),
)
PRODUCER = dict(
    delivery_timeout_ms=(1500, 15000),
    transaction_timeout_ms=(3000, 20000),
    max_in_flight_requests=[1, 1, 2, 3, 8],
    batch_size=(1, 50),
    batch_bytes=(200, 30000),
    linger_ms=(1, 200),
    buffer_bytes=(2048, 2**18),
    max_request_bytes=(2048, 2**17),
    compression=["gzip", "snappy", "lz4", "zstd"],
    metadata_max_idle_ms=(100, 10000),
    partitioner_availability_timeout_ms=[0, 1, 10],
)
CONSUMER = dict(
    session_timeout_ms=(3500, 8000),
    rebalance_drain_ms=(200, 8000),
    auto_commit_interval_ms=(10, 5000),
    max_wait_time=(500, 5000),
    min_bytes=(2, 3000),
    max_bytes=(100, 20000),
)


def default_of(name):
    for each in (*kiel.ManagedConsumer.__mro__, *kiel.Producer.__mro__):
        parameter = inspect.signature(each.__init__).parameters.get(name)
        if parameter is not None and parameter.default is not parameter.empty:
            return parameter.default
    raise KeyError(name)


DEFAULTS = {name: default_of(name) for name in (*CLIENT, *PRODUCER, *CONSUMER)}


def draw(random, ranges):
    """Return a value for each setting."""
    return {name: _draw_one(random, name, values) for name, values in ranges.items()}


def draw_fetch_interval(random):
    """Every workload gets this setting. Its maximum is half of the lowest max_wait_time in CONSUMER."""
    return random.choice([5, 20, 100, 250]) if random.random() < FETCH_INTERVAL_SHARE else 0


def _draw_one(random, name, values):
    if random.random() < (DEFAULT_TIMEOUT_SHARE if name.endswith("_timeout_ms") else DEFAULT_SHARE):
        return DEFAULTS[name]
    return random.choice(values) if isinstance(values, list) else int(log_uniform(random, *values))
