"""What has become of records, told to those who wait for them."""
import collections
import logging

from kiel import clock, futures
from kiel.exc import ProduceError, TransactionAbortedError, error_name, partition_name, text_of

log = logging.getLogger(__name__)

# The same failure is logged again no sooner than this, and counted meanwhile: where a topic that refuses them gets the
# log itself, each line would be the next record that fails.
SAY_AGAIN_SECONDS = 10.0

# So many different failures are kept in mind.
MOST_SAID = 1000

# So many Futures take half a millisecond, with what waits for them.
_TOLD_AT_A_TIME = 500


class Tally(object):
    """Stands in for the Futures of all records of one produce_many; no more are taken when it ``is_over``."""

    __slots__ = ("taken", "acknowledged", "failed", "error", "is_over", "is_cancelled")

    def __init__(self):
        self.taken = self.acknowledged = self.failed = 0
        self.error, self.is_over, self.is_cancelled = None, False, False

    def result_ended(self, future):
        if future.cancelled():
            self.is_over = self.is_cancelled = True


class Outcomes(object):
    """``unsent`` is {generation of the accumulator: number of its records of which nothing has become yet}.

    ``progress`` rings whenever records have ended, or a line of the Intake has moved. The functions in ``on_told`` are
    called after some were told: there may be room for others; ``on_failure`` is None, or a function that is called with
    the cause when some fail, and gives the one to tell.

    :param client: the producer
    :param metadata: the class of what the Future of an acknowledged record gives
    :param counts: a ProducerCounts
    """

    def __init__(self, client, metadata, counts):
        self.unsent = collections.defaultdict(int)
        self.progress, self.on_told, self.on_failure = futures.Bell(), [], None
        self._client, self._metadata, self._counts = client, metadata, counts
        # {(partition's name, failure): (when it may be said again, records since)}, the oldest first
        self._said = collections.OrderedDict()
        # Outcomes of records whose Futures don't know of it yet.
        self._ended = collections.deque()

    def settle(self, outcomes):
        """Tell those who wait for records what has become of them.

        Some at a time: so the loop isn't held for long, and the first of them have sent more while others are told.
        """
        for each in outcomes:
            if each.error is None:
                self._counts.acknowledged(each.topic, each.partition, len(each.waiters))
            else:
                self._counts.failed(each.topic, each.partition, len(each.waiters), error_name(each.error))
                self.log_failure(len(each.waiters), each.topic, each.partition, each.error)
        self._ended.extend(outcomes)
        if outcomes:
            self._tell()

    def _tell(self):
        told = 0
        while self._ended and told < _TOLD_AT_A_TIME:
            each = self._ended.popleft()
            if each.waiters[0].__class__ is not Tally:
                if len(each.waiters) > _TOLD_AT_A_TIME:
                    each, others = each.split(_TOLD_AT_A_TIME)
                    self._ended.appendleft(others)
                told += len(each.waiters)
            self.count_off(each.generation, len(each.waiters))
            if each.error is not None:
                self.reject(each.waiters, each.topic, each.partition, each.error, each.is_record_at_fault)
            else:
                self._acknowledge(each)
        if self._ended:
            self._client.loop.add_callback(self._tell)
        for listener in self.on_told:
            listener()
        self.progress.ring()

    def _acknowledge(self, outcome):
        topic, partition, offset = outcome.topic, outcome.partition, outcome.offset
        append_time = outcome.append_time
        # What calling the class does, without the call.
        step, new, metadata = 1 if offset >= 0 else 0, tuple.__new__, self._metadata
        first, count = outcome.waiters[0], len(outcome.waiters)
        if first.__class__ is Tally and outcome.waiters.count(first) == count:
            first.acknowledged += count
            return
        for waiter, timestamp in zip(outcome.waiters, outcome.timestamps):
            if waiter.__class__ is Tally:
                waiter.acknowledged += 1
            elif not waiter.done():
                told = timestamp if append_time < 0 else append_time
                waiter.set_result(new(metadata, (topic, partition, offset, told)))
            offset += step

    # -- records that end elsewhere

    def refuse(self, waiters, topic, partition, cause, is_record_at_fault):
        """They were not sent, and won't be."""
        self.count_refused(len(waiters), cause)
        self._say("cannot be sent", len(waiters), topic, partition, cause)
        self.reject(waiters, topic, partition, cause, is_record_at_fault, False)

    def count_refused(self, count, cause):
        """So many records were never put into a batch."""
        self._counts.refused[error_name(cause)] += count

    def log_failure(self, count, topic, partition, cause):
        self._say("were not acknowledged", count, topic, partition, cause)

    def _say(self, what, count, topic, partition, cause):
        if isinstance(cause, TransactionAbortedError):
            # (Whoever has the transaction knows, or is told.)
            return
        now, said = clock.now(), (partition_name(topic, partition), text_of(cause))
        again_at, more = self._said.get(said, (now, 0))
        if now < again_at:
            self._said[said] = again_at, more + count
            return
        self._said.pop(said, None)
        self._said[said] = now + SAY_AGAIN_SECONDS, 0
        if len(self._said) > MOST_SAID:
            self._said.popitem(last=False)
        since = ", plus %d since the last warning" % more if more else ""
        log.warning("%s: %d records %s%s: %s", said[0], count, what, since, said[1])

    def say_rest(self):
        """Log what was only counted so far."""
        for (name, failure), (again_at, more) in list(self._said.items()):
            if more:
                self._said[name, failure] = again_at, 0
                log.warning("%s: %d more records failed: %s", name, more, failure)

    def reject(self, waiters, topic, partition, cause, is_record_at_fault, were_sent=True):
        if self.on_failure is not None:
            cause = self.on_failure(cause)
        for waiter in waiters:
            if waiter.__class__ is Tally:
                waiter.failed += 1
                waiter.error = waiter.error or ProduceError(topic, partition, cause, was_sent=were_sent)
                waiter.is_over = waiter.is_over or not is_record_at_fault
            elif not waiter.done():
                # One error each: a traceback grows on it wherever it is raised.
                waiter.set_exception(ProduceError(topic, partition, cause, was_sent=were_sent))
                # The log has told, so a Future that nobody looks at need not.
                waiter.exception()

    def count_off(self, generation, count):
        self.unsent[generation] -= count
        if not self.unsent[generation]:
            del self.unsent[generation]

    def tell_all(self):
        """Have nobody wait any more."""
        while self._ended:
            self._tell()
