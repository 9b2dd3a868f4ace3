"""Sequence numbers for idempotence (KIP-98), which let brokers detect duplicate and missing batches.

A batch keeps its producer id, epoch and sequence number while an earlier attempt may have been appended. If the broker
rejected it without appending anything, the next batch reuses its numbers. After any other failure, the partition
continues under a higher epoch (KIP-360), and the broker then rejects delayed requests of the old one.
"""

from kiel.producing.batch import NO_SEQUENCE
lazy from kiel.producing.batch import Identity, ProducerBatch, Queue
lazy from kiel.type_aliases import TP

_MASK = 0x7FFFFFFF
_MAX_EPOCH = 0x7FFF

# The broker has no state for the producer, and appended nothing.
_UNKNOWN_PRODUCER = "UNKNOWN_PRODUCER_ID"
_OUT_OF_ORDER = "OUT_OF_ORDER_SEQUENCE_NUMBER"


class SequenceNumbers:
    """Assigns sequence numbers. A partition starts under ``identity``, which is None until the producer has an id.

    Brokers track an idempotent producer's epoch per partition, so each partition bumps its own without a request.

    :param is_on: whether idempotence is enabled
    :param is_needed: whether batches fail if idempotence is unavailable

    ``lacks_identity`` is whether a batch has needed a producer id since ``begin_round``.
    """

    can_bump_epoch = True

    def __init__(self, is_on: bool = True, is_needed: bool = False) -> None:
        self.is_on = is_on
        self.is_needed = is_needed
        self.lacks_identity = False
        self.identity: Identity | None = None
        # {(topic, partition): (identity, next number)} of queues that were dropped
        self._dropped: dict[TP, tuple[Identity, int]] = {}

    def begin_round(self) -> None:
        """Reset ``lacks_identity`` before the accumulator scans for ready batches."""
        self.lacks_identity = False

    def number(self, queue: Queue, batch: ProducerBatch) -> bool:
        """Assign a sequence number unless the batch has one. Return False if it must wait."""
        if not self.is_on or batch.sequence != NO_SEQUENCE or not queue.supports_sequences:
            return True
        if queue.identity is None and (queue.topic, queue.partition) in self._dropped:
            queue.identity, queue.sequence = self._dropped.pop((queue.topic, queue.partition))
        if not self._is_current(queue):
            if self.identity is None:
                self.lacks_identity = True
                return False
            queue.identity = self.identity
            queue.sequence = 0
        assert queue.identity is not None
        batch.identity = queue.identity
        batch.sequence = queue.sequence
        queue.sequence = (queue.sequence + len(batch.waiters)) & _MASK
        return True

    def _is_current(self, queue: Queue) -> bool:
        """Whether the queue's producer id is valid for its next batch."""
        return queue.identity is not None

    def continues(self, queue: Queue) -> bool:
        """Whether the queue's next batch will continue its current sequence."""
        return self.is_on and queue.supports_sequences and self._is_current(queue)

    def release(self, queue: Queue, batch: ProducerBatch) -> None:
        """Reuse a rejected batch's sequence numbers, or else end the sequence."""
        if not self._rewind(queue, batch, batch.sequence):
            self.renew(queue, batch)

    def _rewind(self, queue: Queue, batch: ProducerBatch, sequence: int) -> bool:
        """Renumber a batch and its successors from `sequence`. Return False if any may have been appended."""
        batches = [batch] + queue.successors(batch)
        if batch.identity != queue.identity or any(each.in_doubt for each in batches):
            return False
        queue.sequence = sequence
        for each in batches:
            each.clear_sequence()
        return True

    def abandon(self, queue: Queue, batch: ProducerBatch, is_rejected: bool) -> None:
        """Handle a permanent failure. `is_rejected` means that it was a result other than a sequence error."""
        if batch.sequence == NO_SEQUENCE:
            return
        # Keep the epoch if possible: transactional producers cannot bump it before Kafka 2.5.
        if not is_rejected or queue.unresolved or not self._rewind(queue, batch, batch.sequence):
            self.renew(queue, batch)

    def may_be_duplicate(self, queue: Queue, batch: ProducerBatch, name: str) -> bool:
        """Whether the sequence error `name` can mean that the broker has this batch and a later one."""
        is_in_sequence = name == _OUT_OF_ORDER and batch.identity == queue.identity
        return is_in_sequence and any(each.in_doubt for each in queue.successors(batch))

    def restart(self, queue: Queue, batch: ProducerBatch, name: str, now: float) -> bool:
        """Handle the sequence error `name`. Return whether the batch can be retried with a new sequence number."""
        # A new epoch fixes only a gap in the sequence. Any other error means that the broker refuses the producer id.
        is_gap = name in (_UNKNOWN_PRODUCER, _OUT_OF_ORDER) and batch.sequence > 0
        if not is_gap and batch.identity == queue.identity:
            self._discard_id(queue)
        self.renew(queue, batch)
        batch.clear_sequence()
        return True

    def renew(self, queue: Queue, batch: ProducerBatch) -> None:
        """End the sequence that `batch` belongs to. Successors that may have been appended keep their numbers."""
        for each in queue.successors(batch):
            if not each.is_pinned:
                each.clear_sequence()
        if batch.identity == queue.identity:
            self._bump_epoch(queue)

    def _bump_epoch(self, queue: Queue) -> None:
        """Restart the partition's new batches at sequence 0, under a higher epoch."""
        assert queue.identity is not None
        if queue.identity.epoch < _MAX_EPOCH:
            queue.identity = queue.identity._replace(epoch=queue.identity.epoch + 1)
            queue.sequence = 0
        else:
            self._discard_id(queue)

    def _discard_id(self, queue: Queue) -> None:
        """Restart the partition's new batches at sequence 0, under a producer id that it has not used."""
        if queue.identity and self.identity and queue.identity.producer_id == self.identity.producer_id:
            self.identity = None
        queue.identity = None

    def forget(self, queue: Queue) -> None:
        """Handle the removal of an idle queue. Keep an unused epoch, which has yet to fence delayed requests."""
        if queue.identity is not None and queue.identity.epoch > 0 and queue.sequence == 0:
            self._dropped[queue.topic, queue.partition] = queue.identity, 0
        self._discard_id(queue)

    def invalidate(self, topics: set[str] | None) -> None:
        """Start no more partitions under the producer id, because the cluster may have been replaced.

        `topics` were recreated and have sequence numbers. It is None if the cluster id has changed.
        """
        self.identity = None
        if topics is None:
            self._dropped.clear()


