"""What all consumers share: handing out batches, acknowledging them, and moving about in the partitions."""
import collections
import functools
import logging
import time

from tornado import gen

from kiel import clock, constants, settings
from kiel.clients.json_values import from_json
from kiel.clients.seeking import SeekableConsumer
from kiel.consuming.assignment import Assignment
from kiel.consuming.consume_call import CallHooks, ConsumeCall, closed_error
from kiel.consuming.delivery import Delivery, as_records, as_values
from kiel.consuming.deserializing import RecordDeserializer
from kiel.consuming.handover import Returnable
from kiel.consuming.iterator import RecordIterator
from kiel.consuming.wait_policy import Awaited
from kiel.exc import UsageError
from kiel.protocol.records.batch import MAX_DECOMPRESSED_BYTES

log = logging.getLogger(__name__)

_RAW = RecordDeserializer(bytes)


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
    :param key_deserializer: like `deserializer`, for keys, which are otherwise bytes. Both accept the formats of
        :doc:`kiel.schemas </schemas>`.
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
        key_deserializer=None,
        **client_options
    ):
        super(BaseConsumer, self).__init__(brokers, **client_options)
        self.deserializer = settings.function("deserializer", deserializer) or from_json
        self.key_deserializer = settings.function("key_deserializer", key_deserializer)
        self._deserializers = _RAW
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
        self._calls, self._in_hand = self._assignment.calls, self._assignment.unacked
        self._call_hooks = CallHooks(
            self._is_prepared, self._prepare, self._awaited, self._tell_errors, self._news_to_come, self._handed_out
        )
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
        :raises SchemaError: a record's schema cannot be used. The position stays before the record.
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
                self._assignment.mark_delivered(topic, in_hand, delivery.runs)
                ready.give_back = functools.partial(self._assignment.undo_delivery, topic, delivery, in_hand)
                ready.set_result(delivery.values[0])
                return ready
            if reader.buffered:
                # It has work to do first. Starting that on every partition would block the event loop.
                break
        return None

    def _delivery(self, form, max_records):
        current = self._deserializers
        if self._assignment.processor is not None:
            current = _RAW
        elif current.deserializer is not self.deserializer or current.key_deserializer is not self.key_deserializer:
            current = self._deserializers = RecordDeserializer(self.deserializer, self.key_deserializer)
        return Delivery(
            current, self.on_error, form, max_records, self.max_bytes, self.skipped, self._slice_clock,
            self._fetcher,
        )  # fmt: skip

    def _hand_out(self, topic, start, max_records, form):
        self.check_usable()
        settings.check_topic(topic)
        if max_records is not None:
            settings.whole("max_records", max_records, 1)
        if topic in self._calls and not self._calls[topic].retire():
            raise UsageError("a consume() of %s is already in progress; await or cancel it first" % topic)
        self.acknowledge(topic)
        delivery = self._delivery(form, max_records)
        return ConsumeCall(self, self._assignment, self._call_hooks, topic, delivery).start(start)

    # -- hooks for ConsumeCall

    def _is_prepared(self, topic, start):
        """Whether nothing has to be found out before records of the topic can be handed out."""
        return topic in self._assignment.begun

    def _awaited(self, topic):
        """What the first call for the topic waits for, besides records."""
        return Awaited(lambda: self._fetcher.readers.get(topic, {}).values())

    def _handed_out(self, topic, call, error):
        """Called after a call has delivered its batch, raised `error` or been cancelled."""

    @gen.coroutine
    def _prepare(self, topic, start, deadline):
        """See to it that positions in the topic are known. Each kind of consumer has its own way."""
        raise NotImplementedError

    def _news_to_come(self):
        """A Future to wait for before anything is handed out: it may take some of it back. None if there is none."""
        return None

    def _tell_errors(self, topic):
        if self.closing:
            raise closed_error(self)
        error = self._assignment.pop_deletion_error(topic) or self._fetcher.take_error(topic)
        if error is not None:
            raise error

    # -- acknowledging

    def acknowledge(self, topic=None):
        """Mark the topic's last batch as handled. Without a topic, do so for every topic.

        This advances ``acknowledged``, which is {topic: {partition: offset of the next record}}.
        """
        for name in [topic] if topic is not None else list(self._in_hand):
            self._count_as_handled(name, self._assignment.pop_unacked(name))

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
