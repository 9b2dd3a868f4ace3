"""Hands over the partitions of a subclass that returns its own PartitionAllocator's ``allocation``.

The allocator alone moves a partition at once, so the new owner would repeat the batch that the old one is handling. As
in a GroupedConsumer, a member therefore reads a partition only while it has the owner znode. It releases that znode
once the partition's batch has ended and the subclass has committed. Until then, ``allocation`` still lists the
partition, because the subclass commits only those that it finds there.
"""

from collections.abc import Callable
from typing import Any

from tornado import gen, locks

from kiel.runtime import clock, escaping
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.coordination.offsets.paused_offsets import PausedOffsets
lazy from kiel.runtime.background_tasks import BackgroundTasks
lazy from kiel.type_aliases import TP
lazy from kiel.zookeeper.allocator import PartitionAllocator

log = escaping.logger(__name__)

# How long a revoked partition waits for its batch to be acknowledged, and how often it checks
DRAIN_SECONDS = 30.0
POLL_SECONDS = 0.02


class AllocatorHandover:
    """``retained`` has the partitions whose znodes this member holds. It reads those that it has not begun to release.

    :param follow: makes a topic's readers match ``readable``
    """

    def __init__(
        self,
        allocator: PartitionAllocator,
        consumer: Consumer,
        tasks: BackgroundTasks,
        assignment: Assignment,
        follow: Callable[[str], None],
    ) -> None:
        self.allocator = allocator
        self.retained: set[TP] = set()
        self._consumer = consumer
        self._tasks = tasks
        self._assignment = assignment
        self._follow = follow
        self._topics: set[str] = set()
        self._releasing: set[TP] = set()
        self._claiming = locks.Lock()
        self._is_revoking = False
        self._paused_offsets = PausedOffsets(consumer, tasks, allocator)
        self._paused_offsets.follow()
        allocator.handovers.append(self)

    def readable(self, topic: str, partitions: list[int]) -> list[int]:
        """Return those of the allocated `partitions` that may have a reader. A revoked one keeps it for its batch."""
        if topic not in self._topics:
            self._topics.add(topic)
            self._tasks.spawn(self.claim())
        unacked = self._assignment.batches.unacked(topic)
        owned = [each for each in partitions if self._owns((topic, each))]
        return [each for each in owned if (topic, each) in self.allocator.places or each in unacked]

    def _owns(self, tp: TP) -> bool:
        return tp in self.retained and tp not in self._releasing

    def changed(self) -> None:
        """The assignment or the session has changed, or another member has released a partition."""
        if self.allocator.link.session.state == "lost":
            self._assignment.consume_override.handed_over(self.retained)
            self.retained.clear()
        if self._tasks.has_closed:
            # The allocator has outlived the consumer.
            revoked = self._revoked()
            self.retained -= revoked
            self._tasks.spawn(self.allocator.release(revoked))
        elif not self._consumer.closing:
            self._paused_offsets.follow()
            self._tasks.spawn(self.claim())
            if not self._is_revoking:
                self._tasks.spawn(self._revoke())

    @gen.coroutine
    def claim(self) -> Any:
        """Make one attempt to own the assigned partitions. The allocator reports when another one can succeed."""
        with (yield self._claiming.acquire()):
            wanted = {tp for tp in self.allocator.places if tp[0] in self._topics} - self.retained - self._releasing
            if not wanted or self._consumer.closing:
                return
            claimed, unanswered = yield self.allocator.take(wanted)
            self.retained |= claimed
            self._follow_topics(claimed)
            if unanswered:
                # Their znodes may exist, and would block the partitions if the assignment changed meanwhile.
                yield self.allocator.release(unanswered)
                yield self._tasks.sleep_unless_closing(self._tasks.backoff(0))
        if unanswered or self._revoked():
            self.changed()

    def _follow_topics(self, tps: set[TP]) -> None:
        for topic in sorted({topic for topic, _ in tps}):
            self._follow(topic)

    def _revoked(self) -> set[TP]:
        return self.retained - self.allocator.places

    @gen.coroutine
    def _revoke(self) -> Any:
        self._is_revoking = True
        deadline = clock.now() + DRAIN_SECONDS
        try:
            while (revoked := self._revoked()) and not self._consumer.closing:
                batches = self._assignment.batches
                busy = {tp for tp in revoked if tp[1] in batches.unacked(tp[0])}
                if clock.now() >= deadline and busy:
                    text = (
                        "group %s: handing over %r with unacknowledged records, which may be redelivered. "
                        "Call acknowledge(topic) as soon as a batch is handled"
                    )
                    log.warning(text, self.allocator.group_name, sorted(busy))
                    busy = set()
                if revoked - busy:
                    yield self._release(revoked - busy)
                else:
                    yield self._tasks.sleep_unless_closing(POLL_SECONDS)
        finally:
            self._is_revoking = False

    @gen.coroutine
    def _release(self, tps: set[TP]) -> Any:
        override = self._assignment.consume_override
        self._releasing = tps
        self._follow_topics(tps)
        yield override.flush({topic for topic, _ in tps})
        override.handed_over(tps)
        self.retained -= tps
        yield self.allocator.release(tps)
        self._releasing = set()
        # ``allocation`` has changed, and the group may have assigned some of the partitions to this member again.
        if not self._consumer.closing:
            self.allocator._on_rebalance()  # noqa: SLF001
