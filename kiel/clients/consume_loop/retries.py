"""When a loop retries its failed records, and in which batches.

Their partitions are held until the retry is due. It then precedes all other records, and never shares their batch.
"""

import collections
import heapq
import itertools

from kiel import clock
from kiel.clients import internal_api
from kiel.clients.consume_loop.batch_size import MAX_SECONDS
from kiel.consuming.partition_hold import PartitionHold
from kiel.exc import Retry

if False:  # Python 2.7 has no typing module.
    from typing import Any, Iterable, Iterator, List  # noqa: F401

    from kiel.clients.consume_loop.failures import Failures  # noqa: F401
    from kiel.clients.consumer import BaseConsumer  # noqa: F401
    from kiel.consuming.consumer_interface import CallOffsets  # noqa: F401
    from kiel.consuming.delivery import Delivery  # noqa: F401
    from kiel.consuming.partition import PartitionReader  # noqa: F401

# After this many failed calls in a row, the cause is probably an outage, and all partitions share one backoff.
OUTAGE_FAILURES = 3

# A batch is halved from this attempt on. Most failures are transient, so the first retry takes all of it.
HALVING_ATTEMPT = 2

# `earliest` is the time that the handler has asked for with kiel.Retry.
_Waiting = collections.namedtuple("_Waiting", "due number earliest holds")


def requested_seconds(error):
    # type: (Exception) -> float
    return error.after_ms / 1000.0 if isinstance(error, Retry) else 0.0


class Retries(object):
    """``taken`` has the readers of the current batch if that is a retry, and is otherwise empty."""

    def __init__(self, consumer, topic, failures):
        # type: (BaseConsumer[Any], str, Failures) -> None
        self._assignment = internal_api.assignment(consumer)
        self._fetcher = self._assignment.fetcher
        self._tasks = internal_api.tasks(consumer)
        self._topic = topic
        self._failures = failures
        self._waiting = []  # type: List[_Waiting]  # a heap
        self._numbers = itertools.count()
        self._due = []  # type: List[PartitionReader]  # of the next retry
        self.taken = []  # type: List[PartitionReader]
        self._failed_in_a_row = 0
        self._not_before = 0.0
        self._alarm = clock.Alarm(consumer.loop, self.release_next)

    # -- the next batch

    def seconds_until_due(self):
        # type: () -> float
        if not self._waiting:
            return float("inf")
        return float(max(self._waiting[0].due, self._not_before) - clock.now())

    def release_next(self):
        # type: () -> None
        """Release one retry when it is due. One that is paused or must be fetched again delays no other."""
        while self._waiting and not any(map(_has_records, self._due)):
            seconds = self.seconds_until_due()
            if seconds > 0:
                self._alarm.set_in(seconds)
                return
            holds = [each for each in heapq.heappop(self._waiting).holds if each.reader.hold is each]
            self._due = [each.reader for each in holds]
            for hold in holds:
                hold.end()

    def turn(self, delivery):
        # type: (Delivery) -> Iterator[PartitionReader]
        """Yield the readers of one retry, or else those without a failed record."""
        failed = self._failures.by_partition
        delivery.quotas = None
        self.taken = [each for each in self._due if each.partition in failed and _has_records(each)]
        if not self.taken:
            for reader in self._fetcher.turn(self._topic):
                if reader.partition not in failed:
                    yield reader
                elif not delivery.values:
                    self.taken = [reader]
                    break
        if self.taken:
            self._alarm.set(None)
            delivery.quotas = {each: failed[each.partition].retry_size for each in self.taken}
            for reader in self.taken:
                yield reader

    # -- its outcome

    def succeeded(self):
        # type: () -> None
        """A call of the handler has succeeded."""
        if self._failed_in_a_row >= OUTAGE_FAILURES:
            self._not_before = 0.0
            if self.taken:
                # The outage is over, and so is the reason for the other backoffs.
                self._waiting = sorted(each._replace(due=each.earliest) for each in self._waiting)
        self._failed_in_a_row = 0

    def batch_ended(self):
        # type: () -> None
        """The other half of a divided batch is due as soon as the first has succeeded."""
        for reader in self.taken:
            self._failures.advance(reader)
        self.taken = []
        self._failures.discard_resolved()
        self._due = [each for each in self._due if each.partition in self._failures.by_partition]

    def schedule(self, offsets, error, seconds):
        # type: (CallOffsets, Exception, float) -> float
        """Hold the partitions of a failed call, whose batch took `seconds`. Return the pause for the whole loop."""
        attempts = self._failures.attempts(offsets)
        now = clock.now()
        earliest = now + requested_seconds(error)
        due = max(earliest, now + self._tasks.backoff(attempts - 1))
        for partitions in self._divide(list(offsets), attempts):
            holds = list(self._hold(partitions, offsets))
            heapq.heappush(self._waiting, _Waiting(due, next(self._numbers), earliest, holds))
        if attempts > 1:
            # No fetch reports the lag of a held partition.
            self._fetcher.end_offsets.keep_refreshing()

        self._failed_in_a_row += 1
        pause = 0.0
        if self._failed_in_a_row >= OUTAGE_FAILURES:
            pause = self._tasks.backoff(self._failed_in_a_row - OUTAGE_FAILURES)
        was_due = bool(self.taken) and self.taken[0] in self._due
        if not was_due:
            return pause
        # A record that fails again says nothing about the others, so only retries wait. Slow ones must also leave
        # the other partitions time.
        self._not_before = now + max(pause, min(seconds, MAX_SECONDS))
        self._due = []
        return 0.0

    def _divide(self, partitions, attempts):
        # type: (List[int], int) -> List[List[int]]
        """Halve a batch by its partitions, and that of one partition by its records."""
        if attempts < HALVING_ATTEMPT or not partitions:
            return [partitions]
        if len(partitions) == 1:
            self._failures.halve(partitions[0])
            return [partitions]
        middle = len(partitions) // 2
        return [partitions[:middle], partitions[middle:]]

    def _hold(self, partitions, offsets):
        # type: (Iterable[int], CallOffsets) -> Iterator[PartitionHold]
        """A partition may have been revoked, or moved past its failed records."""
        for partition in partitions:
            reader = self._assignment.reader((self._topic, partition))
            if reader is None or reader.position is None or reader.position > offsets[partition][-1]:
                continue
            if reader.hold is None:
                hold = PartitionHold(self._fetcher, reader)
                hold.block()
                yield hold

    def stop(self):
        # type: () -> None
        """Leave the partitions to the topic's next caller."""
        self._alarm.stop()
        while self._waiting:
            for hold in self._waiting.pop().holds:
                hold.end()


def _has_records(reader):
    # type: (PartitionReader) -> bool
    return bool(reader.buffer.size and reader.can_deliver)
