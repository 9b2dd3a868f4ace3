"""SingleConsumer: all partitions of a topic, for a process that shares them with no other."""
import datetime
import logging

from tornado import gen

from kiel import clock, futures, settings
from kiel.clients.consumer import BaseConsumer
from kiel.clients.times import ago, milliseconds
from kiel.consuming import new_partition_offsets
from kiel.coordination.error_pacing import AGAIN_SECONDS
from kiel.exc import (
    BrokerError,
    ConfigurationError,
    DeadlineError,
    NoBrokersError,
    UnknownTopicError,
    UsageError,
)
from kiel.protocol.list_offsets import EARLIEST, LATEST

log = logging.getLogger(__name__)

# A topic's metadata is waited for at least so long before the topic counts as unknown, however short
# max_wait_time is.
LEAST_WAIT_MS = 1000


class SingleConsumer(BaseConsumer):
    """Consumes all partitions of a topic without a consumer group, and commits no offsets::

        consumer = SingleConsumer(["localhost:9092"])
        await consumer.connect()
        events = await consumer.consume("events", start=SingleConsumer.BEGINNING)

    `start` is ``SingleConsumer.BEGINNING``, ``SingleConsumer.END`` (the default: only new records), a datetime
    (naive means UTC) or a timedelta before now. It applies to the first call for a topic; use ``seek`` afterwards.
    It also applies to partitions that are added later, and to a topic that is created later. With ``END``, those
    start at the first record produced since the first call.

    :param partitions: {topic: [partitions]} to assign manually, like ``assign`` in the Java client

    See BaseConsumer for the other arguments. `auto_offset_reset` defaults to "earliest", so a consumer that falls
    behind retention misses only the deleted records.
    """

    BEGINNING = EARLIEST
    END = LATEST

    def __init__(self, brokers, auto_offset_reset="earliest", partitions=None, **options):
        super(SingleConsumer, self).__init__(brokers, auto_offset_reset=auto_offset_reset, **options)
        self.partitions = None if partitions is None else _check_partitions(partitions)
        self._assignment.on_topic_recreated.append(self._begin_anew)
        # {topic that the brokers refuse: when it may be told again}
        self._refused = {}
        self._starts, self._starts_mentioned = {}, set()
        # {topic that was asked for: where partitions begin that come up later, a time in ms or EARLIEST}
        self._since = {}

    @gen.coroutine
    def _connect(self):
        yield super(SingleConsumer, self)._connect()
        self.cluster.on_change.append(lambda: self._add_new_partitions(self.cluster.updated_topics))

    def consume(self, topic, start=None, max_records=None):
        _check_start(start)
        return super(SingleConsumer, self).consume(topic, start, max_records)

    def consume_records(self, topic, start=None, max_records=None):
        _check_start(start)
        return super(SingleConsumer, self).consume_records(topic, start, max_records)

    consume.__doc__, consume_records.__doc__ = BaseConsumer.consume.__doc__, BaseConsumer.consume_records.__doc__

    def _mention_start(self, topic, start):
        """`start` counts once; whoever gives another one later may think that it counts then."""
        first = self._starts.setdefault(topic, start)
        if start is not None and start != first and topic not in self._starts_mentioned:
            self._starts_mentioned.add(topic)
            text = "start=%s is ignored because topic %s was first consumed with start=%s; use seek() instead"
            log.warning(text, _name_of(start), topic, _name_of(first))

    def _is_prepared(self, topic, start):
        is_known = topic in self.synced_offsets and topic not in self._fetcher.gone
        is_told = start is None or start == self._starts.get(topic) or topic in self._starts_mentioned
        return is_known and is_told and super(SingleConsumer, self)._is_prepared(topic, start)

    @gen.coroutine
    def _prepare(self, topic, start, deadline):
        if self.partitions is not None and topic not in self.partitions:
            raise UsageError(
                "topic %s is not in this consumer's partitions=%r; add it there" % (topic, self.partitions)
            )
        self._mention_start(topic, start)
        if topic not in self._since:
            yield self._begin(topic, start, deadline)
        elif topic not in self.synced_offsets or topic in self._fetcher.gone:
            if self._fetcher.has_buffered(topic):
                return
            try:
                yield self.cluster.topic(topic, max(0, deadline - clock.now()) * 1000)
            except (UnknownTopicError, DeadlineError, NoBrokersError):
                return
            self.synced_offsets.add(topic)
            self._add_new_partitions([topic])

    @gen.coroutine
    def _begin(self, topic, start, deadline):
        """Determine the offsets of a topic; of one that was refused no sooner than an error may be told again."""
        again = self._refused.get(topic, 0)
        if clock.now() < again:
            yield self._fetcher.bells.wait(topic, min(again, deadline) - clock.now())
            if clock.now() < again:
                return
        try:
            yield self.determine_offsets(topic, start)
        except BrokerError:
            self._refused[topic] = clock.now() + AGAIN_SECONDS
            raise
        self._refused.pop(topic, None)

    def determine_offsets(self, topic, start=None):
        """Look up each partition's offset for `start` (ListOffsets API) and seek to it.

        Partitions with an unreachable leader are looked up later, provided that at least one lookup succeeds.

        :raises UnknownTopicError: the topic does not appear within `max_wait_time` (at least one second)
        :raises DeadlineError: no offset is found within `api_timeout_ms`; includes the last error
        """
        call = None
        call = self._determine_offsets(topic, start, lambda: call is not None and call.cancelled())
        return call

    @futures.public_coroutine
    def _determine_offsets(self, topic, start, is_cancelled):
        self.check_usable()
        _check_start(start)
        timestamp = _timestamp(start)
        since = new_partition_offsets.moment() if timestamp == LATEST else timestamp
        partitions = yield self._partitions(topic, since)
        tps = [(topic, partition) for partition in partitions]
        # Where nothing is as late as `start`, it begins at the end. What comes while that is found out lies behind it.
        ends = (yield self._find_offsets(dict.fromkeys(tps, LATEST), in_part=True)) if timestamp >= 0 else {}
        found = yield self._find_offsets(dict.fromkeys(tps, timestamp), in_part=True)
        found = {tp: result if result.offset >= 0 else ends.get(tp) for tp, result in found.items()}
        if is_cancelled():
            # Seeking now would skip records that the application still expects.
            return
        self._since[topic] = since
        offsets = dict.fromkeys(partitions)
        offsets.update({partition: result.offset for (_, partition), result in found.items() if result is not None})
        self._fetcher.add_partitions(topic, offsets, timestamp)
        self.synced_offsets.add(topic)
        self._add_new_partitions([topic])

    @gen.coroutine
    def _partitions(self, topic, since):
        """The partitions of a topic; errors as of determine_offsets."""
        deadline = clock.now() + self.api_timeout_ms / 1000.0
        while True:
            try:
                partitions = yield self.cluster.topic(topic, max(self.max_wait_time, LEAST_WAIT_MS))
                raise gen.Return(self._chosen(topic, partitions))
            except UnknownTopicError:
                self._since[topic] = since
                raise
            except (DeadlineError, NoBrokersError):
                if self.closing or clock.now() > deadline:
                    raise

    def _chosen(self, topic, partitions):
        """Those that are to be read, of all that the topic has."""
        if self.partitions is None:
            return list(partitions)
        missing = sorted(set(self.partitions[topic]).difference(partitions))
        if missing:
            raise UsageError("topic %s has no partitions %r; choose from %r" % (topic, missing, sorted(partitions)))
        return self.partitions[topic]

    def _add_new_partitions(self, topics=None):
        for topic in self.synced_offsets if topics is None else self.synced_offsets.intersection(topics):
            new = set(self.cluster.topics.get(topic, ())) - set(self._fetcher.readers.get(topic, ()))
            if self.partitions is not None:
                new.intersection_update(self.partitions[topic])
            if new and self._since[topic] == EARLIEST:
                self._fetcher.add_partitions(topic, dict.fromkeys(new), EARLIEST)
            elif new:
                self._fetcher.add_partitions(topic, dict.fromkeys(new), None)
                self._tasks.spawn(self._begin_with([(topic, partition) for partition in new], self._since[topic]))

    @gen.coroutine
    def _begin_with(self, tps, since):
        """Begin with new partitions at their first records since then."""
        def unbegun():
            return {tp for tp in tps if self._assignment.needs_position(tp)}

        attempt = 0
        while unbegun() and not self.closing:
            is_refused = yield new_partition_offsets.begin(self, self._assignment, unbegun(), since, unbegun)
            if unbegun():
                pause = AGAIN_SECONDS if is_refused else self._tasks.backoff(attempt)
                yield self._tasks.sleep_unless_closing(pause)
                attempt += 1

    def _begin_anew(self, topic):
        """The topic was deleted and made again."""
        self._since[topic] = EARLIEST
        held = self._fetcher.readers[topic]
        self._fetcher.drop_partitions(topic, set(held) - set(self.cluster.topics[topic]))


