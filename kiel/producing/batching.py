"""What waits to be produced: records in batches, a queue of batches a partition, and what each answer means.

Nothing here knows of a loop, a socket, a clock or chance: `now` (seconds) is handed in, and what has become
of records is given back as a list of Outcomes. What holds at any time:

- A partition has at most one batch in flight, so its order is kept whatever has to be sent again.
- A batch gets its sequence number when it is first sent (``numbering.py``). One that fails for good with its outcome
  unknown would leave a gap in the sequence: the partition's next batch starts at 0 under a new producer id.
"""
import collections
import itertools
import logging

import six

from kiel.exc import (
    BrokerConnectionError,
    BrokerError,
    DeadlineError,
    NoBrokersError,
    ProtocolError,
    RecordTooLargeError,
)
from kiel.producing.batch import NO_SEQUENCE, Batch, Queue, needed, parted
from kiel.producing.size_limits import SizeLimit
from kiel.protocol import errors, records
from kiel.protocol.incremental import finish

log = logging.getLogger(__name__)

MAX_IN_FLIGHT = 5

NO_TIMESTAMP = -1
# When nothing is due.
NEVER = float("inf")

# Errors for which nothing of a batch was appended, and that a part of it may not meet again.
_TOO_LARGE = ("MESSAGE_TOO_LARGE", "RECORD_LIST_TOO_LARGE")

# What a broker says of numbers where the topic is kept in a message format that has none.
_OLD_FORMAT = "UNSUPPORTED_FOR_MESSAGE_FORMAT"

_NO_LEADER = errors.named("LEADER_NOT_AVAILABLE").code

# Errors that don't say that nothing was appended, though no trying mends them
_UNCLEAR = ("UNKNOWN_SERVER_ERROR", "UNKNOWN_CODE")

# After these a batch may be in the log or not; whatever else ends a request did so before it was sent.
_UNANSWERED = (BrokerConnectionError, ProtocolError, NoBrokersError, DeadlineError)


class Outcome(
    collections.namedtuple(
        "Outcome",
        (
            "topic", "partition", "generation", "waiters", "timestamps", "offset", "append_time", "error",
            "is_record_at_fault",
        ),
    )  # fmt: skip
):
    """The end of some records: acknowledged, or failed with ``error``.

    ``waiters`` and ``timestamps`` have an item a record, in order; ``offset`` is that of the first (-1: not
    known) and ``append_time`` the broker's time in milliseconds (-1: the records' own timestamps stand).
    ``is_record_at_fault``: another record might have gone through in its place.
    """

    __slots__ = ()

    def split(self, count):
        """(Outcome of the first `count` records, Outcome of the others)"""
        first = self._replace(waiters=self.waiters[:count], timestamps=self.timestamps[:count])
        others = self._replace(
            waiters=self.waiters[count:], timestamps=self.timestamps[count:],
            offset=self.offset + count if self.offset >= 0 else -1,
        )  # fmt: skip
        return first, others


