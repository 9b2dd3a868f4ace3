"""Waits until a ZooKeeper group's id has no members in Kafka, which rejects everyone else's commits while it has.

While Kafka has members, this one loses its partitions, but keeps its znodes. ``consume()`` returns empty lists, and a
pending ``commit_offsets()`` raises ``CommitFailedError``. ``health()["state"]`` is ``"superseded"`` and the
``kiel.consumer.member`` metric is 0, but both probes pass. The member describes the group every second, and resumes at
the application's last commits once the others have left.
"""

from typing import Any

from tornado import gen

from kiel.coordination.members.assigned_topics import read_description
from kiel.coordination.offsets import LANE
from kiel.exc import KielError
from kiel.groups import verdict
from kiel.protocol import errors
from kiel.protocol.consumer_group_describe import ConsumerGroupDescribeRequest
from kiel.protocol.describe_groups import DescribeGroupsRequest
from kiel.runtime import escaping
from kiel.runtime.log_once import LogOnce
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.protocol.schema import Request

log = escaping.logger(__name__)

CHECK_SECONDS = 1.0

EMPTY = "Empty"
DEAD = "Dead"

# Kafka 3.7 to 3.9 advertises ConsumerGroupDescribe even when it is disabled.
_NO_SUCH_GROUP = "GROUP_ID_NOT_FOUND", "UNSUPPORTED_VERSION"


@gen.coroutine
def until_gone(group: GroupContext) -> Any:
    """Return when the members have left, or the consumer is closing. A trial commit could move their offsets back."""
    log_once = LogOnce(log)
    while True:
        yield group.tasks.sleep_unless_closing(CHECK_SECONDS)
        if group.client.closing:
            return
        broker_id = group.member.coordinator_id
        if broker_id is None:
            continue
        try:
            state = yield _state(group, broker_id, DescribeGroupsRequest(groups=[group.name]))
            if state == DEAD and group.client.cluster.spoken_by_all(ConsumerGroupDescribeRequest.key) is not None:
                # DescribeGroups does not know a group of the consumer protocol (KIP-848).
                state = yield _state(group, broker_id, ConsumerGroupDescribeRequest(group_ids=[group.name]))
        except KielError as error:
            if verdict.word(error) == "refused":
                log_once.warning("group %s: cannot check whether its members in Kafka have left: %s", group.name, error)
            elif verdict.reaction(error) == errors.FIND_COORDINATOR:
                group.member.set_coordinator(None)
            continue
        if state in (EMPTY, DEAD):
            return


@gen.coroutine
def _state(group: GroupContext, broker_id: int, request: Request) -> Any:
    """Return the group's state, which is DEAD if this request does not know the group.

    This bypasses the response handlers, because a subclass may have one for its own DescribeGroups requests.
    """
    connection = yield group.client.cluster.connection(broker_id, LANE)
    result = read_description((yield connection.send(request)))
    if getattr(result, "name", None) in _NO_SUCH_GROUP:
        return DEAD
    if isinstance(result, KielError):
        raise result
    return result.group_state
