"""Divides a delivered batch into its acknowledged records and those that are delivered again."""

from kiel.consuming.partitions import taken_ahead
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.batch_tracker import DeliveredBatch
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.consuming.offsets.delivered_offsets import Runs
lazy from kiel.type_aliases import TP


class Redelivery:
    def __init__(self, client: Consumer, assignment: Assignment) -> None:
        self._client = client
        self._assignment = assignment
        self._fetcher = assignment.fetcher

    def is_unacked(self, batch: DeliveredBatch | None) -> bool:
        """Whether `batch` is still unacknowledged and may be redelivered."""
        if batch is None or self._client.closing:
            return False
        return self._assignment.batches.open.get(batch.topic) is batch

    def undo_delivery(self, topic: str) -> None:
        """Forget a batch that never reached the application. The caller has rewound its partitions."""
        for partition in self._assignment.batches.end(topic):
            reader = self._assignment.reader((topic, partition))
            if reader is not None and reader.position is not None:
                self._assignment.batches.rewind((topic, partition), reader.position)
        self._fetcher.wake()

    def give_back(self, topic: str, handled: int) -> dict[int, int]:
        """Redeliver the topic's unacknowledged batch, except for its first `handled` records.

        Returns {partition: next offset} for the handled records.
        """
        if self._assignment.batches.is_unread(topic):
            handled = 0
        batch = self._assignment.batches.open.get(topic)
        done, left = ({}, {}) if batch is None else batch.divide(handled, self._rewind_offset)
        self._redeliver(topic, left)
        return done

    def give_back_lost(self, batch: DeliveredBatch) -> bool:
        """Redeliver the batch of a failed or cancelled task, except for records that a transaction has committed.

        Returns whether any record remains.
        """
        _, left = batch.divide(0, self._rewind_offset)
        done = {}
        for partition, offset in (batch.transacted or {}).items():
            if partition in left:
                end, _ = batch.unacked[partition]
                resume = min(self._rewind_offset((batch.topic, partition), offset), end)
                if resume > left[partition]:
                    done[partition] = resume
        remains = any(offset < batch.unacked[partition][0] for partition, offset in (left | done).items())
        self._redeliver(batch.topic, left | done)
        self._assignment.acknowledge(batch.topic, done)
        return remains

    def give_back_rest(self, batch: DeliveredBatch, rest: Runs, is_kept: bool) -> None:
        """Acknowledge each partition's records before those of `rest`. Unless those are kept, fetch them again."""
        ends = {partition: end for partition, (end, _) in batch.unacked.items()}
        left: dict[int, int] = {}
        for partition, offsets in rest:
            if partition in ends and partition not in left:
                left[partition] = min(self._rewind_offset((batch.topic, partition), offsets[0]), ends[partition])
        done = {each: offset for each, offset in (ends | left).items() if offset != batch.first_offset(each)}
        ahead = taken_ahead.add(self._assignment.batches.taken_ahead.get(batch.topic, {}), batch.runs, rest, ends)
        self._redeliver(batch.topic, left, is_kept)
        self._assignment.batches.note_taken_ahead(batch.topic, ahead)
        self._assignment.acknowledge(batch.topic, done)

    def _redeliver(self, topic: str, left: dict[int, int], is_kept: bool = False) -> None:
        """End the topic's batch, and rewind to {partition: offset}. The readers stay if a call has kept the records."""
        held = self._assignment.batches.end(topic)
        for partition, offset in left.items():
            reader = self._assignment.assigned_reader((topic, partition))
            # A later offset reset takes precedence, but one that is still pending could skip retained records.
            if held[partition] in (reader.position, reader.progress.reset_from):
                if not is_kept:
                    reader.rewind(offset)
                self._assignment.batches.rewind((topic, partition), offset)
        self._fetcher.wake()

    def withdrawable_topics(self) -> list[str]:
        """Return the topics whose unread batch can be given back without a repeat, because its result becomes empty.

        Once code has read the result, compiled code may be handling it. The batch of a deleted topic stays too, because
        its records cannot be fetched again.
        """
        batches = self._assignment.batches.open.items()
        unread = [(topic, batch) for topic, batch in batches if batch.unread is not None and batch.unread.returns_list]
        return [topic for topic, batch in unread if not batch.was_read and topic in self._client.cluster.topics]

    def acknowledge_reached(self, topic: str) -> bool:
        """After a partial pass, acknowledge its records and return True. The loop may continue with the rest."""
        batch = self._assignment.batches.open.get(topic)
        unreached = {} if batch is None or batch.is_refused else batch.unreached()
        if batch is not None and unreached:
            self.acknowledge_first(batch, max(batch.finished, min(unreached)))
        return bool(unreached)

    def acknowledge_first(self, batch: DeliveredBatch, count: int) -> None:
        done, _ = batch.divide(count, self._rewind_offset)
        self._assignment.batches.finish(batch, count)
        self._assignment.acknowledge(batch.topic, done)

    def revoke_batch(self, topic: str) -> None:
        """End a removed topic's batch as ``drop`` does, so that no transaction commits its output without its offsets.

        ``drop`` follows at the revocation. Calling it now would discard the acknowledged offsets that the revocation
        commits. The readers are rewound, because the topic may be added again before then.
        """
        if not self._assignment.has_manual_commits:
            self.give_back(topic, 0)
            return
        unacked = self._assignment.batches.unacked(topic)
        ends = {(topic, partition): end for partition, (end, count) in unacked.items() if count}
        uncommitted = self._assignment.batches.revoke_batch(ends)
        revoked = self._assignment.batches.revoked.union(uncommitted)
        self.give_back(topic, 0)
        self._assignment.batches.keep_revoked(revoked)
        for tp, end in ends.items():
            self._assignment.positions.skip_committed(tp, min(end, uncommitted.get(tp, end)))

    def _rewind_offset(self, tp: TP, offset: int) -> int:
        return self._assignment.assigned_reader(tp).progress.rewind_offset(offset)
