"""Changing a subscription stops, keeps and starts the right topics: docs/groups.rst."""

import collections

from tests.simulation.checks.exemptions import is_disturbed
from tests.simulation.history import APPLIED, Violation

# The kind of Condition whose subject is a Step
STEP = "subscription step"

# Kinds of Step. A SingleConsumer is RESTARTED when it has removed the topic, or is a new process. A share group's
# records are ACQUIRED instead of DELIVERED, because they have no order.
ACQUIRED = "acquired"
DELIVERED = "delivered"
HANDLED = "handled"
RESTARTED = "restarted"

# `is_subscribed` is whether the application's latest call had included the topic.
Step = collections.namedtuple("Step", "kind process tp offset is_subscribed", defaults=(None, True))


def _steps(history):
    return [(each.start, each.subject) for each in history.conditions if each.kind == STEP]


def removed_topics_are_not_delivered(history):
    for time, step in _steps(history):
        if step.kind in (DELIVERED, ACQUIRED):
            yield APPLIED
            if not step.is_subscribed:
                yield Violation("removed topic delivered", f"{step.process} got {step.tp} at {time:.3f}")


def subscription_changes_skip_and_repeat_nothing(history):
    """A partition continues after its last acknowledged record, unless a fault kept that from being committed.

    Manual: "A rebalance waits up to ``rebalance_drain_ms`` for the other topics".
    """
    drain_seconds = history.settings.consumer["rebalance_drain_ms"] / 1000
    delivered_at = {}
    handled = {}
    highest = collections.defaultdict(lambda: -1)
    last = {}
    for time, step in _steps(history):
        if step.kind == RESTARTED:
            handled = {key: value for key, value in handled.items() if key[0] != step.tp}
            highest.pop(step.tp, None)
            last.pop(step.tp, None)
        elif step.kind == HANDLED:
            if time - delivered_at.get((step.tp, step.offset, step.process), time) < drain_seconds:
                handled.setdefault((step.tp, step.offset), (time, step.process))
            highest[step.tp] = max(highest[step.tp], step.offset)
        elif step.kind == DELIVERED:
            yield APPLIED
            delivered_at[step.tp, step.offset, step.process] = time
            is_next_in_batch = last.get(step.tp) == (time, step.process, step.offset - 1)
            last[step.tp] = time, step.process, step.offset
            if step.offset > highest[step.tp] + 1 and not is_next_in_batch:
                yield Violation("record skipped", f"{step.process} got {step.tp} at {step.offset}, at {time:.3f}")
            handled_at, process = handled.pop((step.tp, step.offset), (None, None))
            if process is not None and not any(
                is_disturbed(history, each, handled_at, time) for each in (process, step.process)
            ):
                yield Violation("record repeated", f"{step.process} got {step.tp} at {step.offset}, at {time:.3f}")


def unacknowledged_batches_of_removed_topics_are_not_committed(history):
    steps = [(time, step) for time, step in _steps(history) if step.kind == HANDLED]
    for commit in history.group_commits if steps else ():
        yield APPLIED
        tp = commit.topic, commit.partition
        if commit.offset > 1 + max((s.offset for time, s in steps if s.tp == tp and time <= commit.time), default=-1):
            yield Violation("unacknowledged record committed", f"{commit.process}: {tp} at {commit.offset}")


CHECKS = (
    removed_topics_are_not_delivered,
    subscription_changes_skip_and_repeat_nothing,
    unacknowledged_batches_of_removed_topics_are_not_committed,
)
