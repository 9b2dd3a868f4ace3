"""What all consumers share: handing out batches, acknowledging them, and moving about in the partitions."""
import collections
import functools
import logging
import time

from tornado import gen

from kiel import clock, constants, futures, settings
from kiel.clients.json_values import from_json
from kiel.clients.seeking import SeekableConsumer
from kiel.consuming.assignment import Assignment
from kiel.consuming.delivery import Delivery, as_records, as_values
from kiel.consuming.handover import Handover, Returnable
from kiel.consuming.iterator import RecordIterator
from kiel.consuming.wait_policy import Awaited, WaitPolicy
from kiel.exc import ClosedError, UsageError
from kiel.protocol.records.batch import MAX_DECOMPRESSED_BYTES

log = logging.getLogger(__name__)


class _Call(object):
    """A consume() under way: ``asked`` is the application's Future, and ``patience`` says how long it waits.

    ``work`` is the coroutine that is at it, if there is one.
    """

    __slots__ = ("asked", "work", "patience", "delivery", "in_hand")

    def __init__(self, delivery):
        self.asked, self.work, self.patience, self.delivery, self.in_hand = Handover(), None, None, delivery, None


class BaseConsumer(SeekableConsumer):
    """Base class of all consumers. Delivers the records of the assigned partitions in batches.

    :param brokers: the bootstrap servers. See :class:`~kiel.clients.client.Client` for this and the other client
        settings.
    :param deserializer: converts a record's value from bytes. The default parses JSON; ``bytes`` keeps the raw
        value. A tombstone is delivered as None without calling it. An awaitable result is awaited, in offset order
        within each partition. If it raises a network error, a timeout or ``kiel.Retry`` (see :doc:`/consuming`),
        the partition is held at that record and retried with backoff; see ``health``.
    :param max_wait_time: milliseconds that ``consume`` waits for records. Fetch requests wait half as long for
        `min_bytes`, so a partition that becomes fetchable, for example after ``seek``, is read in the same call.
    :param min_bytes: the broker answers a fetch as soon as it has this many bytes.
    :param max_bytes: the fetch size per partition, and the approximate limit on the decompressed size of a returned
        batch. A single larger record is still delivered.
    :param prefetch_bytes: the total size of the prefetch buffer, including decompressed record batches.
    :param on_error: how to handle a value that cannot be deserialized. "skip" counts the record in ``skipped`` and
        logs a rate-limited warning. "raise" raises DeserializationError, and the next call resumes after the record.
        Neither skips a record after one of the transient errors above. A function or coroutine ``(record, error)``
        receives every failure, with the raw value. The record is skipped if it returns and redelivered if it raises.
    :param auto_offset_reset: where to resume when an offset is out of range: "earliest", "latest" or "none" (raise
        NoOffsetsError).
    :param max_decompressed_bytes: a record batch that decompresses to more than this raises CorruptRecordError.
    :param isolation_level: "read_uncommitted", or "read_committed" to exclude open and aborted transactions.
    :param rack: this consumer's rack, matching ``broker.rack``. Enables fetching from a follower in that rack if the
        brokers set ``replica.selector.class`` (KIP-392, Kafka 2.4).
    """

    # Times a delivery's slices. It is read after every record, and is cheaper than clock.now.
    _slice_clock = staticmethod(getattr(time, "monotonic", time.time))

    def __init__(
        self,
        brokers,
        deserializer=None,
        max_wait_time=1000,
        min_bytes=1,
        max_bytes=1024 * 1024,
        prefetch_bytes=16 * 1024 * 1024,
        on_error="skip",
        auto_offset_reset="latest",
        isolation_level="read_uncommitted",
        max_decompressed_bytes=MAX_DECOMPRESSED_BYTES,
        rack=None,
        **client_options
    ):
        super(BaseConsumer, self).__init__(brokers, **client_options)
        self.deserializer = settings.function("deserializer", deserializer) or from_json
        self.max_wait_time = settings.number("max_wait_time", max_wait_time, 1)
        self.min_bytes = settings.whole("min_bytes", min_bytes, 1)
        self.max_bytes = settings.whole("max_bytes", max_bytes, 1, constants.MAX_FRAME_BYTES // 2)
        self.prefetch_bytes = settings.whole("prefetch_bytes", prefetch_bytes, self.max_bytes)
        self.on_error = on_error if callable(on_error) else settings.one_of("on_error", on_error, ("skip", "raise"))
        self.auto_offset_reset = settings.one_of("auto_offset_reset", auto_offset_reset, ("earliest", "latest", "none"))
        self.max_decompressed_bytes = settings.whole("max_decompressed_bytes", max_decompressed_bytes, 1)
        settings.one_of("isolation_level", isolation_level, ("read_uncommitted", "read_committed"))
        self.read_committed = isolation_level == "read_committed"
        self.rack = None if rack is None else settings.text("rack", rack)
        self.skipped = collections.Counter()
        self._assignment = Assignment(self, self._tasks)
        self._fetcher = self._assignment.fetcher
        self.synced_offsets, self.acknowledged = self._assignment.topics, self._assignment.acknowledged
        self._calls, self._in_hand = self._assignment.calls, self._assignment.in_hand
        self._slice_end = 0

    # -- life

    @gen.coroutine
    def _connect(self):
        yield super(BaseConsumer, self)._connect()
        self._fetcher.start()

    def close(self, acknowledge=False, timeout_ms=30000):
        """Stop consuming and release all sockets and tasks. A pending ``consume`` raises ClosedError.

        The last delivered batch is acknowledged only if `acknowledge` is true. A member of a consumer group commits
        the acknowledged offsets (with `autocommit`) and leaves the group immediately.
        """
        return self._at_home(lambda: self._close(timeout_ms, acknowledge))

    @gen.coroutine
    def _close(self, timeout_ms, acknowledge=False):
        settings.number("timeout_ms", timeout_ms)
        if not self.closing:
            if acknowledge:
                self.acknowledge()
            self._mention_in_hand()
            self._fetcher.holds.end_all()
            for call in self._calls.values():
                call.delivery.interrupt()
        yield super(BaseConsumer, self)._close(timeout_ms)

    def _mention_in_hand(self):
        for topic, handed_out in sorted(self._in_hand.items()):
            count = sum(count for _, count in handed_out.values())
            if count:
                log.info(
                    "closing: the last %d records of %s were not acknowledged and will be redelivered; "
                    "use close(acknowledge=True) or acknowledge(%r) if they were handled",
                    count,
                    topic,
                    topic,
                )

    @gen.coroutine
    def wind_down(self):
        """Wake pending calls and fetch loops so that they see that the consumer is closing."""
        self._fetcher.stop()

    @gen.coroutine
    def determine_offsets(self, topic, start=None):
        """Find the starting offset of each of the topic's partitions. Subclasses implement this."""
        raise NotImplementedError

    def health(self):
        """Return the consumer's state as a dict, for a health check or a log.

        ``assigned`` is {topic: [partitions]}. ``held`` lists the partitions that wait for the deserializer, as {topic:
        {partition: {"offset", "held_ms", "attempts", "error"}}}. ``attempts`` counts the failed attempts, and ``error``
        describes the last one, or is None if the first is still running.
        """
        return {"assigned": self.allocation, "held": self._fetcher.holds.health()}

    # -- handing out

    def consume(self, topic, start=None, max_records=None):
        """Return a Future of the topic's next batch: a list of deserialized values, ordered within each partition.

        The call acknowledges the topic's previous batch. The list is empty if no record arrives within
        `max_wait_time`. On the first call, that time starts once the starting offsets are known, which may add a few
        seconds.

        The Future is already running and needs no ``asyncio.create_task``. If it is cancelled, the next call
        delivers its records.

        :param start: where a SingleConsumer starts. It applies only to the first call for the topic.
        :param max_records: the maximum number of records. A batch is also limited to about `max_bytes`.
        :raises UsageError: the consumer is not connected, or another call for the topic is in progress
        :raises ClosedError: the consumer is closed
        :raises UnknownTopicError: the topic does not exist or was deleted. It is raised once; later calls wait for
            the topic.
        :raises CorruptRecordError: a record batch cannot be decoded. The next call retries it; use ``seek`` to skip
            it.
        :raises DeserializationError: the deserializer failed, with ``on_error="raise"``
        :raises NoOffsetsError: there is no valid offset, with ``auto_offset_reset="none"``
        :raises BrokerError: the broker rejected a request, for example with AuthorizationError
        """
        return self._hand_out(topic, start, max_records, as_values)

    def consume_records(self, topic, start=None, max_records=None):
        """Like ``consume``, but return :class:`~kiel.Record` objects with keys, headers and offsets."""
        return self._hand_out(topic, start, max_records, as_records)

    def records(self, topic, start=None):
        """Return an asynchronous iterator over the topic's Records (Python 3). It ends when the consumer closes.

        Requesting a record acknowledges the previous one. The iterator has no buffer of its own: after ``break``,
        ``consume`` or another iterator resumes at the next record.
        """
        return RecordIterator(
            lambda: self._ready_record(topic), lambda: self.consume_records(topic, start, max_records=1)
        )

    def _ready_record(self, topic):
        """A Future that has the topic's next Record already; None where it takes waiting.

        None, too, when the loop is due its turn. Otherwise as ``consume_records`` of one record.
        """
        if self.closing or topic in self._calls or self._assignment.is_news(topic) or topic not in self.synced_offsets:
            return None
        if self._news_to_come() is not None:
            return None
        if clock.now() >= self._slice_end:
            self._slice_end = clock.now() + constants.SLICE_SECONDS
            return None
        delivery = self._delivery(as_records, 1)
        for reader in self._fetcher.turn(topic):
            delivery.take_ready(reader)
            if delivery.values:
                self.acknowledge(topic)
                in_hand, ready = delivery.handed_out(), Returnable()
                self._assignment.hand_out(topic, in_hand, delivery.runs)
                ready.give_back = functools.partial(self._give_back, topic, delivery, in_hand)
                ready.set_result(delivery.values[0])
                return ready
            if reader.buffered:
                # It has work to do first. Starting that on every partition would block the event loop.
                break
        return None

    def _delivery(self, form, max_records):
        return Delivery(
            self.deserializer, self.on_error, form, max_records, self.max_bytes, self.skipped, self._slice_clock,
            self._fetcher,
        )  # fmt: skip

    def _hand_out(self, topic, start, max_records, form):
        self.check_usable()
        settings.check_topic(topic)
        if max_records is not None:
            settings.whole("max_records", max_records, 1)
        before = self._calls.get(topic)
        if before is not None and not before.asked.done():
            raise UsageError("a consume() of %s is already in progress; await or cancel it first" % topic)
        if before is not None and before.work is None:
            # It was cancelled, and hasn't seen that yet.
            self._fetcher.bells.call_off(topic)
            self._handed_out(topic, before, None)
            before = None
        self.acknowledge(topic)
        call = self._calls[topic] = _Call(self._delivery(form, max_records))
        call.asked.give_back = lambda: self._give_back(topic, call.delivery, call.in_hand)
        call.asked.on_cancel = lambda: self._cancelled(topic, call)
        if before is None and self._is_prepared(topic, start):
            call.patience = WaitPolicy(self.max_wait_time)
            self._look(topic, call, self._in_next_round)
        else:
            self._have_done(topic, call, self._prepare_and_take(topic, start, call, before))
        return call.asked

    def _cancelled(self, topic, call):
        call.delivery.interrupt()
        self._fetcher.bells.ring(topic)

    def _is_prepared(self, topic, start):
        """Whether nothing has to be found out before records of the topic can be handed out."""
        return topic in self._assignment.begun

    def _look(self, topic, call, end):
        """Have a call end, with ``end(topic, call, error)``, or wait. A coroutine goes on where that takes long.

        Where few records come it would cost more than all else.
        """
        error = pause = None
        try:
            if not call.asked.done():
                rest = self._gather(topic, call)
                if rest is not None or self._news_to_come() is not None:
                    self._have_done(topic, call, self._take(topic, call, rest))
                    return
                pause = self._conclude(topic, call)
        except Exception as raised:  # the application's deserializer and callbacks may raise any
            error = raised
        if pause is None:
            end(topic, call, error)
        elif pause > 0:
            self._fetcher.bells.call_back(topic, pause, lambda: self._look(topic, call, self._handed_out))
        else:
            self._have_done(topic, call, self._take(topic, call, None))

    def _in_next_round(self, topic, call, error):
        """An application that always finds records mustn't hold the loop: ``await`` doesn't wait for what is there."""
        # (By then it may have been cancelled, and another one have taken its place.)
        self.loop.add_callback(lambda: call.asked is not None and self._handed_out(topic, call, error))

    def _have_done(self, topic, call, work):
        call.work = work
        work.add_done_callback(lambda ended: self._handed_out(topic, call, ended.exception()))

    @gen.coroutine
    def _prepare_and_take(self, topic, start, call, before):
        """Fetch the call's delivery; `before` is a call that was cancelled and may still be at work."""
        if before is not None:
            yield futures.ended([before.work])
        awaited = None if topic in self._assignment.begun else self._awaited(topic)
        call.patience = WaitPolicy(self.max_wait_time, awaited)
        yield self._prepare(topic, start, call.patience.deadline)
        call.patience.looked_up()
        if not call.asked.done():
            yield self._take(topic, call, self._gather(topic, call))

    @gen.coroutine
    def _take(self, topic, call, rest):
        """Go on until a call is to end; `rest` is a Future of what `_gather` has begun, or None."""
        while True:
            if rest is not None:
                yield rest
            news = self._news_to_come()
            if news is not None:
                yield news
            pause = self._conclude(topic, call)
            if pause is None:
                return
            if pause > 0:
                yield self._fetcher.bells.wait(topic, pause)
            if call.asked.done():
                return
            rest = self._gather(topic, call)

    def _gather(self, topic, call):
        """Have the call take what there is: None, or a Future of the end of that if it takes long."""
        self._tell_errors(topic)
        if not self._fetcher.has_buffered(topic):
            return None
        return call.delivery.gather(self._fetcher.turn(topic), lambda: self._is_enough(call))

    def _conclude(self, topic, call):
        """After that: None if the call is to end, else how many seconds to wait for something to change."""
        self._fetcher.room.ring()
        if self.closing or call.asked.done():
            return 0
        if call.delivery.values:
            self._note_begun(topic)
            return None
        self._tell_errors(topic)
        if call.delivery.error is not None:
            raise call.delivery.error
        remaining = call.patience.remaining()
        # A call for any topic must not wait for a held partition while other topics have records.
        if remaining <= 0 or (call.delivery.has_held and topic == self._assignment.topic_for_any):
            self._note_begun(topic)
            return None
        return 0 if self._fetcher.has_buffered(topic) else remaining

    def _note_begun(self, topic):
        if self._fetcher.readers.get(topic):
            self._assignment.begun.add(topic)

    def _awaited(self, topic):
        """What the first call for the topic waits for, besides records."""
        return Awaited(lambda: self._fetcher.readers.get(topic, {}).values())

    def _is_enough(self, call):
        """Whether a call ends with what it has; records that are all skipped must not keep it past its time."""
        if self.closing or call.asked.done():
            return True
        return not call.delivery.values and clock.now() >= call.patience.deadline

    def _handed_out(self, topic, call, error):
        """A call is over, with `error` or the values of its delivery."""
        if self._calls.get(topic) is call:
            del self._calls[topic]
        # The application's Future holds the call (by give_back). If the call held the Future too, all that
        # was handed out would lie about until the garbage collector comes, and take it long.
        asked, call.asked = call.asked, None
        if asked.done():
            call.delivery.rewind()
            self._fetcher.wake()
            if error is not None and not self.closing:
                log.warning("a cancelled consume() of %s failed: %s", topic, error)
        elif error is not None and self.closing:
            asked.set_exception(error if isinstance(error, ClosedError) else self._closed())
        else:
            call.in_hand = call.delivery.handed_out()
            if call.in_hand:
                self._assignment.hand_out(topic, call.in_hand, call.delivery.runs)
            if error is not None:
                asked.set_exception(error)
            else:
                asked.set_result(call.delivery.values)

    def _give_back(self, topic, delivery, in_hand):
        """What a call handed out didn't arrive: let it come again."""
        if not self.closing and self._in_hand.get(topic) is in_hand:
            self._assignment.undo_hand_out(topic, delivery)

    def _closed(self):
        return ClosedError("this %s is closed" % type(self).__name__)

    @gen.coroutine
    def _prepare(self, topic, start, deadline):
        """See to it that positions in the topic are known. Each kind of consumer has its own way."""
        raise NotImplementedError

    def _news_to_come(self):
        """A Future to wait for before anything is handed out: it may take some of it back. None if there is none."""
        return None

    def _tell_errors(self, topic):
        if self.closing:
            raise self._closed()
        error = self._assignment.take_news(topic) or self._fetcher.take_error(topic)
        if error is not None:
            raise error

    def acknowledge(self, topic=None):
        """Mark the topic's last batch as handled. Without a topic, do so for every topic.

        This advances ``acknowledged``, which is {topic: {partition: offset of the next record}}.
        """
        for name in [topic] if topic is not None else list(self._in_hand):
            self._count_as_handled(name, self._assignment.take_from_hand(name))

    def give_back(self, topic=None, handled=0):
        """Redeliver the topic's last batch on the next call. Without a topic, do so for every topic.

        Use it when handling a batch fails. The first `handled` records are acknowledged instead of redelivered.
        """
        self.check_usable()
        settings.whole("handled", handled)
        topics = [topic] if topic is not None else list(self._in_hand)
        if handled and len(topics) > 1:
            raise UsageError("topics %s have unacknowledged batches; `handled` requires a topic" % ", ".join(topics))
        for name in topics:
            self._count_as_handled(name, self._assignment.give_back(name, handled))

    def _count_as_handled(self, topic, offsets):
        """`offsets` is {partition: offset of the next record}."""
        if offsets:
            self.acknowledged.setdefault(topic, {}).update(offsets)