def _check_partitions(given):
    """{topic: [numbers]} in order."""
    if not isinstance(given, dict) or not given:
        raise ConfigurationError("partitions must be {topic: [numbers]}, not %s" % settings.describe(given))
    chosen = {}
    for topic, numbers in given.items():
        settings.check_topic(topic)
        if not isinstance(numbers, (list, tuple, set, frozenset)) or not numbers:
            raise ConfigurationError(
                "partitions must map each topic to a list of numbers, not %s to %s"
                % (settings.describe(topic), settings.describe(numbers))
            )
        chosen[topic] = sorted({settings.whole("each number in partitions", number) for number in numbers})
    return chosen


def _name_of(start):
    return {None: "END", LATEST: "END", EARLIEST: "BEGINNING"}.get(start) or repr(start)


def _check_start(start):
    if start is not None and start not in (EARLIEST, LATEST):
        if not isinstance(start, (datetime.datetime, datetime.timedelta)):
            raise ConfigurationError(
                "start must be SingleConsumer.BEGINNING, SingleConsumer.END, a datetime or a timedelta, not %s"
                % settings.describe(start)
            )


def _timestamp(start):
    if start is None:
        return LATEST
    if isinstance(start, datetime.timedelta):
        return ago(start)
    return milliseconds(start) if isinstance(start, datetime.datetime) else start
