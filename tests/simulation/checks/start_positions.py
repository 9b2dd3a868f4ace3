"""Once a consumer group is ready for a topic, "latest" skips nothing: docs/offsets.rst."""

import collections
import math

from tests.simulation.history import APPLIED, Violation

# The kind of Condition whose subject is a Step
STEP = "start step"

# Kinds of Step. A record is PRODUCED or DELIVERED, and a partition is ADDED to a topic that the group may be reading.
# A partition is READY when its owner's wait_until_ready() returns, and FORGOTTEN when the only member that knows its
# start position exits. Its committed offset is EXPIRED while the group is stopped.
PRODUCED = "produced"
DELIVERED = "delivered"
ADDED = "added"
READY = "ready"
FORGOTTEN = "forgotten"
EXPIRED = "expired"
SUBSCRIBED = "subscribed"

Step = collections.namedtuple("Step", "kind tp offset", defaults=(None,))

CLOCK_SKEW_SECONDS = 5


def _steps(history):
    return [(each.start, each.subject) for each in history.conditions if each.kind == STEP]


def records_after_readiness_are_delivered(history):
    """No fault is exempt.

    Manual: "only a partition's owner knows its position until the group's first commit for the topic".
    """
    steps = _steps(history)
    ready = set()
    owed = {}
    for time, step in steps:
        if step.kind == READY or (step.kind == ADDED and any(topic == step.tp[0] for topic, _ in ready)):
            ready.add(step.tp)
        elif step.kind == PRODUCED and step.tp in ready:
            owed[step.tp, step.offset] = time
        elif step.kind == FORGOTTEN:
            ready.discard(step.tp)
            owed = {record: produced_at for record, produced_at in owed.items() if record[0] != step.tp}
    delivered = {(step.tp, step.offset) for _, step in steps if step.kind == DELIVERED}
    for (tp, offset), time in owed.items():
        yield APPLIED
        if (tp, offset) not in delivered:
            yield Violation("record skipped after readiness", f"{tp} offset {offset}, produced at {time:.3f}")


def records_before_the_group_are_not_delivered(history):
    """Stale metadata can make any partition look added.

    Manual: "allowing 5 s of clock skew".
    """
    steps = _steps(history)
    subscribed_at = next((time for time, step in steps if step.kind == SUBSCRIBED), math.inf)
    delivered = {(step.tp, step.offset) for _, step in steps if step.kind == DELIVERED}
    for time, step in steps:
        if step.kind == PRODUCED and time < subscribed_at - CLOCK_SKEW_SECONDS:
            yield APPLIED
            if (step.tp, step.offset) in delivered:
                yield Violation("old record replayed", f"{step.tp} offset {step.offset}, produced at {time:.3f}")


def expired_offset_replays_nothing(history):
    """The workload expires only offsets of original partitions, where members commit their starts."""
    expired = {}
    for _, step in _steps(history):
        if step.kind == EXPIRED:
            expired[step.tp] = step.offset
        elif step.kind == DELIVERED and step.tp in expired:
            yield APPLIED
            if step.offset < expired[step.tp]:
                yield Violation("history replayed", f"{step.tp} offset {step.offset}, committed {expired[step.tp]}")


CHECKS = (
    records_after_readiness_are_delivered,
    records_before_the_group_are_not_delivered,
    expired_offset_replays_nothing,
)
