"""A member deletes only its own znodes, and its group recovers from a restored ZooKeeper: docs/zookeeper.rst."""

import collections

from tests.simulation import consumer_events as events
from tests.simulation.history import APPLIED, Violation

# A kind of Condition, whose subject is a Deletion
ZNODE_DELETED = "znode deleted"
# A kind of Condition: ZooKeeper has started from a backup. Its subject is the partitions that have new records then.
RESTORED = "ZooKeeper restored"
# A kind of Condition, whose subject is a process. A restore has undone the expiry of the session that it still uses.
SESSION_REVIVED = "expired session restored"
# Besides its timeouts, a group needs this long to reconnect, rebalance, and recover from the last of the other faults.
RECOVERY_SECONDS = 10

# The process `deleter` deleted an ephemeral znode of the process `owner`.
Deletion = collections.namedtuple("Deletion", "deleter owner path")

_PROGRESS = (events.DELIVERED, events.REPORTED, events.SOUGHT, events.RESET)


def members_delete_only_their_own_znodes(history):
    """No fault is exempt."""
    for each in history.conditions:
        if each.kind == ZNODE_DELETED:
            yield APPLIED
            deleter, owner, path = each.subject
            if deleter != owner:
                yield Violation(
                    "another member's znode deleted", f"{deleter} deleted {path} of {owner} at {each.start:.3f}"
                )


def partitions_are_read_after_a_restore(history):
    """Every partition makes progress within two session timeouts, a revocation and RECOVERY_SECONDS.

    The backup's abandoned sessions expire after one timeout. A refused member can take another to notice that.
    The time counts from the end of the faults, if that is later, because the applications pause and stall until then.
    """
    settings = history.settings
    for restore in (each for each in history.conditions if each.kind == RESTORED):
        timeouts_ms = 2 * settings.consumer["session_timeout_ms"] + settings.consumer["rebalance_drain_ms"]
        deadline = max(restore.start, settings.fault_seconds) + timeouts_ms / 1000 + RECOVERY_SECONDS
        read = {
            each.tp
            for each in history.consumer_events
            if each.kind in _PROGRESS and restore.start < each.time <= deadline
        }
        for topic, partition in restore.subject:
            yield APPLIED
            if (topic, partition) not in read:
                text = f"nobody read {topic}[{partition}] from {restore.start:.3f} to {deadline:.3f}"
                yield Violation("stalled after a ZooKeeper restore", text)


CHECKS = (members_delete_only_their_own_znodes, partitions_are_read_after_a_restore)
