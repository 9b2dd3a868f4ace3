"""Produces random records, and stores the outcome that the producer reports for each in the history."""

import asyncio
import dataclasses
import functools
import time
import uuid
import zlib

import kiel
from tests.simulation import situations
from tests.simulation.history import (
    ACKNOWLEDGED,
    FAILED,
    PENDING,
    UNCERTAIN,
    UNOBSERVED,
    BulkFailure,
    Contents,
    format_ids,
    record_id,
    record_value,
)
from tests.simulation.workloads.slow_schemas import SlowSchemas
from tests.simulation.world import log_uniform

KEYS = (None, None, None, None, "apple", "pear", b"plum", 7, uuid.UUID(int=7))
HEADERS = (None, None, None, {"trace": "0af7651916cd43dd", "empty": None}, [("tag", b"a"), ("tag", b"b")])
# More than the producer reports in one step
MAX_BURST = 600

BUFFER_FULL = situations.declare("try_produce() found the buffer full")
SOURCE_BROKEN = situations.declare("the iterable of produce_many() raised")
BULK_FAILED = situations.declare("produce_many() failed for only some of its records")


@dataclasses.dataclass
class WriterHabits:
    """What a run's producers do. All processes agree, so that a key has one partition."""

    partitioner: str | None
    has_key_maker: bool
    has_key_serializer: bool
    has_schemas: bool
    tries: bool
    max_burst: int

    @classmethod
    def choose(cls, world):
        random = world.random("writer habits")
        return cls(
            partitioner=random.choice([None, None, None, None, "consistent_random", "callback"]),
            has_key_maker=random.random() < 0.15,
            has_key_serializer=random.random() < 0.15,
            has_schemas=random.random() < 0.15,
            tries=random.random() < 0.3,
            max_burst=random.choice([6] * 12 + [30] * 6 + [MAX_BURST]),
        )

    def producer_settings(self, process):
        return dict(
            serializer=SlowSchemas(process) if self.has_schemas else bytes,
            key_serializer=_serialize_key if self.has_key_serializer else None,
            key_maker=_make_key if self.has_key_maker else None,
            partitioner=_choose_partition if self.partitioner == "callback" else self.partitioner,
        )

    def stored_key(self, key, value):
        if key is None and self.has_key_maker:
            key = _make_key(value)
        if key is None:
            return None
        return _serialize_key(key) if self.has_key_serializer else _to_bytes(key)


def _to_bytes(value):
    return value if value is None or isinstance(value, bytes) else str(value).encode()


def _serialize_key(key):
    return b"<%s>" % _to_bytes(key)


def _make_key(value):
    return f"key{record_id(value) % 3}"


def _choose_partition(key, partitions):
    return partitions[len(_to_bytes(key) or b"") % len(partitions)]


class BrokenSource(Exception):
    """The iterable of produce_many() fails."""


class Messages:
    """A collection for produce_many(). It creates each message when that is read, which fixes the record's order.

    If it `is_broken`, it raises instead of returning the last message. ``flushed_count`` is the number of messages that
    had been read when a later flush() returned. Each message takes `seconds` of CPU time.
    """

    def __init__(self, topic, count, create, is_broken, is_sized, seconds):
        self.topic = topic
        self.records = []
        self.is_sized = is_sized
        self.flushed_count = count
        self._is_broken = is_broken
        self._count = count
        self._seconds = seconds
        self._create = create

    def __len__(self):
        return self._count

    def __iter__(self):
        for _ in range(self._count - self._is_broken):
            record, value = self._create()
            self.records.append(record)
            asyncio.get_running_loop().selector.now += self._seconds
            yield value
        if self._is_broken:
            raise BrokenSource()


