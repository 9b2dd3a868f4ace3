"""Produces random records, and stores the outcome that the producer reports for each in the history."""

import asyncio
import functools

import kiel
from tests.simulation.history import (
    ACKNOWLEDGED,
    FAILED,
    UNCERTAIN,
    UNOBSERVED,
    format_ids,
    record_value,
)
from tests.simulation.world import log_uniform

KEYS = (None, None, "apple", "pear", "plum")
HEADERS = (None, None, {"trace": "0af7651916cd43dd", "empty": None})


class Messages:
    """A collection for produce_many(). It creates each message when that is read, which fixes the record's order."""

    def __init__(self, count, create):
        self.records = []
        self._count = count
        self._create = create

    def __len__(self):
        return self._count

    def __iter__(self):
        for _ in range(self._count):
            record, value = self._create()
            self.records.append(record)
            yield value


class RecordWriter:
    """Writes through a Producer, or through a kiel.Transaction together with the history's `transaction`."""

    def __init__(self, process, target, transaction=None):
        self._process = process
        self._random = process.random
        self._history = process.world.history
        self._settings = process.world.settings
        self._target = target
        self._transaction = transaction
        self._pending = []

    def _create(self, topic, is_small=False, **fields):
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
        return record, record_value(record, padding)

    def produce(self, topic, partition=None, **fields):
        """Call produce(). `fields` go to the history's Record."""
        record, value = self._create(topic, **fields)
        key = self._random.choice(KEYS)
        headers = self._random.choice(HEADERS)
        self._process.log(f"produces {record} to {topic}, {record.size} bytes")
        try:
            future = self._target.produce(topic, value, key=key, partition=partition, headers=headers)
        except kiel.KielError as error:
            self._finish([record], FAILED, error)
            raise
        self._watch(future, functools.partial(self._produced, record))

    def produce_invalid(self, topic):
        """Produce a record that the serializer rejects."""
        future = self._target.produce(topic, -1)
        record, _ = self._create(topic, is_small=True)
        self._process.log(f"produces {record} to {topic}, which cannot be serialized")
        self._watch(future, functools.partial(self._produced_invalid, record))

    def _produced_invalid(self, record, future):
        self._finish([record], UNOBSERVED if future.cancelled() or future.exception() is None else FAILED)

    def produce_many(self, topic, count):
        messages = Messages(count, functools.partial(self._create, topic))
        self._process.log(f"calls produce_many() with {count} records for {topic}")
        future = self._target.produce_many(topic, messages if self._random.random() < 0.5 else iter(messages))
        self._watch(future, functools.partial(self._produced_many, messages))

    def produce_some(self, topics):
        """Produce a random burst of records."""
        if self._random.random() < 0.15:
            self.produce_many(self._random.choice(topics), self._random.randint(1, 6))
        else:
            for _ in range(self._random.choice([1, 1, 2, 3, 6])):
                self.produce(self._random.choice(topics))

    async def wait(self):
        """Wait until every record has an outcome."""
        while self._pending:
            await asyncio.wait(self._pending)

    def _watch(self, future, record_outcome):
        def finished(_):
            self._pending.remove(future)
            self._process.calls.remove(future)
            record_outcome(future)

        self._pending.append(future)
        self._process.calls.append(future)
        future.add_done_callback(finished)

    def _produced(self, record, future):
        if future.cancelled():
            self._finish([record], UNOBSERVED)
        elif future.exception() is None:
            record.partition = future.result().partition
            record.offset = future.result().offset
            self._finish([record], ACKNOWLEDGED)
        else:
            record.partition = future.exception().partition
            cause = future.exception().cause
            is_uncertain = isinstance(cause, (kiel.DeadlineError, kiel.UncertainError))
            self._finish([record], UNCERTAIN if is_uncertain else FAILED, cause)

    def _produced_many(self, messages, future):
        if future.cancelled():
            self._finish(messages.records, UNOBSERVED)
        elif future.exception() is not None:
            self._finish(messages.records, UNOBSERVED, future.exception())
        else:
            if future.result() != len(messages):
                self._history.violate("wrong count", f"produce_many() returned {future.result()} of {len(messages)}")
            self._finish(messages.records, ACKNOWLEDGED)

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
