"""Warns about a topic that a share group assigns to no member.

The coordinator assigns a topic only after it has stored the topic's share state. If that fails, it returns no error.
"""

import math
from typing import Any

from tornado import gen

from kiel.cluster.remedies import SHARE_STATE
from kiel.coordination.offsets import LANE
from kiel.exc import KielError
from kiel.protocol.share_group_describe import ShareGroupDescribeRequest
from kiel.runtime import clock, escaping
lazy from kiel.share.member import ShareContext

log = escaping.logger(__name__)

CHECK_SECONDS = 2.0

# A healthy coordinator needs several seconds to create its internal topic and assign a new topic.
WARNING_SECONDS = 20.0


@gen.coroutine
def watch(group: ShareContext) -> Any:
    """Run until the consumer closes. A member with partitions of all its topics sends no request."""
    # {topic that this member lacks: when to describe the group}
    due: dict[str, float] = {}
    while not group.client.closing:
        now = clock.now()
        due = {topic: due.get(topic, now + WARNING_SECONDS) for topic in _lacking(group)}
        overdue = [topic for topic in due if due[topic] <= now]
        if overdue:
            is_checked = yield _check(group, overdue)
            due.update(dict.fromkeys(overdue, math.inf if is_checked else now + WARNING_SECONDS))
        yield group.tasks.sleep_unless_closing(CHECK_SECONDS)


def _lacking(group: ShareContext) -> list[str]:
    """Return the existing, subscribed topics of which this member has no partition, while it is in the group."""
    if not group.member.is_assigned or group.member.coordinator_id is None:
        return []
    own = {topic for topic, _ in group.assigned}
    return [topic for topic in group.subscription.topics if topic in group.client.cluster.topics and topic not in own]


@gen.coroutine
def _check(group: ShareContext, topics: list[str]) -> Any:
    """Warn about those of `topics` that no other member has either. Return whether the group could be described."""
    # The coordinator does not assign a deleted topic either.
    yield group.client.cluster.heal()
    broker_id = group.member.coordinator_id
    if broker_id is None or group.client.closing:
        return False
    results = yield group.client.send({broker_id: ShareGroupDescribeRequest(group_ids=[group.name])}, lane=LANE)
    described = results[broker_id]
    if isinstance(described, KielError):
        log.info("share group %s: cannot check whether its topics are assigned; retrying: %s", group.name, described)
        return False
    unassigned = set(topics).intersection(_lacking(group))
    for member in described.members:
        unassigned -= {each.topic_name for each in member.assignment.topic_partitions if each.partitions}
    if unassigned:
        text = "share group %s: no member has been assigned topic %s after %d s, so its records are not delivered. "
        text += "Kafka may be unable to create or write __share_group_state. %s"
        log.warning(text, group.name, ", ".join(sorted(unassigned)), WARNING_SECONDS, SHARE_STATE)
    return True