class TransactionalSequenceNumbers(SequenceNumbers):
    """Assigns sequence numbers in transactions, where all partitions share the current producer id and epoch.

    ``partitions`` have been added to the transaction, and ``unknown`` must be added before their batches are sent.
    ``partitions`` is None if the leaders add them (KIP-890). While ``is_held``, the previous transaction may still be
    completing, and every partition counts as unknown. The topics in ``recreated`` need a new epoch.
    """

    can_bump_epoch = False

    def __init__(self) -> None:
        super().__init__(is_needed=True)
        self.partitions: set[TP] | None = None
        self.unknown: set[TP] = set()
        self.is_held: bool = False
        self.recreated: set[str] = set()

    def begin(self, adds_partitions: bool, is_held: bool) -> None:
        """Start a transaction. `adds_partitions` is whether the producer must send AddPartitionsToTxn."""
        self.partitions = set() if adds_partitions else None
        self.unknown = set()
        self.is_held = is_held

    def resume(self) -> None:
        """Release held batches once the previous transaction has completed."""
        self.unknown = set()
        self.is_held = False

    def number(self, queue: Queue, batch: ProducerBatch) -> bool:
        tp = queue.topic, queue.partition
        if self.is_held or self.partitions is not None and tp not in self.partitions:
            self.unknown.add(tp)
            return False
        if queue.topic in self.recreated:
            self.identity = None
        return super().number(queue, batch)

    def _is_current(self, queue: Queue) -> bool:
        return self.identity is not None and queue.identity == self.identity

    def forget(self, queue: Queue) -> None:
        if queue.identity is not None and queue.identity == self.identity:
            self._dropped[queue.topic, queue.partition] = queue.identity, queue.sequence

    def invalidate(self, topics: set[str] | None) -> None:
        # A transaction on other topics can finish: a coordinator commits nothing under an id that it did not issue.
        if topics is None:
            super().invalidate(None)
        else:
            self.recreated |= topics

    def _bump_epoch(self, queue: Queue) -> None:
        # Only the coordinator can, after the transaction has been aborted.
        if queue.identity == self.identity:
            self.identity = None
        queue.identity = None

    def restart(self, queue: Queue, batch: ProducerBatch, name: str, now: float) -> bool:
        # Before Kafka 2.5, brokers lose a producer's state when its records are deleted. Restarting at 0 reuses
        # sequence numbers: if a delayed request took them first, the broker would acknowledge this batch as its
        # duplicate.
        return name == _UNKNOWN_PRODUCER and now >= queue.delayed_until and self._rewind(queue, batch, 0)
