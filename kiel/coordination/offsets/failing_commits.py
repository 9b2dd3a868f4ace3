"""Reports the partitions whose commits keep failing with a non-retriable error.

The RefusalTracker covers retriable errors, and forgets an operation that is no longer attempted. After a non-retriable
error, the next attempt may come only with the next record, and the offset remains uncommitted until then.
"""

import collections

from kiel import clock
from kiel.cluster.remedies import remedy
from kiel.exc import BrokerError, error_name, text_of
from kiel.log_once import WARN_AFTER_SECONDS
from kiel.protocol import errors

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, List, Mapping, Tuple  # noqa: F401

    from kiel.exc import KielError  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401


def report(group, failing):
    # type: (str, Mapping[TP, Tuple[float, KielError]]) -> List[Dict[str, Any]]
    """Return an entry of ``health()["refused"]`` per topic, given {tp: (time of the first failure, last error)}."""
    now = clock.now()
    overdue = collections.defaultdict(list)
    for (topic, partition), (since, _) in failing.items():
        if now - since >= WARN_AFTER_SECONDS:
            overdue[topic].append((since, partition))
    entries = []
    for topic, partitions in sorted(overdue.items()):
        _, oldest = min(partitions)
        since, error = failing[topic, oldest]
        resource = "group %s, topic %s" % (group, topic)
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


def _remedy(resource, error):
    # type: (str, KielError) -> str
    """Prefer the advice that kiel has put into the error's message."""
    if not isinstance(error, BrokerError):
        return text_of(error)
    if error.text and error.text != errors.lookup(error.code).text:
        return error.text
    return remedy("offset_commit", resource, error.name)
