"""Lets some runs pace their fetches automatically, although no run has sustained traffic."""

import contextlib

from kiel.consuming.fetching import fetch_pacing
from tests.simulation import situations
from tests.simulation.faults.scope import overridden

# With these limits, nearly any traffic is sustained, and a few late responses end the pauses.
KNOBS = dict(SAMPLE_SECONDS=0.05, MIN_RECORDS=0.1, MIN_SHORT_FETCHES=0, MAX_LEAD_SECONDS=3, MAX_LATE_RESPONSES=2)

PACED = situations.declare("a broker waited out an automatic pause")


def is_drawn(seed):
    """Pauses change a run's timing, so this avoids the seeds that had failed without them."""
    return seed % 23 == 4


@contextlib.contextmanager
def for_light_traffic(world):
    """Lower the limits, if the run's consumers have the default ``fetch_interval_ms``."""

    def observe(channel, call):
        is_short_fetch = call.api == "fetch" and 0 < call.body.max_wait_ms <= fetch_pacing.DEFAULT_INTERVAL_MS + 1
        if is_short_fetch and call.body.min_bytes > world.settings.consumer.get("min_bytes", 1):
            world.history.reach(PACED)

    with contextlib.ExitStack() as stack:
        if world.settings.consumer["fetch_interval_ms"] is None:
            world.cluster.on_request.append(observe)
            for name, value in KNOBS.items():
                stack.enter_context(overridden(fetch_pacing, name, value))
        yield
