"""Finds and reports the partitions of a ZooKeeper group that nobody is reading.

A partition is reported in these cases:

- It has no owner for the session timeout, and at least 10 s. If it is assigned, that member's event loop is probably
  blocked. Otherwise the allocator fails, or every subscriber has exceeded `max_poll_interval_ms`.
- It is assigned to this member, but another owns it for that time plus `rebalance_drain_ms`.
- This member owns it, but has not requested its topic for five minutes, or a longer `max_poll_interval_ms`.
- This member owns it, but for 30 s only others have used its topic.

A member checks the owner znodes of ten topics every 5 s, so a report takes longer with more topics. A partition without
an owner is not reported while members are still claiming others.
"""

import collections
from typing import Any

from kazoo.exceptions import KazooException
from tornado import gen

from kiel.groups.protocol import by_topic
from kiel.runtime import clock, escaping
from kiel.runtime.log_once import LogOnce
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.zookeeper_groups.zookeeper_member import ZookeeperMember
lazy from kiel.type_aliases import TP
lazy from kiel.zookeeper.allocator import PartitionAllocator

log = escaping.logger(__name__)

CHECK_SECONDS = 5.0

# How long a member may take to request a topic that other members read
FIRST_CALL_SECONDS = 25.0

# A topic costs one request, and every member checks, so many topics take turns.
TOPICS_PER_CHECK = 10

# The log names at most this many partitions per cause.
MAX_NAMED = 20

NOT_ASSIGNED = "not assigned, because allocator_fn fails; fix the AllocationError"
NO_SUBSCRIBER = "not assigned, because every subscriber has exceeded max_poll_interval_ms"
NOT_CLAIMED = (
    "assigned to %s, which has not claimed it; if that member runs kiel 0.9, stop it, because 0.9 cannot share a "
    "group with later versions (see docs/upgrading.rst). Otherwise its event loop may be blocked, its allocator fails "
    "or disagrees, ZooKeeper denies it access, or its owner znodes were deleted"
)
NOT_RELEASED = (
    "assigned to this member, but another has not released it; that member's event loop may be blocked, or its "
    "allocator fails or disagrees. `kiel groups describe` shows the owner"
)
NOT_POLLED = "owned by this member, whose application has stopped calling consume()"
NOT_USED = (
    "owned by this member, whose application has never requested the topic, although other members read it; consume "
    "the same topics in every member, or pass `topics`"
)
TOPIC_NOT_POLLED = "owned by this member, whose application has stopped calling consume() for this topic"

NOT_FOUND = "group %s: topic %s was not found; check its name and ACLs. Waiting for it to be created"


def claim_seconds(session_seconds: float) -> float:
    """Return how long a partition may lack an owner. A killed member keeps its assignment until its session expires."""
    return max(session_seconds, 2 * CHECK_SECONDS)


