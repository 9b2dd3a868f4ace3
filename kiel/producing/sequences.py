"""Sequence numbers (KIP-98): by them brokers know a batch that comes again, or that one before it is missing.

A batch keeps its number, and the producer id that it was given with, for as long as an earlier try may have been
appended. If the broker refused it, so that nothing was appended, the numbers go to whatever is sent next.
"""
from kiel.producing.batch import NO_IDENTITY, NO_SEQUENCE

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Dict, Optional, Set, Tuple  # noqa: F401

    from kiel.producing.batch import Batch, Identity, Queue  # noqa: F401

_MASK = 0x7FFFFFFF

# What a broker says that has forgotten a producer, and appends nothing
_FORGOTTEN = "UNKNOWN_PRODUCER_ID"


class Sequences(object):
    """Numbers the batches of a producer whose id is ``identity``; None until it has one.

    :param is_on: whether batches are numbered at all
    :param is_needed: whether those fail that can't be

    ``lacks_identity`` says whether some wait for a producer id since ``begin_round``.
    """

    def __init__(self, is_on=True, is_needed=False):
        # type: (bool, bool) -> None
        self.is_on, self.is_needed, self.lacks_identity = is_on, is_needed, False
        self.identity = None  # type: Optional[Identity]

    def begin_round(self):
        # type: () -> None
        """Batches are about to be looked through for those that may be sent."""
        self.lacks_identity = False

    def number(self, queue, batch):
        # type: (Queue, Batch) -> bool
        """Give the batch a sequence number, unless it has one; False if it has to wait."""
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
        """Whether the queue's next batch goes on under the id that it has."""
        return queue.identity is not None

    def was_refused(self, queue, batch):
        # type: (Queue, Batch) -> None
        """The broker didn't append the batch; unless it may have before, its numbers are free again."""
        if batch.in_doubt:
            self.renew(queue)
        elif batch.sequence != NO_SEQUENCE:
            queue.sequence = batch.sequence

    def gave_up(self, queue, batch, is_refused):
        # type: (Queue, Batch, bool) -> None
        """The batch has failed for good; `is_refused`: this try has appended nothing."""
        self.renew(queue)

    def may_begin_anew(self, queue, batch, name):
        # type: (Queue, Batch, str) -> bool
        """The broker refuses the batch's number with the error of that `name`: whether it can go with another one."""
        self.renew(queue)
        self.forget(batch)
        return True

    def renew(self, queue):
        # type: (Queue) -> None
        """Have the partition's next new batch start at 0, under a producer id that it hasn't used."""
        if queue.identity is not None and queue.identity == self.identity:
            self.identity = None
        queue.identity = None

    def let_go(self, queue):
        # type: (Queue) -> None
        """The queue is dropped: one that takes its place begins at 0, under a producer id that it hasn't used."""
        self.renew(queue)

    def forget(self, batch):
        # type: (Batch) -> None
        """The batch has no number any more."""
        batch.identity, batch.sequence, batch.in_doubt = NO_IDENTITY, NO_SEQUENCE, False


class TransactionalSequences(Sequences):
    """Numbers the batches of transactions: all of them under one id and epoch, which another one follows in time.

    ``partitions`` are those that the transaction's coordinator knows of, and ``unknown`` those that it has to hear of
    before anything is sent there; with None it hears of them from the brokers that lead them (KIP-890). All are
    ``unknown`` while it ``is_held``: the transaction before may not be complete.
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
        """A transaction begins; `tells_partitions`: its coordinator has to hear of them from the producer."""
        self.partitions, self.unknown, self.is_held = set() if adds_partitions else None, set(), is_held

    def go_on(self):
        # type: () -> None
        """The transaction before is complete."""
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
        # (Before Kafka 2.5 no epoch follows this one, so it isn't given up without need.)
        if is_refused:
            self.was_refused(queue, batch)
        else:
            self.renew(queue)

    def may_begin_anew(self, queue, batch, name):
        # type: (Queue, Batch, str) -> bool
        # (Before Kafka 2.5 brokers forget a producer whose records are deleted.)
        if name != _FORGOTTEN or batch.in_doubt:
            return False
        self.forget(batch)
        queue.sequence = 0
        return True
