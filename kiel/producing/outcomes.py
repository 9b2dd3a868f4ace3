"""Delivery reports: resolves the Futures of finished records, and logs failures."""
import collections
import sys

from kiel import clock, escaping, futures
from kiel.exc import ProduceError, TransactionAbortedError, error_name, partition_name, text_of
from kiel.log_once import INTERVAL_SECONDS, LogOnce
from kiel.producing.flush_counter import FlushCounter

log = escaping.logger(__name__)

# So many Futures take half a millisecond, with what waits for them.
_FUTURES_PER_STEP = 500

_MORE_FAILED = "%s: %d more records failed: %s"

# Futures cannot be cancelled on Python 2.7.
_ALREADY_DONE = ()
if sys.version_info >= (3,):
    from asyncio import InvalidStateError as _ALREADY_DONE


class Tally(object):
    """Stands in for the Futures of all records of one produce_many; no more are taken when it ``is_over``.

    ``bell`` wakes the call.
    """

    __slots__ = ("taken", "acknowledged", "failed", "error", "is_over", "is_cancelled", "bell")

    def __init__(self):
        self.taken = self.acknowledged = self.failed = 0
        self.error, self.is_over, self.is_cancelled = None, False, False
        self.bell = futures.Bell()

    def acknowledge(self, count):
        self.acknowledged += count
        if self.acknowledged + self.failed == self.taken:
            self.bell.ring()

    def result_ended(self, future):
        if future.cancelled():
            self.is_over = self.is_cancelled = True
            self.bell.ring()


class Outcomes(object):
    """``unsent`` is the FlushCounter of the unfinished records. Its generations are the accumulator's.

    The functions in ``on_reported`` are called after each report, since buffer space may be free; ``on_failure`` is
    None, or a function that is called with the cause when some fail, and returns the one to report.

    :param client: the producer
    :param metadata: the class of what the Future of an acknowledged record gives
    :param counts: a ProducerCounts
    """

    def __init__(self, client, metadata, counts):
        self.unsent = FlushCounter()
        self.on_reported, self.on_failure = [], None
        self._client, self._metadata, self._counts = client, metadata, counts
        # {(partition's name, failure): (when it may be logged again, records since)}, the oldest first
        # If the log goes to a topic that fails, each line would otherwise be the next failed record.
        self._log_once = LogOnce(log, INTERVAL_SECONDS)
        self._count_alarm = clock.Alarm(lambda: client.loop, self._log_due_counts)
        # Outcomes of records whose Futures don't know of it yet.
        self._ended = collections.deque()

    def settle(self, outcomes):
        """Count, log and report the Outcomes.

        Reporting in steps keeps the event loop responsive, and lets the first callers produce again sooner.
        """
        for each in outcomes:
            if each.error is None:
                self._counts.acknowledged(each.topic, each.partition, len(each.waiters))
            else:
                self._counts.failed(each.topic, each.partition, len(each.waiters), error_name(each.error))
                self.log_failure(len(each.waiters), each.topic, each.partition, each.error)
        self._ended.extend(outcomes)
        if outcomes:
            self._report()

    def _report(self):
        resolved = 0
        while self._ended and resolved < _FUTURES_PER_STEP:
            each = self._ended.popleft()
            if each.waiters[0].__class__ is not Tally:
                if len(each.waiters) > _FUTURES_PER_STEP:
                    each, others = each.split(_FUTURES_PER_STEP)
                    self._ended.appendleft(others)
                resolved += len(each.waiters)
            if each.error is not None:
                self.reject(each.waiters, each.topic, each.partition, each.error, each.is_record_at_fault)
            else:
                self._acknowledge(each)
            self.unsent.reduce(each.generation, len(each.waiters))
        if self._ended:
            self._client.loop.add_callback(self._report)
        for listener in self.on_reported:
            listener()

    def _acknowledge(self, outcome):
        waiters = outcome.waiters
        if waiters[0].__class__ is Tally and waiters.count(waiters[0]) == len(waiters):
            waiters[0].acknowledge(len(waiters))
            return
        timestamps = outcome.timestamps if outcome.append_time < 0 else [outcome.append_time] * len(waiters)
        offset = outcome.offset
        for waiter, timestamp in zip(waiters, timestamps):
            if waiter.__class__ is Tally:
                waiter.acknowledge(1)
            else:
                # Calling the class would cost a burst of records 2% more instructions.
                result = tuple.__new__(self._metadata, (outcome.topic, outcome.partition, offset, timestamp))
                try:
                    waiter.set_result(result)
                except _ALREADY_DONE:  # The application has cancelled it.
                    pass
            if offset >= 0:
                offset += 1

    # -- records that end elsewhere

    def refuse(self, waiters, topic, partition, cause, is_record_at_fault):
        """They were not sent, and won't be."""
        self.count_refused(len(waiters), cause)
        self._warn("cannot be sent", len(waiters), topic, partition, cause)
        self.reject(waiters, topic, partition, cause, is_record_at_fault, False)

    def count_refused(self, count, cause):
        """So many records were never put into a batch."""
        self._counts.refused[error_name(cause)] += count

    def log_failure(self, count, topic, partition, cause):
        self._warn("were not acknowledged", count, topic, partition, cause)

    def _warn(self, what, count, topic, partition, cause):
        if isinstance(cause, TransactionAbortedError):
            # The transaction's owner receives this error.
            return
        key = partition_name(topic, partition), text_of(cause)
        more = self._log_once.admit(key, count)
        if more is None:
            self._schedule_counts()
            return
        since = ", plus %d since the last warning" % more if more else ""
        log.warning("%s: %d records %s%s: %s", key[0], count, what, since, key[1])

    def _schedule_counts(self):
        # A BlockingProducer's records can fail before its producer has an event loop.
        if not (self._count_alarm.is_set or self._client.closing or self._client.loop is None):
            self._count_alarm.set_in(INTERVAL_SECONDS)

    def _log_due_counts(self):
        """Log the counts that no further failure has reported, so that they do not wait for close()."""
        for key, more in self._log_once.take_suppressed():
            if self._log_once.admit(key, more) is None:
                self._schedule_counts()
            else:
                log.warning(_MORE_FAILED, key[0], more, key[1])

    def log_suppressed(self):
        """Log what was only counted so far, because the producer closes."""
        self._count_alarm.stop()
        for (name, failure), more in self._log_once.take_suppressed():
            log.warning(_MORE_FAILED, name, more, failure)

    def reject(self, waiters, topic, partition, cause, is_record_at_fault, were_sent=True):
        if self.on_failure is not None:
            cause = self.on_failure(cause)
        for waiter in waiters:
            if waiter.__class__ is Tally:
                waiter.failed += 1
                waiter.error = waiter.error or ProduceError(topic, partition, cause, was_sent=were_sent)
                waiter.is_over = waiter.is_over or not is_record_at_fault
                waiter.bell.ring()
            elif not waiter.done():
                # One error each: a traceback grows on it wherever it is raised.
                waiter.set_exception(ProduceError(topic, partition, cause, was_sent=were_sent))
                # The failure is logged, so an unawaited Future need not log it again.
                waiter.exception()

    def report_all(self):
        """Report all remaining Outcomes immediately."""
        while self._ended:
            self._report()
