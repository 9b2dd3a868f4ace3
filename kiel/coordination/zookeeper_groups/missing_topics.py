"""Looks for the topics that a GroupedConsumer without `topics` requests by name, and that the cluster does not list.

kiel looks for a missing topic that you name every second, or every 5 s before Kafka 0.11.
"""

from typing import Any

from tornado import gen

from kiel.coordination.subscription import MISSING_SECONDS
from kiel.protocol.metadata import CAN_FORBID_CREATION, MetadataRequest
lazy from kiel.coordination.group_context import GroupContext

# Before Kafka 0.11, a request that names a topic may create it. kiel lists all topics instead, which costs more.
LISTING_SECONDS = 5.0


@gen.coroutine
def watch(group: GroupContext) -> Any:
    """Refresh the metadata as soon as one of those topics exists, until the consumer closes."""
    cluster = group.client.cluster
    seconds = MISSING_SECONDS
    while True:
        yield group.tasks.sleep_unless_closing(seconds)
        if group.client.closing:
            return
        missing = group.used.missing()
        if not missing:
            continue
        must_list = (cluster.spoken_by_all(MetadataRequest.key) or 0) < CAN_FORBID_CREATION
        seconds = LISTING_SECONDS if must_list else MISSING_SECONDS
        if must_list or (yield cluster.has_any(missing)):
            yield cluster.heal()