class UnreadPartitions:
    """Compares the owner znodes of the topics in use with the assignment, and the member's topics with its calls.

    ``causes`` is {partition: likely cause}, and ``own_causes`` is the same for the partitions that this member owns.

    :param member: is told if its own partitions lack their znodes
    :param poll_seconds: the longest expected time between two calls for a topic
    """

    def __init__(
        self, group: GroupContext, allocator: PartitionAllocator, member: ZookeeperMember, poll_seconds: float
    ) -> None:
        self._group = group
        self._allocator = allocator
        self._member = member
        self._poll_seconds = poll_seconds
        self._turns: collections.deque[str] = collections.deque()
        # When each partition was first seen without an owner, or with its previous one
        self._unowned_since: dict[TP, float] = {}
        self._awaited_since: dict[TP, float] = {}
        self._unused_since: dict[str, float] = {}  # for the topics that only other members read
        self._missing_log = LogOnce(log)
        self.causes: dict[TP, str] = {}
        self.own_causes: dict[TP, str] = {}

    @gen.coroutine
    def run(self) -> Any:
        """Check until the consumer closes."""
        while True:
            yield self._group.tasks.sleep_unless_closing(CHECK_SECONDS)
            if self._group.client.closing:
                return
            self._check_own()
            self._check_missing()
            try:
                yield self._check()
            except KazooException as error:
                # The allocator reports outages and denied access.
                log.debug("group %s: could not check the owner znodes: %r", self._group.name, error)
                self._note(set(), frozenset())

    @gen.coroutine
    def _check(self) -> Any:
        if self._allocator.link.session.state != "connected":
            self._note(set(), frozenset())
            return
        unowned: set[TP] = set()
        missing: set[TP] = set()
        for topic in self._next_topics():
            # The response may lack a partition that this member claims after sending the request.
            own = self._member.owned_among({(topic, number) for number in self._allocator.shared.get(topic, ())})
            owned = yield self._allocator.owners.owned(topic)
            missing.update(tp for tp in own if tp[1] not in owned)
            unowned.update((topic, number) for number in self._allocator.shared.get(topic, set()) - owned)
        if self._group.client.closing:
            return
        if missing:
            self._member.znodes_missing(frozenset(missing))
        awaited = frozenset(tp for tp in self._member.awaited() if self._group.used.includes(tp[0]))
        self._note(set() if self._allocator.is_paused else unowned - missing, awaited)

    def _check_missing(self) -> None:
        for topic in self._group.used.missing():
            self._missing_log.warning(NOT_FOUND, self._group.name, topic, key=topic)

    def _next_topics(self) -> list[str]:
        """Return the topics whose turn it is, and those that had an unowned partition at the last check."""
        subscribed = [topic for topic in self._group.subscription.topics if self._group.used.includes(topic)]
        if not self._turns:
            self._turns.extend(subscribed)
        topics = {topic for topic, _ in self._unowned_since}
        for _ in range(min(TOPICS_PER_CHECK, len(self._turns))):
            topics.add(self._turns.popleft())
        return sorted(topics.intersection(subscribed))

    def _note(self, unowned: set[TP], awaited: frozenset[TP]) -> None:
        now = clock.now()
        if not unowned.issuperset(self._unowned_since):
            # Members are still claiming partitions, as in a large rebalance, so the unreported ones get more time.
            self._unowned_since = {tp: since for tp, since in self._unowned_since.items() if tp in self.causes}
        self._unowned_since = {tp: self._unowned_since.get(tp, now) for tp in unowned}
        self._awaited_since = {tp: self._awaited_since.get(tp, now) for tp in awaited}
        seconds = claim_seconds(self._allocator.link.session.timeout)
        release_seconds = seconds + self._group.client.rebalance_drain_ms / 1000.0
        causes = {tp: NOT_RELEASED for tp, since in self._awaited_since.items() if now - since >= release_seconds}
        unclaimed = [tp for tp, since in self._unowned_since.items() if now - since >= seconds]
        if unclaimed:
            causes.update(self._explain(unclaimed))
        self._warn({tp: cause for tp, cause in causes.items() if tp not in self.causes})
        self.causes = causes

    def _explain(self, tps: list[TP]) -> dict[TP, str]:
        assignment = self._allocator._assignment  # noqa: SLF001 - it is not part of PartitionAllocator's public API
        if not assignment.is_known:
            return dict.fromkeys(tps, NOT_ASSIGNED)
        assignees = assignment.assignees()
        return {tp: NOT_CLAIMED % assignees[tp] if tp in assignees else NO_SUBSCRIBER for tp in tps}

    # -- this member's own partitions

    def _check_own(self) -> None:
        now = clock.now()
        subscription = self._group.subscription
        assigned = [
            each for each in self._group.assignment.topics if subscription.covers(each) and not subscription.omits(each)
        ]
        unused = [topic for topic in assigned if not self._group.used.includes(topic)]
        read_by_others = self._allocator._read_by_others(unused)  # noqa: SLF001 - as above
        self._unused_since = {topic: self._unused_since.get(topic, now) for topic in read_by_others}
        topics = {topic: NOT_USED for topic, since in self._unused_since.items() if now - since >= FIRST_CALL_SECONDS}
        topics.update(dict.fromkeys(self._abandoned_topics(), TOPIC_NOT_POLLED))
        fetcher = self._group.assignment.fetcher
        tps = [(topic, partition) for topic in topics for partition in fetcher.readers.get(topic, ())]
        causes = {tp: topics[tp[0]] for tp in tps if tp not in fetcher.paused}
        self._warn({tp: cause for tp, cause in causes.items() if tp not in self.own_causes})
        self.own_causes = causes

    def _abandoned_topics(self) -> list[str]:
        """Return the topics whose calls have stopped while others continued. PollTimer notices if all stop."""
        group = self._group
        read_at = {topic: time for topic, time in group.used.read_at.items() if time is not None}
        if group.assignment.engine.is_exclusive or not read_at:
            return []
        limit = max(read_at.values()) - self._poll_seconds
        if None in read_at and read_at[None] >= limit:
            return []
        overdue = [topic for topic, time in read_at.items() if topic is not None and time < limit]
        return [topic for topic in overdue if not group.assignment.is_awaited(topic)]

    def _warn(self, causes: dict[TP, str]) -> None:
        by_cause: dict[str, list[TP]] = collections.defaultdict(list)
        for tp, cause in sorted(causes.items()):
            by_cause[cause].append(tp)
        for cause, tps in sorted(by_cause.items()):
            named = ", ".join("%s%r" % each for each in sorted(by_topic(tps[:MAX_NAMED]).items()))
            if len(tps) > MAX_NAMED:
                named += " and %d more partitions" % (len(tps) - MAX_NAMED)
            log.warning("group %s: nobody seems to be reading %s: %s", self._group.name, named, cause)