class RecordWriter:
    """Writes through a Producer, or through a kiel.Transaction together with the history's `transaction`."""

    def __init__(self, process, target, transaction=None):
        self._process = process
        self._random = process.random
        self._history = process.world.history
        self._settings = process.world.settings
        self._habits = WriterHabits.choose(process.world)
        self._target = target
        self._transaction = transaction
        self._pending = {}
        self._has_written_large_burst = False

    def _create(self, topic, partition=None, key=None, headers=None, timestamp=None, is_small=False, **fields):
        is_small = is_small or self._random.random() < 0.5
        max_bytes = self._settings.max_value_bytes
        size = 10 if is_small else int(log_uniform(self._random, max_bytes / 8, max_bytes))
        is_compressible = self._random.random() < 0.3
        padding = bytes(size) if is_compressible else self._random.getrandbits(8 * size).to_bytes(size, "big")
        is_transactional = self._transaction is not None
        record = self._history.add_record(
            self._process.name, topic, size=size, is_transactional=is_transactional, **fields
        )
        if is_transactional:
            self._transaction.records.append(record)
        value = record_value(record, padding)
        pairs = headers.items() if isinstance(headers, dict) else headers or ()
        stored_headers = tuple((name, _to_bytes(each)) for name, each in pairs)
        record.contents = Contents(self._habits.stored_key(key, value), zlib.crc32(value), stored_headers, timestamp)
        record.chosen_partition = partition
        if partition is None and self._habits.partitioner == "callback":
            record.chosen_partition = _choose_partition(record.contents.key, range(self._settings.topics[topic]))
        return record, value

    def _some_partition(self, topic):
        return self._random.randrange(self._settings.topics[topic]) if self._random.random() < 0.15 else None

    def produce(self, topic, partition=None, **fields):
        """Call produce() or try_produce(). `fields` go to the history's Record."""
        random = self._random
        options = dict(
            key=random.choice(KEYS),
            partition=partition,
            headers=random.choice(HEADERS) if self._settings.has_record_batches else None,
            timestamp=int(time.time() * 1000) - random.randrange(5000) if random.random() < 0.2 else None,
        )
        record, value = self._create(topic, **options, **fields)
        self._process.log(f"produces {record} to {topic}, {record.size} bytes")
        tries = self._habits.tries and self._transaction is None and not record.is_fresh
        try:
            future = (self._target.try_produce if tries else self._target.produce)(topic, value, **options)
        except kiel.BufferFullError as error:
            self._history.reach(BUFFER_FULL)
            self._finish([record], FAILED, error)
        except kiel.KielError as error:
            self._finish([record], FAILED, error)
            raise
        else:
            self._watch(future, record, self._produced)

    def produce_invalid(self, topic):
        """Produce a record that the serializer rejects."""
        future = self._target.produce(topic, -1)
        record, _ = self._create(topic, is_small=True)
        self._process.log(f"produces {record} to {topic}, which cannot be serialized")
        self._watch(future, record, self._produced_invalid)

    def _produced_invalid(self, record, future):
        self._finish([record], UNOBSERVED if future.cancelled() or future.exception() is None else FAILED)

    def produce_many(self, topic, count, is_small=False, may_break=True):
        partition = self._some_partition(topic)
        create = functools.partial(self._create, topic, partition, is_small=is_small)
        seconds = self._random.choice([0, 0.002]) * (count <= 12)
        is_broken = may_break and self._random.random() < 0.15
        messages = Messages(topic, count, create, is_broken, self._random.random() < 0.5, seconds)
        self._process.log(f"calls produce_many() with {count} records for {topic}")
        iterable = messages if messages.is_sized else iter(messages)
        self._watch(self._target.produce_many(topic, iterable, partition=partition), messages, self._produced_many)

    def produce_some(self, topics):
        """Produce a random burst of records."""
        random = self._random
        count = random.choice([1, 1, 2, 3, 6])
        # Each burst of single records needs as many requests.
        if random.random() < 0.3 and not self._has_written_large_burst:
            most = min(self._habits.max_burst, 12 * self._settings.producer["batch_size"])
            count = random.randint(most // 2, most)
            self._has_written_large_burst = count > 30
        if random.random() < 0.2:
            self.produce_many(random.choice(topics), count, is_small=count > 12)
        else:
            for _ in range(count):
                topic = random.choice(topics)
                self.produce(topic, self._some_partition(topic), is_small=count > 12)

    async def wait(self):
        """Wait until every record has an outcome."""
        while self._pending:
            await asyncio.wait(self._pending)

    async def flush(self, timeout_ms=None):
        earlier = list(self._pending.items())
        try:
            await self._target.flush(timeout_ms)
        except kiel.RecordsLostError as error:
            # The Future of a failed record was cancelled. The flush has still waited for every record.
            self._process.log(f"continues after {error!r}")
        for future, subject in earlier:
            if isinstance(subject, Messages):
                subject.flushed_count = min(subject.flushed_count, len(subject.records))
            elif not future.done() and subject.outcome == PENDING:
                self._history.violate("flush() returned early", f"{subject} has no outcome")

    def _watch(self, future, subject, record_outcome):
        def finished(_):
            del self._pending[future]
            self._process.calls.remove(future)
            record_outcome(subject, future)

        self._pending[future] = subject
        self._process.calls.append(future)
        future.add_done_callback(finished)

    def _produced(self, record, future):
        if future.cancelled():
            self._finish([record], UNOBSERVED)
        elif future.exception() is None:
            record.partition = future.result().partition
            # With required_acks=0, it is -1.
            record.offset = None if self._settings.producer.get("required_acks") == 0 else future.result().offset
            self._finish([record], ACKNOWLEDGED)
        else:
            record.partition = future.exception().partition
            cause = future.exception().cause
            is_uncertain = isinstance(cause, (kiel.DeadlineError, kiel.UncertainError))
            self._finish([record], UNCERTAIN if is_uncertain else FAILED, cause)

    def _produced_many(self, messages, future):
        error = None if future.cancelled() else future.exception()
        if self._transaction is not None and not future.cancelled() and len(messages.records) < len(messages):
            # This stands for the unread messages, without which the transaction must not commit.
            self._finish([self._create(messages.topic, is_small=True)[0]], UNOBSERVED)
        if isinstance(error, BrokenSource):
            self._history.reach(SOURCE_BROKEN)
            self._finish(messages.records, UNOBSERVED)
        elif future.cancelled() or error is not None:
            self._finish(messages.records, UNOBSERVED, error)
        else:
            if messages.is_sized and messages.flushed_count < len(messages):
                self._history.violate("flush() returned early", f"{messages.records[-1]} had not been read")
            if future.result() != len(messages):
                self._history.violate("wrong count", f"produce_many() returned {future.result()} of {len(messages)}")
            self._finish(messages.records, ACKNOWLEDGED)
        if isinstance(error, kiel.ProduceError) and not self._process.has_crashed:
            self._history.bulk_failures.append(BulkFailure(messages.records, error.acknowledged, error.failed))
            if error.acknowledged:
                self._history.reach(BULK_FAILED)

    def _finish(self, records, outcome, cause=None):
        if not isinstance(cause, (kiel.KielError, type(None))):
            self._history.violate("unexpected error", f"{self._process.name}: {cause!r}")
        details = "" if cause is None else f": {cause!r}"
        for record in records:
            record.outcome = UNOBSERVED if self._process.has_crashed else outcome
            record.cause = "" if cause is None else type(cause).__name__
            record.finished_at = self._history.now()
            if record.offset is not None:
                details = f" at {record.topic}[{record.partition}] offset {record.offset}"
        self._process.log(f"{format_ids(record.id for record in records)} {outcome}{details}")
