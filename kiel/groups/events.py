"""What happens to a member of a group: each is handed to ``Membership.handle(now, event)``.

An answer has the ``attempt`` of the action that it answers. One that isn't waited for any more is dropped.
"""
import collections
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from typing import Any, Tuple  # noqa: F401


def _event(name, fields="", defaults=()):
    # type: (str, str, Tuple[Any, ...]) -> Any
    return collections.namedtuple(name, fields, defaults=defaults)  # type: ignore[misc]


# What the application and the client want
Start = _event("Start")
Leave = _event("Leave")  # for good, from whatever state
# All topics now, or None without a subscription; also when only their partitions changed
SubscriptionChanged = _event("SubscriptionChanged", "topics")
TopicsNamed = _event("TopicsNamed", "names")  # {topic id: name} from the latest metadata
ApplicationBack = _event("ApplicationBack")  # a call for the next batch has come, and no batch is in its hands
ApplicationIdle = _event("ApplicationIdle")  # it makes no call, but has nothing unfinished either
ApplicationTook = _event("ApplicationTook")  # a call has ended: with a batch, with an empty list or with an error

# Answers of the coordinator, and of those who know it
CoordinatorFound = _event("CoordinatorFound", "attempt broker_id")
Joined = _event(
    "Joined",
    "attempt member_id generation leader protocol members skip_assignment has_rebalance_timeout",
    (False, True),
)
Synced = _event("Synced", "attempt partitions")  # the set of (topic, partition) that is this member's
HeartbeatAnswered = _event("HeartbeatAnswered", "attempt")
# `interval` is the broker's heartbeat interval. `assignment` is {topic id: partitions}, or None if it is unchanged.
GroupHeartbeatAnswered = _event("GroupHeartbeatAnswered", "attempt epoch interval assignment")
# The join or sync isn't answered yet, but the coordinator knows the member, as of a heartbeat sent at that time
HeardOf = _event("HeardOf", "attempt sent")
Left = _event("Left", "attempt")
# Any request, or Assign, that went wrong: a KielError. `member_id` is what a join's answer has there.
Failed = _event("Failed", "attempt error member_id", ("",))

# Answers of this process
Assigned = _event("Assigned", "attempt assignments")  # handed on to SendSync as it is
Revoked = _event("Revoked", "attempt")  # committed, and the application's callback is through

# A BrokerError; the generation that the commit was sent with, and whether the member had its share of that then
CommitFailed = _event("CommitFailed", "generation error settled", (True,))
Tick = _event("Tick")  # the machine's deadline has come
