"""Hands over the partitions of a subclass that returns its own PartitionAllocator's ``allocation``.

The allocator alone moves a partition at once, so the new owner would repeat the batch that the old one is handling. As
in a GroupedConsumer, a member therefore reads a partition only while it has the owner znode. It releases that znode
once the partition's batch has ended and the subclass has committed. Until then, ``allocation`` still lists the
partition, because the subclass commits only those that it finds there.
"""

import collections
from collections.abc import Callable
from typing import Any

from tornado import gen

from kiel.coordination.offsets.paused_offsets import PausedOffsets
from kiel.coordination.standalone.commit_fence import CommitFence
from kiel.runtime import clock, escaping, futures
from kiel.zookeeper import membership
from kiel.zookeeper.transitions import HELD, STARTED
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.runtime.background_tasks import BackgroundTasks
lazy from kiel.type_aliases import TP
lazy from kiel.zookeeper import group_pause
lazy from kiel.zookeeper.allocator import PartitionAllocator

log = escaping.logger(__name__)

# How long a revoked partition waits for its batch to be acknowledged, and how often it checks
DRAIN_SECONDS = 30.0
POLL_SECONDS = 0.02


class AllocatorMember:
    """Drives the same state machine as a GroupedConsumer's ZookeeperMember.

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
        self.commit_fence = CommitFence(allocator)
        self._consumer = consumer
        self._tasks = tasks
        self._assignment = assignment
        self._follow = follow
        self._topics: set[str] = set()
        self._machine = membership.Membership(DRAIN_SECONDS)
        self._actions: collections.deque[membership.Action] = collections.deque()
        self._claim_ended = futures.Bell()
        self._alarm = clock.Alarm(lambda: consumer.loop, lambda: self._apply(self._machine.tick))
        self._paused_offsets = PausedOffsets(consumer, tasks, allocator)
        self._paused_offsets.follow()
        allocator.subclass_members.append(self)
        allocator.pause.consumers.append(self._delays_pause)

    @property
    def retained(self) -> frozenset[TP]:
        """The partitions that the subclass may commit, because this member holds their znodes."""
        return self._machine.partitions(*STARTED, "revoking")

    def readable(self, topic: str, partitions: list[int]) -> list[int]:
        """Return those of the allocated `partitions` that may have a reader. A draining one keeps it for its batch."""
        if topic not in self._topics:
            self._topics.add(topic)
            self.changed()
        readable = self._machine.partitions("owned") | self._unacknowledged(self._machine.partitions("draining"))
        return [each for each in partitions if (topic, each) in readable]

    @gen.coroutine
    def await_claims(self) -> Any:
        """Wait until no claim is in flight."""
        while self._machine.is_claiming and not self._consumer.closing:
            yield self._claim_ended.wait(membership.RETRY_SECONDS)

    # -- events

    def changed(self) -> None:
        """The assignment or the session has changed, or another member has released a partition."""
        wanted = frozenset(tp for tp in self.allocator.places if tp[0] in self._topics)
        if self._tasks.has_closed:
            # The allocator has outlived the consumer.
            wanted &= self.retained
        elif self._consumer.closing:
            wanted = self.retained
        self._paused_offsets.follow()
        # Consumers may share an allocator, which reports each deleted znode only once.
        awaited = self._machine.partitions("waiting", "claiming")
        self._apply(self._machine.update, self.allocator.link.session.state, wanted, awaited)

    def _unacknowledged(self, tps: frozenset[TP]) -> set[TP]:
        if self._tasks.has_closed:
            return set()
        batches = self._assignment.batches
        return {(topic, partition) for topic, partition in tps if partition in batches.unacked(topic)}

    def _running_work(self) -> str | None:
        return None if self._tasks.has_closed else self._assignment.describe_running_work()

    def _delays_pause(self) -> str | None:
        """Return what this member must finish before it confirms a pause, or None."""
        return self._running_work() or (group_pause.RELEASING if self._machine.partitions(*HELD) else None)

    def _is_drained(self) -> bool:
        if self.allocator.is_paused:
            return self._running_work() is None
        return not self._unacknowledged(self._machine.partitions("draining"))

    def _apply(self, event: Callable[..., membership.Actions], *details: Any) -> None:
        """Call one of the machine's event methods, and perform its actions.

        An action may complete immediately and cause the next event. The shared queue keeps all actions in order.
        """
        machine = self._machine
        machine.is_paused = self.allocator.is_paused
        self._actions.extend(event(clock.now(), *details))
        if machine.is_draining and self._is_drained():
            self._actions.extend(machine.drained(clock.now()))
        while self._actions:
            self._perform(self._actions.popleft())
        if self._consumer.closing:
            self._alarm.set(None)
            return
        # A loop ends its batch early for a withheld partition.
        self._assignment.fetcher.withhold(machine.partitions("draining"))
        self._alarm.set(clock.now() + POLL_SECONDS if machine.is_draining else machine.deadline)

    # -- actions

    def _perform(self, action: membership.Action) -> None:
        match action:
            case membership.Claim(tps):
                self._tasks.spawn(self._claim(tps))
            case membership.Adopt():
                # ``_claim`` also starts the partitions that it has confirmed, for which there is no action.
                pass
            case membership.Revoke(tps):
                self._tasks.spawn(self._revoke(tps))
            case membership.Release(tps):
                self._tasks.spawn(self._release(tps))
            case membership.Lose(tps, _):
                # Without their readers, the subclass has no old positions to commit in its next session.
                self._follow_topics(tps)
                self._assignment.consume_override.handed_over(tps)

    def _follow_topics(self, tps: frozenset[TP]) -> None:
        for topic in sorted({topic for topic, _ in tps}):
            self._follow(topic)

    @gen.coroutine
    def _claim(self, tps: frozenset[TP]) -> Any:
        claimed, unanswered = yield self.allocator.take(tps)
        self._apply(self._machine.claim_completed, claimed, unanswered)
        self._follow_topics(claimed)
        self._claim_ended.ring()

    @gen.coroutine
    def _revoke(self, tps: frozenset[TP]) -> Any:
        if unacknowledged := self._unacknowledged(tps):
            text = (
                "group %s: handing over %r with unacknowledged records, which may be redelivered. "
                "Call acknowledge(topic) as soon as a batch is handled"
            )
            log.warning(text, self.allocator.group_name, sorted(unacknowledged))
        override = self._assignment.consume_override
        if not self._tasks.has_closed:
            self._follow_topics(tps)
            yield override.flush({topic for topic, _ in tps})
        override.handed_over(tps)
        self._apply(self._machine.revoked, tps)

    @gen.coroutine
    def _release(self, tps: frozenset[TP]) -> Any:
        yield self.allocator.release(tps)
        self._apply(self._machine.released, tps)
        # ``allocation`` has changed.
        if not self._consumer.closing:
            self.allocator._on_rebalance()  # noqa: SLF001
