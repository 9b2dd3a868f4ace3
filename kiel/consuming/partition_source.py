"""What decides which partitions a consumer reads, and where they start."""

from collections.abc import Collection
from typing import Any

lazy from tornado.concurrent import Future

from kiel.consuming.fetching.starvation_warning import StarvationWarning
from kiel.consuming.offer import DROPPED_LOOP, ENDED_TASK, STOPPED_LOOP
from kiel.runtime import escaping
from kiel.runtime.log_once import INTERVAL_SECONDS, LogOnce
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.batch_tracker import DeliveredBatch
lazy from kiel.consuming.consume_call import ConsumeCall
lazy from kiel.consuming.offsets.delivered_offsets import Runs
lazy from kiel.consuming.starting_partitions import Start

log = escaping.logger(__name__)


class PartitionSource:
    """A call's view of the consumer group, or of whatever else decides which partitions are read and where they start.

    This base class leaves both to the owner of the Assignment. A topic of None means any topic. ``early_seeks`` is
    {topic: {partition: offset}} for partitions that are not assigned yet.
    """

    group: Any = None  # the GroupContext that commits its offsets

    def __init__(self, assignment: Assignment) -> None:
        self.assignment = assignment
        self.starvation = StarvationWarning(assignment.fetcher)
        self.early_seeks: dict[str, dict[int, int]] = {}
        self.redeliveries = LogOnce(log, INTERVAL_SECONDS)

    @property
    def has_assignment(self) -> bool:
        """Whether the consumer's partitions are known."""
        return True

    def has_started(self, topic: str) -> bool:
        """Whether the topic's partitions have readers, as far as they exist and are assigned."""
        return True

    def connected(self) -> None:
        """The consumer has its first metadata."""

    def allocation(self) -> dict[str, list[int]]:
        """Return the default value of the consumer's ``allocation``."""
        return self.assignment.partitions()

    def is_subscribed(self, topic: str) -> bool:
        """Whether a call without a topic may deliver this topic's records, if it has any."""
        return True

    def check_subscribed(self, topic: str) -> None:
        """Raise UsageError unless partitions of this topic, which has none assigned, may be assigned later."""

    def possible_partitions(self, topic: str) -> Collection[int]:
        """Return the topic's known partitions that could be assigned to this consumer."""
        return self.assignment.fetcher.readers.get(topic, ())

    def wanted(self, topic: str) -> list[int]:
        """Return the topic's partitions that this consumer reads, or will read once the topic starts."""
        return list(self.assignment.fetcher.readers.get(topic, ()))

    def check_call(self, topic: str | None, start: Start) -> None:
        """Raise if a call with these arguments is not allowed now."""

    def use_topic(self, topic: str) -> None:
        """The application seeks or commits the topic."""

    def look_up_before_check(self, topic: str | None) -> Future[None] | None:
        """Return a Future of the topic's metadata if ``check_topic`` must wait for it, or None."""
        return None

    def restart(self, topic: str | None) -> bool:
        """Determine the offsets of a topic, or of all, again. Return False if that is not possible."""
        return False

    def prepare(self, topic: str | None, start: Start, deadline: float) -> Future[None] | None:
        """Return a Future that a call must await before it looks for records, or None."""
        return None

    def poll(self, topic: str | None, has_records: bool) -> None:
        """A call is about to take records, or to wait for some. Raise any error that it must report."""

    def raises_deletion(self, topic: str) -> bool:
        """Whether a call for any topic raises the error for this deleted topic, instead of logging it."""
        return True

    def batch_limit(self, topic: str | None) -> int | None:
        """Return the most records that the application can handle in time, or None if it has always kept up."""
        return None

    def batch_delivered(self, topic: str, count: int) -> None:
        """A call is returning `count` records."""

    def batch_ended(self, topic: str, is_handled: bool) -> None:
        """The topic's batch, if it has one, is about to be acknowledged or given back."""

    def give_back_untaken(self, topic: str, call: ConsumeCall | None = None) -> None:
        """If the application has received the topic's batch but not taken all of it, acknowledge only what it has.

        The next `call` may keep the rest.
        """
        assignment = self.assignment
        batch = assignment.batches.open.get(topic)
        if batch is None or batch.unread is not None or batch.is_refused:
            return
        failure = batch.task_failure
        if failure is not None:
            self.batch_ended(topic, is_handled=False)
            if assignment.redelivery.give_back_lost(batch):
                self._warn(ENDED_TASK[failure], topic)
            return
        untaken = {index: value for index, value in batch.untaken().items() if index >= batch.finished}
        if not untaken:
            if batch.has_open_loop:
                batch.report_if_dropped(self._report_lost, batch, batch.unacked_runs())
            return
        rest = batch.runs_at(untaken)
        count = sum(len(offsets) for partition, offsets in rest if partition in batch.unacked)
        if count:
            self._warn(STOPPED_LOOP, topic, count)
        # A loop that took nothing would spin without the fetch.
        has_progressed = len(untaken) < sum(len(offsets) for _, offsets in batch.runs)
        is_kept = call is not None and has_progressed and call.keep_rest(batch, list(untaken.values()), rest)
        self.batch_ended(topic, is_handled=False)
        assignment.redelivery.give_back_rest(batch, rest, is_kept)

    def _report_lost(self, batch: DeliveredBatch, acknowledged: Runs, unreached: Collection[int]) -> None:
        """Warn of the acknowledged records that a loop has not reached, unless a seek has returned to them."""
        records = {(partition, offset) for partition, offsets in acknowledged for offset in offsets}
        count = 0
        for partition, offsets in batch.runs_at(unreached):
            reader = self.assignment.reader((batch.topic, partition))
            position = float("inf") if reader is None else reader.position or 0
            count += sum(offset < position and (partition, offset) in records for offset in offsets)
        if count:
            self._warn(DROPPED_LOOP, batch.topic, count, "give_back(topic)")

    def _warn(self, text: str, topic: str, *details: object) -> None:
        self.redeliveries.warning(text, "topic " + topic, *details, "acknowledge(topic)", key=(text, topic))

    def barrier(self) -> Future[None] | None:
        """Return a Future to await before delivery because it may revoke partitions, or None."""
        return None

    def poll_ended(self, topic: str | None) -> None:
        """A call has returned, raised or been cancelled."""

    def has_assignment_of(self, topic: str | None) -> bool:
        """Like ``has_assignment``, for a call that requests this topic, or any topic if it is None."""
        return self.has_assignment

    def may_acknowledge(self, topic: str | None) -> bool:
        """Whether the caller of ``acknowledge`` can know that the last batch was handled."""
        return True

    def batches_to_acknowledge(self, topic: str | None) -> list[str]:
        """Return the topics whose batches ``acknowledge(topic)`` ends."""
        return list(self.assignment.batches.open) if topic is None else [topic]

    def acknowledged(self) -> None:
        """The application has acknowledged or given back a batch."""

    def seek_unassigned(self, topic: str, partition: int, offset: int) -> bool:
        """Keep `offset` for a partition that will be assigned later. Return False if that is not possible."""
        return False

    def committable(self) -> dict[str, dict[int, int]] | None:
        """During an automatic commit through an override, return the offsets that are safe to store; otherwise None."""
        return None