class Accumulator(object):
    """The batches of all partitions.

    :param new_builder: gives an empty records.BatchBuilder
    :param batch_size: the most records of a batch
    :param batch_bytes: the most bytes of a batch before compression (a larger record gets its own batch)
    :param linger: seconds that a batch waits for more records
    :param max_request_bytes: the most bytes of the batches in a request (a larger batch gets its own request)
    :param backoff: attempt (from 0) -> seconds until a batch is sent again to the same broker
    :param numbering: a Numbering

    ``used_bytes`` is what all records not yet acknowledged take. After `ready`, ``lacks_leader`` says whether batches
    wait for one. ``generation`` counts flushes. No batch lingers while ``is_room_wanted``.
    """

    def __init__(
        self, new_builder, batch_size, batch_bytes, linger, max_request_bytes, backoff, numbering,
        max_in_flight=MAX_IN_FLIGHT
    ):  # fmt: skip
        self._new_builder, self._batch_size, self._batch_bytes = new_builder, batch_size, batch_bytes
        self._linger, self._max_request_bytes, self._max_in_flight = linger, max_request_bytes, max_in_flight
        self._backoff, self.numbering = backoff, numbering
        self.used_bytes = 0
        self.generation = 0
        self.lacks_leader = self.is_room_wanted = False
        self._queues = {}
        # {topic: SizeLimit}, where a batch was too large
        self._limits = {}
        # The queues that have batches and none in flight; the longest waiting first.
        self._idle = collections.OrderedDict()
        self._in_flight = collections.Counter()
        self._next_due = self._next_deadline = NEVER

    # -- records come in

    def room(self, topic, partition, generation):
        """(number of records, bytes) that still go into the partition's open batch, or else into a new one."""
        queue = self._queues.get((topic, partition))
        batch = queue.open_batch(0, generation) if queue is not None else None
        if batch is None:
            return self._batch_size, self._most_bytes(topic) - records.EMPTY_BYTES
        return self._batch_size - batch.builder.count, batch.most_bytes - batch.builder.size

    def _most_bytes(self, topic):
        return self._limits[topic].most_bytes if topic in self._limits else self._batch_bytes

    def append(
        self, topic, partition, timestamp, key, value, headers, size, cost, waiter, now, deadline, generation
    ):  # fmt: skip
        """Add a record; gives whether that makes something to do (`ready`, or another time to wake up).

        `size` is records.record_size's, `cost` what the record takes in memory, `waiter` is for the Outcome,
        `deadline` is when it fails, and `generation` that at the time of the caller's call.
        ProtocolError for what can't be encoded, with nothing changed.
        """
        queue = self._queues.get((topic, partition)) or self._new_queue(topic, partition)
        batch = queue.open_batch(size, generation)
        is_new = batch is None
        if is_new:
            builder = self._new_builder(topic, partition)
            batch = Batch(topic, partition, builder, generation, now, deadline, self._most_bytes(topic))
        self._put(batch, timestamp, key, value, headers, cost, waiter)
        if is_new:
            self._enqueue(queue, batch)
        if self._is_filled(batch):
            batch.is_full = True
        return is_new or batch.is_full

    def join(self, batch, timestamp, value, size, cost, waiter):
        """Do what `append` does where a record of nothing but a value neither begins a batch nor fills it.

        False if it would, with nothing changed. `batch` is what `last_batch` gave for the partition.
        """
        builder = batch.builder
        if (
            batch.is_full or batch.generation != self.generation or builder.count + 1 >= self._batch_size
            or builder.size + size >= batch.most_bytes
        ):  # fmt: skip
            return False
        self._put(batch, timestamp, None, value, None, cost, waiter)
        return True

    def _put(self, batch, timestamp, key, value, headers, cost, waiter):
        if headers and batch.builder.magic < 2:
            headers = needed(headers, waiter)
        batch.builder.append(timestamp, key, value, headers)
        batch.waiters.append(waiter)
        batch.timestamps.append(timestamp)
        batch.cost += cost
        self.used_bytes += cost

    def last_batch(self, topic, partition):
        """For `join`, after anything was appended for the partition."""
        return self._queues[topic, partition].waiting[-1]

    def extend(self, topic, partition, timestamp, values, cost, waiter, now, deadline, generation):
        """Add records that are nothing but values as `append` does, all to one batch; `cost` is the sum of their sizes.

        No more than `room` has said: else the batch is larger than it should be.
        """
        is_news = self.append(
            topic, partition, timestamp, None, values[0], None, cost, cost, waiter, now, deadline, generation
        )  # fmt: skip
        batch = self._queues[topic, partition].waiting[-1]
        add = batch.builder.append
        for value in itertools.islice(values, 1, None):
            add(timestamp, None, value)
        batch.waiters.extend([waiter] * (len(values) - 1))
        batch.timestamps.extend([timestamp] * (len(values) - 1))
        batch.is_full = batch.is_full or self._is_filled(batch)
        return is_news or batch.is_full

    def unacknowledged(self, topic, partition):
        """What Queue.unacknowledged gives for the partition."""
        queue = self._queues.get((topic, partition))
        return queue.unacknowledged() if queue is not None else (None, 0)

    def _new_queue(self, topic, partition):
        queue = self._queues[topic, partition] = Queue(topic, partition)
        return queue

    def _enqueue(self, queue, batch):
        if queue.waiting:
            # Nothing may join it any more, or it would overtake what is in the new one.
            queue.waiting[-1].is_full = True
        queue.waiting.append(batch)
        self._next_deadline = min(self._next_deadline, batch.deadline)
        if queue.flying is None:
            self._idle[queue.topic, queue.partition] = queue

    def _is_filled(self, batch):
        return batch.builder.count >= self._batch_size or batch.builder.size >= batch.most_bytes

    def flush(self):
        """Let no batch so far wait for more records; gives the last generation of what there is so far."""
        self.generation += 1
        return self.generation - 1

    # -- batches go out

    @property
    def are_waiting(self):
        """Whether there are batches that aren't in flight, nor behind one that is."""
        return bool(self._idle)

    def ready(self, now, leader):
        """{broker_id: [Batch]} to be sent now, each list in a request; they count as in flight from here on.

        `leader` is (topic, partition) -> broker id or None. To be called until it gives nothing: what doesn't
        fit into a request goes into the next.
        """
        requests, sizes = {}, {}
        self.lacks_leader, self._next_due = False, NEVER
        self.numbering.begin_round()
        for tp, queue in list(self._idle.items()):
            batch = queue.waiting[0]
            due = self._due(queue, batch)
            if due > now and not batch.attempts:
                self._next_due = min(self._next_due, due)
                continue
            broker_id = leader(*tp)
            if broker_id is None:
                self._note_no_leader(batch)
                continue
            if due > now and broker_id == batch.broker_id:
                self._next_due = min(self._next_due, due)
                continue
            if broker_id not in requests and self._in_flight[broker_id] >= self._max_in_flight:
                continue
            size = sizes.get(broker_id, 0) + batch.builder.size
            if broker_id in requests and size > self._max_request_bytes:
                continue
            if not self.numbering.number(queue, batch):
                continue
            if broker_id not in requests:
                requests[broker_id] = []
                self._in_flight[broker_id] += 1
            sizes[broker_id] = size
            requests[broker_id].append(self._take_off(queue, broker_id, now))
        return requests

    def _due(self, queue, batch):
        """When a batch may be sent: at once, after its linger, or for a new try after its back-off."""
        if batch.attempts:
            return batch.retry_at
        if batch.is_full or batch.generation < self.generation or len(queue.waiting) > 1 or self.is_room_wanted:
            return 0
        return batch.created + self._linger

    def _note_no_leader(self, batch):
        self.lacks_leader = True
        if batch.failure is None:
            batch.failure = errors.exception(_NO_LEADER, about=batch.partition_name)

    def _take_off(self, queue, broker_id, now):
        batch = queue.flying = queue.waiting.popleft()
        batch.is_full = True
        batch.broker_id = broker_id
        batch.sent_at = now if batch.sent_at is None else batch.sent_at
        batch.attempts += 1
        queue.was_sent_to = True
        del self._idle[queue.topic, queue.partition]
        return batch

    def note_failure(self, error, topic, partition):
        """Remember what keeps the batches that wait there from being sent, for the time when they are overdue."""
        self._queues[topic, partition].waiting[0].failure = error

    def note_no_identity(self, error):
        """Remember why there is no producer id, for batches that have failed by nothing else."""
        for queue in six.itervalues(self._idle):
            queue.waiting[0].failure = queue.waiting[0].failure or error

    def wake_at(self):
        """When `ready` or `expire` may have something new though nothing has happened; infinity for never."""
        return min(self._next_due, self._next_deadline)

    # -- answers come in

    def is_to_try(self, broker_id):
        """Whether a batch waits that was sent to this broker last."""
        return any(queue.waiting[0].broker_id == broker_id for queue in six.itervalues(self._idle))

    def request_ended(self, broker_id):
        """The broker has room for another request."""
        self._in_flight[broker_id] -= 1

    def answered(self, batch, answer, now):
        """[Outcome] for a batch's part of a ProduceResponse (`error_code`, `base_offset`, ...)."""
        row = errors.lookup(answer.error_code)
        if row.reaction == errors.NONE:
            self._note_accepted(batch, now)
            return self.acknowledged(batch, answer.base_offset, answer.log_append_time_ms)
        error = errors.exception(row.code, about=batch.partition_name, text=answer.error_message)
        if batch.waiters:
            if row.name in _TOO_LARGE:
                return self.too_large(batch, error, now, "max.message.bytes")
            bad = {each.batch_index: each for each in answer.record_errors or ()}
            if any(0 <= index < batch.builder.count for index in bad):
                return self._bad_records(batch, bad, row, error)
            if row.name == _OLD_FORMAT and batch.sequence != NO_SEQUENCE and not self.numbering.is_needed:
                text = "%s: producing without idempotence, so retries may create duplicates: %s"
                log.info(text, batch.partition_name, error)
                self._land(batch).takes_numbers = False
                self.numbering.forget(batch)
                self._again(batch, error, now)
                return []
            if row.reaction == errors.NEW_PRODUCER_ID:
                if not self.numbering.may_begin_anew(self._queue(batch), batch, row.name):
                    return self.failed(batch, error)
                self._land(batch)
                self._again(batch, error, now)
                return []
            if row.retriable:
                self._land(batch)
                batch.in_doubt = True
                self._again(batch, error, now)
                return []
        return self.failed(batch, error, row.reaction == errors.GIVE_UP and row.name not in _UNCLEAR)

    def unanswered(self, batch, error, now):
        """[Outcome] for a batch whose request ended with `error` and no answer."""
        if not batch.waiters or not may_pass(error):
            return self.failed(batch, error)
        self._land(batch)
        batch.in_doubt = True
        self._again(batch, error, now)
        return []

    def acknowledged(self, batch, offset=-1, append_time=-1):
        """[Outcome] for a batch in flight that is in the log from `offset` on."""
        self._land(batch)
        return self._end(batch, None, offset, append_time)

    def failed(self, batch, error, is_refused=False):
        """[Outcome] for a batch in flight that fails for good, perhaps after it was appended unless it `is_refused`."""
        queue = self._land(batch)
        if batch.sequence != NO_SEQUENCE:
            self.numbering.gave_up(queue, batch, is_refused)
        return self._end(batch, error)

    def _queue(self, batch):
        return self._queues[batch.topic, batch.partition]

    def _land(self, batch):
        queue = self._queue(batch)
        queue.flying = None
        if queue.waiting:
            self._idle[batch.topic, batch.partition] = queue
        return queue

    def _again(self, batch, error, now):
        batch.failure = error
        batch.retry_at = now + self._backoff(batch.attempts - 1)
        self._put_first([batch])

    def _put_first(self, batches):
        tp = batches[0].topic, batches[0].partition
        queue = self._queues[tp]
        queue.waiting.extendleft(reversed(batches))
        self._idle[tp] = queue

    def _note_accepted(self, batch, now):
        limit = self._limits.get(batch.topic)
        if limit is not None and batch.sent_bytes:
            limit.accept(batch.builder.size, batch.sent_bytes, now)
            if limit.is_over:
                del self._limits[batch.topic]

    def limit_requests(self, most_bytes):
        """Let batches share a request only up to this size."""
        self._max_request_bytes = min(self._max_request_bytes, most_bytes)

    def too_large(self, batch, error, now, setting):
        """Split the batch, until the record that is too large is alone, and make smaller ones for the topic."""
        if batch.sent_bytes and (batch.builder.magic == 2 or batch.builder.codec):
            # (In a message set that isn't compressed, it is one message that is too large.)
            limit = self._limits.setdefault(batch.topic, SizeLimit(self._batch_bytes))
            limit.refuse(batch.builder.size, batch.sent_bytes, now)
        if batch.builder.count > 1:
            groups = parted(batch.builder.count, 2)
            self.split(batch, groups, finish(batch.regroup(groups)))
            return []
        self._refused(batch)
        size = "%d bytes" % batch.builder.size
        if batch.builder.codec:
            size += " (%d compressed)" % batch.sent_bytes
        text = "a record of %s for %s exceeds the broker's size limit (%s): %s"
        error = RecordTooLargeError(text % (size, batch.partition_name, setting, error))
        return self._end(batch, error, is_record_at_fault=True)

    def parts(self, batch):
        """The number of batches into which to `split` one that was built, so that the broker takes it; 1 if it does."""
        limit = self._limits.get(batch.topic)
        if limit is None or batch.in_doubt:
            return 1
        return min(limit.parts(batch.sent_bytes), batch.builder.count)

    def split(self, batch, groups, builders):
        """Have others go in place of a batch in flight of which nothing was appended: what Batch.regroup has made."""
        self._refused(batch)
        self._put_first(self._parts(batch, groups, builders))

    def _bad_records(self, batch, bad, row, error):
        """Fail the records that the broker names (KIP-467), each with its text, and send the others again."""
        own = {}
        for index in bad:
            text = bad[index].batch_index_error_message
            own[index] = errors.exception(row.code, about=batch.partition_name, text=text) if text else error
        return self.fail_some(batch, own)

    def fail_some(self, batch, bad):
        """[Outcome] for the records of a batch in flight at the indexes in `bad`, {index: KielError}.

        Nothing of the batch was appended. The others are sent again. Records with the same error share an Outcome.
        """
        self._refused(batch)
        good = [index for index in range(batch.builder.count) if index not in bad]
        if good:
            parts = self._parts(batch, [good], finish(batch.regroup([good])))
            batch.cost -= parts[0].cost
            self._put_first(parts)
        waiters, timestamps = batch.waiters, batch.timestamps
        self._end(batch, None)
        told = collections.OrderedDict()
        for index in sorted(bad):
            if 0 <= index < len(waiters):
                told.setdefault(id(bad[index]), []).append(index)
        outcomes = []
        for indexes in told.values():
            own = [waiters[index] for index in indexes], [timestamps[index] for index in indexes]
            outcomes.append(_outcome(batch, own[0], own[1], bad[indexes[0]], is_record_at_fault=True))
        return outcomes

    def _refused(self, batch):
        """The broker didn't append the batch; unless it may have before, its numbers are free again."""
        self.numbering.was_refused(self._land(batch), batch)

    def _parts(self, batch, groups, builders):
        """A batch of the records at each group of indexes, with its builder."""
        count, parts = batch.builder.count, []
        for indexes, builder in zip(groups, builders):
            part = Batch(batch.topic, batch.partition, builder, batch.generation, batch.created, batch.deadline)
            part.waiters = [batch.waiters[index] for index in indexes]
            part.timestamps = [batch.timestamps[index] for index in indexes]
            # Such that the costs of all records add up to the batch's.
            cost = batch.cost
            part.cost = sum(cost * (index + 1) // count - cost * index // count for index in indexes)
            part.is_full = True
            part.failure = batch.failure
            parts.append(part)
        return parts

    def _end(self, batch, error, offset=-1, append_time=-1, is_record_at_fault=False):
        waiters, timestamps = batch.waiters, batch.timestamps
        if batch.builder.magic == 0:
            timestamps = [NO_TIMESTAMP] * len(timestamps)
        self.used_bytes -= batch.cost
        batch.waiters, batch.timestamps, batch.cost = [], [], 0
        if not waiters:
            return []
        return [_outcome(batch, waiters, timestamps, error, offset, append_time, is_record_at_fault)]

    def topics(self):
        """A set of the topics that have batches."""
        return {topic for (topic, _), queue in six.iteritems(self._queues) if queue.flying or queue.waiting}

    def forget(self, topics):
        """Drop what is known of the topics in this set, but for those that have batches: gives a set of these.

        Which numbers a partition has when it comes back, the numbering says (``let_go``).
        """
        tps = [tp for tp in self._queues if tp[0] in topics]
        busy = self.topics() & topics
        for tp in tps:
            if tp[0] not in busy:
                self.numbering.let_go(self._queues.pop(tp))
        for topic in topics - busy:
            self._limits.pop(topic, None)
        return busy

    # -- time passes, or it is over

    def expire(self, now):
        """[Outcome] of all whose deadline has come, in flight or not."""
        if now < self._next_deadline:
            return []
        outcomes = []
        self._next_deadline = NEVER
        for queue in six.itervalues(self._queues):
            batches = self._batches(queue)
            for batch in batches:
                if batch.deadline > now:
                    self._next_deadline = min(self._next_deadline, batch.deadline)
                    break
                outcomes += self._drop(queue, batch, self._overdue(batch))
        return outcomes

    def fail_waiting(self, error, tps=None):
        """[Outcome] of every batch that isn't in flight, or those at (topic, partition)s in `tps`."""
        outcomes = []
        for tp in list(self._idle) if tps is None else tps:
            queue = self._queues[tp]
            for batch in list(queue.waiting):
                outcomes += self._drop(queue, batch, error)
        return outcomes

    def fail_all(self, error):
        """[Outcome] of every batch, in flight or not."""
        outcomes = []
        for queue in six.itervalues(self._queues):
            for batch in self._batches(queue):
                outcomes += self._drop(queue, batch, error)
        return outcomes

    def waiting_tps(self):
        """[(topic, partition, whether anything was ever sent there)] where batches wait, and none flies."""
        return [(queue.topic, queue.partition, queue.was_sent_to) for queue in six.itervalues(self._idle)]

    def _batches(self, queue):
        flying = [queue.flying] if queue.flying is not None and queue.flying.waiters else []
        return flying + list(queue.waiting)

    def _drop(self, queue, batch, error):
        """Fail a batch; one in flight stays there, with nobody waiting, until its request ends."""
        if batch is not queue.flying:
            queue.waiting.remove(batch)
            batch.is_full = True
            if batch.sequence != NO_SEQUENCE:
                self.numbering.renew(queue)
            if not queue.waiting:
                self._idle.pop((queue.topic, queue.partition), None)
        return self._end(batch, error)

    def _overdue(self, batch):
        return DeadlineError(
            "delivery_timeout_ms expired; %s" % (
                "the last failure was: %s" % batch.failure if batch.failure else
                "the broker did not respond" if batch.attempts else "the record was not sent"
            ),
            batch.failure,
        )


def may_pass(error):
    """Whether the same may go through later, after this KielError."""
    if isinstance(error, BrokerError):
        return error.retriable
    return isinstance(error, _UNANSWERED) and not error.permanent


def _outcome(batch, waiters, timestamps, error, offset=-1, append_time=-1, is_record_at_fault=False):
    return Outcome(
        batch.topic, batch.partition, batch.generation, waiters, timestamps, offset, append_time, error,
        is_record_at_fault,
    )  # fmt: skip
