"""Sequence numbers for idempotence (KIP-98), which let brokers detect duplicate and missing batches.

A batch keeps its sequence number and producer id while an earlier attempt may have been appended. If the broker
rejected it without appending anything, the next batch reuses its numbers.
"""
from kiel.producing.batch import NO_IDENTITY, NO_SEQUENCE

if False:  # type checking only: Python 2.7 has no typing module
    from typing import Dict, Optional, Set, Tuple  # noqa: F401

    from kiel.producing.batch import Batch, Identity, Queue  # noqa: F401

_MASK = 0x7FFFFFFF

# The broker has no state for the producer, and appended nothing.
_FORGOTTEN = "UNKNOWN_PRODUCER_ID"


class Sequences(object):
    """Assigns sequence numbers under ``identity``, which is None until the producer has an id.

    :param is_on: whether idempotence is enabled
    :param is_needed: whether batches fail if idempotence is unavailable

    ``lacks_identity`` is whether a batch has needed a producer id since ``begin_round``.
    """

    def __init__(self, is_on=True, is_needed=False):
        # type: (bool, bool) -> None
        self.is_on, self.is_needed, self.lacks_identity = is_on, is_needed, False
        self.identity = None  # type: Optional[Identity]

    def begin_round(self):
        # type: () -> None
        """Reset ``lacks_identity`` before the accumulator scans for ready batches."""
        self.lacks_identity = False

    def number(self, queue, batch):
        # type: (Queue, Batch) -> bool
        """Assign a sequence number unless the batch has one. Return False if it must wait."""
        if not self.is_on or batch.sequence != NO_SEQUENCE or not queue.takes_numbers:
            return True
        if not self._is_current(queue):
            if self.identity is None:
                self.lacks_identity = True
                return False
            queue.identity, queue.sequence = self.identity, 0
        assert queue.identity is not None
        batch.identity, batch.sequence = queue.identity, queue.sequence
        queue.sequence = (queue.sequence + batch.builder.count) & _MASK
        return True

    def _is_current(self, queue):
        # type: (Queue) -> bool
        """Whether the queue's producer id is valid for its next batch."""
        return queue.identity is not None

    def was_refused(self, queue, batch):
        # type: (Queue, Batch) -> None
        """Release a rejected batch's sequence numbers, unless an earlier attempt may have been appended."""
        if batch.in_doubt:
            self.renew(queue)
        elif batch.sequence != NO_SEQUENCE:
            queue.sequence = batch.sequence

    def gave_up(self, queue, batch, is_refused):
        # type: (Queue, Batch, bool) -> None
        """Handle a permanent failure. `is_refused` means that the last attempt appended nothing."""
        self.renew(queue)

    def may_begin_anew(self, queue, batch, name):
        # type: (Queue, Batch, str) -> bool
        """Handle the sequence error `name`. Return whether the batch can be retried with a new sequence number."""
        self.renew(queue)
        self.forget(batch)
        return True

    def renew(self, queue):
        # type: (Queue) -> None
        """Restart the partition's new batches at sequence 0, under a producer id that it has not used."""
        if queue.identity is not None and queue.identity == self.identity:
            self.identity = None
        queue.identity = None

    def let_go(self, queue):
        # type: (Queue) -> None
        """Handle a dropped queue: its replacement starts at sequence 0, under a producer id that it has not used."""
        self.renew(queue)

    def forget(self, batch):
        # type: (Batch) -> None
        """Clear the batch's producer id and sequence number."""
        batch.identity, batch.sequence, batch.in_doubt = NO_IDENTITY, NO_SEQUENCE, False


class TransactionalSequences(Sequences):
    """Assigns sequence numbers in transactions, where all partitions share the current producer id and epoch.

    ``partitions`` have been added to the transaction, and ``unknown`` must be added before their batches are sent.
    ``partitions`` is None if the leaders add them (KIP-890). While ``is_held``, the previous transaction may still be
    completing, and every partition counts as unknown.
    """

    def __init__(self):
        # type: () -> None
        super(TransactionalSequences, self).__init__(is_needed=True)
        self.partitions = None  # type: Optional[Set[Tuple[str, int]]]
        self.unknown, self.is_held = set(), False  # type: Set[Tuple[str, int]], bool
        # {(topic, partition): (identity, next number)} of queues that were dropped
        self._dropped = {}  # type: Dict[Tuple[str, int], Tuple[Identity, int]]

    def begin(self, adds_partitions, is_held):
        # type: (bool, bool) -> None
        """Start a transaction. `adds_partitions` is whether the producer must send AddPartitionsToTxn."""
        self.partitions, self.unknown, self.is_held = set() if adds_partitions else None, set(), is_held

    def go_on(self):
        # type: () -> None
        """Release held batches once the previous transaction has completed."""
        self.unknown, self.is_held = set(), False

    def number(self, queue, batch):
        # type: (Queue, Batch) -> bool
        tp = queue.topic, queue.partition
        if self.is_held or self.partitions is not None and tp not in self.partitions:
            self.unknown.add(tp)
            return False
        if queue.identity is None and tp in self._dropped:
            queue.identity, queue.sequence = self._dropped.pop(tp)
        return super(TransactionalSequences, self).number(queue, batch)

    def _is_current(self, queue):
        # type: (Queue) -> bool
        return self.identity is not None and queue.identity == self.identity

    def let_go(self, queue):
        # type: (Queue) -> None
        if queue.identity is not None and queue.identity == self.identity:
            self._dropped[queue.topic, queue.partition] = queue.identity, queue.sequence

    def gave_up(self, queue, batch, is_refused):
        # type: (Queue, Batch, bool) -> None
        # Keep the epoch if possible: Kafka before 2.5 cannot bump it.
        if is_refused:
            self.was_refused(queue, batch)
        else:
            self.renew(queue)

    def may_begin_anew(self, queue, batch, name):
        # type: (Queue, Batch, str) -> bool
        # Before Kafka 2.5, brokers lose a producer's state when its records are deleted.
        if name != _FORGOTTEN or batch.in_doubt:
            return False
        self.forget(batch)
        queue.sequence = 0
        return True
