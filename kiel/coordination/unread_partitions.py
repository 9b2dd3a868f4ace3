"""Finds and reports the partitions of a ZooKeeper group that nobody is reading."""

import collections

from kazoo.exceptions import KazooException
from tornado import gen

from kiel import clock, escaping
from kiel.groups.protocol import by_topic

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Deque, Dict, FrozenSet, List, Set  # noqa: F401

    from kiel.coordination.group_context import GroupContext  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401
    from kiel.zookeeper.allocator import PartitionAllocator  # noqa: F401

log = escaping.logger(__name__)

CHECK_SECONDS = 5.0

# A topic costs one request, and every member checks, so many topics take turns.
TOPICS_PER_CHECK = 10

# The log names at most this many partitions per cause.
MAX_NAMED = 20

NOT_ASSIGNED = "not assigned, because allocator_fn fails; fix the AllocationError"
NO_SUBSCRIBER = "not assigned, because every subscriber has exceeded max_poll_interval_ms"
NOT_CLAIMED = (
    "assigned to %s, which has not claimed it; that member may run an earlier kiel version whose allocator "
    "disagrees, or its allocator fails, its event loop is blocked or ZooKeeper denies it access"
)
NOT_RELEASED = (
    "assigned to this member, but another has not released it; that member's event loop may be blocked, or its "
    "allocator fails or disagrees. `kiel groups describe` shows the owner"
)
NOT_POLLED = "owned by this member, whose application has stopped calling consume()"


def claim_seconds(session_seconds):
    # type: (float) -> float
    """Return how long a partition may lack an owner. A killed member keeps its assignment until its session expires."""
    return max(session_seconds, 2 * CHECK_SECONDS)


class UnreadPartitions(object):
    """Compares the owner znodes of the subscribed topics with the assignment. ``causes`` is {partition: likely cause}.

    :param awaited: returns the partitions that this member waits for another to release
    """

    def __init__(self, group, allocator, awaited):
        # type: (GroupContext, PartitionAllocator, Callable[[], FrozenSet[TP]]) -> None
        self._group = group
        self._allocator = allocator
        self._awaited = awaited
        self._turns = collections.deque()  # type: Deque[str]
        # When each partition was first seen without an owner, or with its previous one
        self._unowned_since = {}  # type: Dict[TP, float]
        self._awaited_since = {}  # type: Dict[TP, float]
        self.causes = {}  # type: Dict[TP, str]

    @gen.coroutine
    def run(self):
        # type: () -> Any
        """Check until the consumer closes."""
        while True:
            yield self._group.tasks.sleep_unless_closing(CHECK_SECONDS)
            if self._group.client.closing:
                return
            try:
                yield self._check()
            except KazooException as error:
                # The allocator reports outages and denied access.
                log.debug("group %s: could not check the owner znodes: %r", self._group.name, error)
                self._note(set(), frozenset())

    @gen.coroutine
    def _check(self):
        # type: () -> Any
        if self._allocator.link.session.state != "connected":
            self._note(set(), frozenset())
            return
        unowned = set()  # type: Set[TP]
        for topic in self._next_topics():
            owned = yield self._allocator.owners.owned(topic)
            unowned.update((topic, number) for number in self._allocator.shared.get(topic, set()) - owned)
        if not self._group.client.closing:
            self._note(unowned, self._awaited())

    def _next_topics(self):
        # type: () -> List[str]
        """Return the topics whose turn it is, and those that had an unowned partition at the last check."""
        subscribed = self._group.subscription.topics
        if not self._turns:
            self._turns.extend(subscribed)
        topics = {topic for topic, _ in self._unowned_since}
        for _ in range(min(TOPICS_PER_CHECK, len(self._turns))):
            topics.add(self._turns.popleft())
        return sorted(topics.intersection(subscribed))

    def _note(self, unowned, awaited):
        # type: (Set[TP], FrozenSet[TP]) -> None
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

    def _explain(self, tps):
        # type: (List[TP]) -> Dict[TP, str]
        assignment = self._allocator._assignment  # noqa: SLF001 - it is not part of PartitionAllocator's public API
        if not assignment.is_known:
            return dict.fromkeys(tps, NOT_ASSIGNED)
        assignees = assignment.assignees()
        return {tp: NOT_CLAIMED % assignees[tp] if tp in assignees else NO_SUBSCRIBER for tp in tps}

    def _warn(self, causes):
        # type: (Dict[TP, str]) -> None
        by_cause = collections.defaultdict(list)  # type: Dict[str, List[TP]]
        for tp, cause in sorted(causes.items()):
            by_cause[cause].append(tp)
        for cause, tps in sorted(by_cause.items()):
            named = ", ".join("%s%r" % each for each in sorted(by_topic(tps[:MAX_NAMED]).items()))
            if len(tps) > MAX_NAMED:
                named += " and %d more partitions" % (len(tps) - MAX_NAMED)
            log.warning("group %s: nobody seems to be reading %s: %s", self._group.name, named, cause)
