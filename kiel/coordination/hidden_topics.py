"""From Kafka 0.10.1, a broker reports a forbidden topic as unknown. Only OffsetFetch tells it from a missing one."""

from tornado import gen

from kiel import escaping, futures
from kiel.coordination.offsets import LANE
from kiel.exc import KielError
from kiel.protocol import errors
from kiel.protocol.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic

if False:  # Python 2.7 has no typing module.
    from typing import Any, List  # noqa: F401

    from kiel.coordination.group_context import GroupContext  # noqa: F401

log = escaping.logger(__name__)

# A metadata refresh awaits the result, so an unresponsive coordinator must not hold it for long.
TIMEOUT_SECONDS = 2.0

_UNKNOWN = errors.named("UNKNOWN_TOPIC_OR_PARTITION").code


@gen.coroutine
def find(group, names):
    # type: (GroupContext, List[str]) -> Any
    """Return the set of these topics that the ACLs hide, or None if the coordinator cannot tell now."""
    broker_id = group.member.coordinator_id
    if broker_id is None:
        raise gen.Return(None)
    topics = [OffsetFetchRequestTopic(name=name, partition_indexes=[0]) for name in names]
    request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id=group.name, topics=topics)])
    try:
        connection = yield futures.within(TIMEOUT_SECONDS, group.client.cluster.connection(broker_id, LANE))
        response = yield futures.within(TIMEOUT_SECONDS, futures.keep_quiet(connection.send(request)))
    except (KielError, gen.TimeoutError) as error:
        log.debug("group %s: cannot check the permissions of missing topics: %s", group.name, error)
        raise gen.Return(None)
    found = response.group(group.name)
    codes = {topic.name: each.error_code for topic in found.topics for each in topic.partitions}
    if found.error_code or not set(codes.values()) <= {0, _UNKNOWN}:
        raise gen.Return(None)
    raise gen.Return({name for name, code in codes.items() if code})
