"""Reports the partitions whose commits keep failing with a non-retriable error, or get no response.

The RefusalTracker covers a broker's retriable errors, and forgets an operation that is no longer attempted. After a
non-retriable error, the next attempt may come only with the next record, and the offset remains uncommitted until then.
"""

import collections
from typing import Any

from kiel.cluster.remedies import remedy
from kiel.coordination.offsets.commits import is_passing
from kiel.exc import BrokerConnectionError, BrokerError, error_name
from kiel.protocol import errors
from kiel.runtime import clock
from kiel.runtime.log_once import WARN_AFTER_SECONDS
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.exc import KielError
lazy from kiel.type_aliases import TP


def report(group: GroupContext) -> list[dict[str, Any]]:
    """Return an entry of ``health()["refused"]`` per topic."""
    failing = group.offsets.commits.failing()
    now = clock.now()
    overdue = collections.defaultdict(list)
    for (topic, partition), (since, error) in failing.items():
        if now - since >= WARN_AFTER_SECONDS and not _is_tolerated(group, (topic, partition), error):
            overdue[topic].append((since, partition))
    entries = []
    for topic, partitions in sorted(overdue.items()):
        _, oldest = min(partitions)
        since, error = failing[topic, oldest]
        resource = "group %s, topic %s" % (group.name, topic)
        entries.append(
            {
                "request": "OffsetCommit",
                "resource": resource,
                "partitions": sorted(partition for _, partition in partitions),
                "error": error_name(error),
                "refused_ms": 1000 * (now - since),
                "remedy": _remedy(resource, error),
            }
        )
    return entries


def _is_tolerated(group: GroupContext, tp: TP, error: KielError) -> bool:
    """A pattern may match a topic that was never meant for this group. Only its start position is uncommitted."""
    if error_name(error) != "TOPIC_AUTHORIZATION_FAILED" or not group.subscription.is_open:
        return False
    reader = group.assignment.reader(tp)
    has_delivered = reader is not None and reader.progress.taken_records
    return not has_delivered and tp[0] not in group.used.read_at


def _remedy(resource: str, error: KielError) -> str:
    """Prefer the advice that kiel has put into the error's message."""
    if isinstance(error, BrokerConnectionError) and is_passing(error):
        return "Check the group's coordinator and the network: %s" % str(error)
    if not isinstance(error, BrokerError):
        return str(error)
    if error.text and error.text != errors.lookup(error.code).text:
        return error.text
    return remedy("offset_commit", resource, error.name)
