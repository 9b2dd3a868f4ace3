"""The test helpers that work on both an embedded and a real cluster."""

import collections
import itertools
import os
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Literal, Self
lazy from datetime import datetime

from tornado import gen
from tornado.concurrent import Future

from kiel import settings
from kiel.exc import ConfigurationError, DeadlineError, DeserializationError, SchemaError, UsageError
from kiel.producing.produce_many import check_messages, with_first_checked
from kiel.producing.record_timestamps import copied_timestamp, record_timestamp
from kiel.protocol.records import to_headers
from kiel.protocol.records.chosen import keyed
from kiel.runtime import awaitable_results, clock, futures
from kiel.serde import interface as serde_interface
from kiel.serde.keys import encode_key
from kiel.serde.record_serialization import from_json, serialized, to_json
from kiel.serde.serde_arguments import check_deserializer, check_serializer
from kiel.testing import handler_errors
from kiel.testing.cluster_loop import InlineExecutor, LoopThread
from kiel.testing.state.errors import ApiError
lazy import kiel
lazy from kiel.protocol.records import Record
lazy from kiel.testing.embedded import MemoryStore
lazy from kiel.testing.external_cluster import KafkaStore

type Row = tuple[int, bytes | None, bytes | None, Any]  # timestamp, key, value, headers
type Store = MemoryStore | KafkaStore
type Serializer = Callable[[Any], Any] | Mapping[str, Callable[[Any], Any] | None]
type Deserializer = Callable[[bytes], Any] | Mapping[str, Callable[[bytes], Any] | None]
type Isolation = Literal["read_committed", "read_uncommitted"]
type KeyFunction = Callable[[Any], Any]
type Timestamp = int | datetime

REGISTRY_TIMEOUT_MS = 30000
POLL_SECONDS = 0.02
MAX_INT32 = 2**31 - 1


class ClusterHelpers:
    """Validates arguments and serializes values in the caller's thread, and runs the rest on the executor.

    Subclasses set ``_store`` to a MemoryStore or a KafkaStore, which have the same methods, and define ``_scan()``.
    """

    def __init__(self, executor: InlineExecutor | LoopThread) -> None:
        self._executor = executor
        self._pid = os.getpid()
        self._is_closed = False
        self._store: Store | None = None
        self._token = uuid.uuid4().hex[:12]
        self._numbers = itertools.count(1)
        self.brokers: list[str] = []
        self.bootstrap = ""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return "<%s %s%s>" % (type(self).__name__, self.bootstrap, " (closed)" if self._is_closed else "")

    def close(self) -> None:
        """Discard the test's data and release all resources. Safe to call twice."""
        # A forked child has no thread that could run this.
        if self._is_closed or self._pid != os.getpid():
            return
        closing = self._executor.submit(lambda: self._store and self._store.close())
        self._is_closed = True
        try:
            closing.result()
        finally:
            self._executor.stop()
            self._store = None

    def _check_usable(self) -> None:
        if self._is_closed:
            raise UsageError("this %s is closed" % type(self).__name__)
        if self._pid != os.getpid():
            raise UsageError("cannot use an %s in a forked child; create one in this process" % type(self).__name__)

    def _submit(self, operation: Callable[[Store], Any]) -> Any:
        self._check_usable()
        return self._executor.submit(operation, self._store)

    def _call(self, operation: Callable[[Store], Any]) -> Any:
        """Run ``operation(store)`` on the executor and wait for its result."""
        try:
            return self._submit(operation).result()
        except ApiError as error:
            raise ConfigurationError(error.args[0]) from None

    # Topics

    def unique_name(self, prefix: str) -> str:
        """Return a topic name, group id or transactional id that no other test uses."""
        return "%s-%s-%d" % (settings.plain_string(settings.text("prefix", prefix)), self._token, next(self._numbers))

    def create_topic(
        self, name: str, partitions: int = 1, replication: int = 1, configs: dict[str, Any] | None = None
    ) -> None:
        """Create a topic with this partition count, replication factor and dict of topic configs."""
        settings.check_topic(name)
        settings.whole("partitions", partitions, 1, 10000)
        settings.whole("replication", replication, 1, len(self.brokers))
        if not isinstance(configs, (Mapping, type(None))):
            raise ConfigurationError("configs must be a dict, not %s" % settings.describe(configs))
        overrides = {key: str(value) for key, value in (configs or {}).items()}
        self._call(lambda store: store.create_topic(name, partitions, replication, overrides))

    def delete_topic(self, name: str) -> None:
        """Delete a topic, its records and its committed offsets."""
        settings.check_topic(name)
        self._call(lambda store: store.delete_topic(name))

    def delete_records(self, topic: str, partition: int, before_offset: int) -> None:
        """Advance a partition's log start offset to `before_offset`."""
        settings.check_topic(topic)
        settings.whole("partition", partition, 0, MAX_INT32)
        settings.offset("before_offset", before_offset)
        self._call(lambda store: store.delete_records(topic, partition, before_offset))

    # Records

    def produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: int | None = None,
        timestamp: Timestamp | None = None,
        headers: Any = None,
        serializer: Serializer = to_json,
        key_serializer: Serializer | None = None,
    ) -> None:
        """Append a record. The arguments are those of :meth:`kiel.Producer.produce`.

        A missing topic is created with ``num.partitions`` partitions, four by default. A record without a key or
        partition goes to partition 0.
        """
        serializer, key_serializer = _serializers(topic, serializer, key_serializer)
        self._append(topic, partition, [_encode(topic, message, key, timestamp, headers, serializer, key_serializer)])

    def produce_many(
        self,
        topic: str,
        messages: Iterable[Any],
        key: KeyFunction | None = None,
        partition: int | None = None,
        serializer: Serializer = to_json,
        key_serializer: Serializer | None = None,
    ) -> None:
        """Append a record for each message, as ``produce()`` does. ``key(message)`` returns its key."""
        serializer, key_serializer = _serializers(topic, serializer, key_serializer)
        if key is not None:
            settings.function("key", key)
        check_messages(messages)
        messages = with_first_checked(messages)
        rows = [_encode(topic, each, key and key(each), None, None, serializer, key_serializer) for each in messages]
        self._append(topic, partition, rows)

    def _append(self, topic: str, partition: int | None, rows: list[Row]) -> None:
        settings.check_topic(topic)
        partitions = self._call(lambda store: store.ensure_topic(topic))
        if partition is not None:
            partitions = [settings.whole("partition", partition, 0, len(partitions) - 1)]
        by_partition = collections.defaultdict(list)
        for row in rows:
            by_partition[partitions[0] if row[1] is None else keyed(row[1], partitions)].append(row)
        self._call(lambda store: store.append(topic, by_partition))

    def records(
        self,
        topic: str,
        deserializer: Deserializer = from_json,
        isolation_level: Isolation = "read_committed",
        key_deserializer: Deserializer | None = None,
    ) -> list[kiel.Record[Any, Any]]:
        """Return every :class:`~kiel.Record` of a topic, ordered by partition and offset.

        :param deserializer: decodes each value; JSON by default, and ``bytes`` for raw values
        :param isolation_level: "read_uncommitted" includes open and aborted transactions
        :raises ConfigurationError: the topic does not exist
        """
        deserializer = _value_deserializer(topic, deserializer)
        key_deserializer = check_deserializer("key_deserializer", key_deserializer, topic)
        decode_value = _decoder(deserializer, False)
        decode_key = _decoder(key_deserializer, True)

        def convert(record: Record) -> Record:
            return record._replace(value=decode_value(record), key=decode_key(record))

        return self._read(topic, isolation_level, convert, deserializer, key_deserializer)

    def values(
        self, topic: str, deserializer: Deserializer = from_json, isolation_level: Isolation = "read_committed"
    ) -> list[Any]:
        """Return the values of ``records()``."""
        deserializer = _value_deserializer(topic, deserializer)
        return self._read(topic, isolation_level, _decoder(deserializer, False), deserializer, None)

    def _read(
        self,
        topic: str,
        isolation_level: str,
        convert: Callable[[Record], Any],
        deserializer: Callable[[bytes], Any],
        key_deserializer: Any,
    ) -> list[Any]:
        """Convert each record as it is read, so that only the result stays in memory."""
        settings.check_topic(topic)
        settings.one_of("isolation_level", isolation_level, ("read_committed", "read_uncommitted"))
        with self._scan(topic, isolation_level) as records:
            collect = _collector(records, convert)
            may_wait = isinstance(deserializer, serde_interface.Serde) or isinstance(
                key_deserializer, serde_interface.Serde
            )
            return _blocking(collect) if may_wait else collect()

    def _scan(self, topic: str, isolation_level: str) -> AbstractContextManager[Iterator[Record]]:
        """Provide a topic's raw records. Those of one partition are in order."""
        raise NotImplementedError

    # Consumer groups

    def caught_up(self, group: str, topics: str | Sequence[str], timeout_ms: float = 30000) -> Future[None]:
        """Return a Future that resolves once a consumer group has committed all ``records()`` of some topics.

        :param topics: a name or a list. Topics are checked in order, so list retry topics after their source
        :raises DeadlineError: the group still lags after `timeout_ms`, or a topic still does not exist. The message
            includes the exceptions that the group's consumers in this process are retrying
        """
        wait: CatchUpWait = CatchUpWait(group, topics, timeout_ms)
        result: Future[None] = Future()

        @gen.coroutine
        def poll() -> Any:
            with _with_handler_errors(group):
                while not result.done() and not (yield self._submit(wait.is_over)):
                    yield gen.sleep(POLL_SECONDS)

        poll().add_done_callback(lambda ended: futures.pass_on(ended, result))
        return result

    def wait_until_caught_up(self, group: str, topics: str | Sequence[str], timeout_ms: float = 30000) -> None:
        """Block until ``caught_up()`` would resolve. Use it for consumers in another thread or process."""
        if isinstance(self._executor, InlineExecutor):
            raise UsageError("wait_until_caught_up() would block a cluster with threaded=False; await caught_up()")
        wait = CatchUpWait(group, topics, timeout_ms)
        with _with_handler_errors(group):
            while not self._call(wait.is_over):
                time.sleep(POLL_SECONDS)


@contextmanager
def _with_handler_errors(group: str) -> Iterator[None]:
    try:
        yield
    except DeadlineError as error:
        error.args = ("\n".join([str(error), *handler_errors.describe(group)]),)
        raise


class CatchUpWait:
    """Looks for unconsumed records. Lag would not do: transaction markers and aborted records count towards it."""

    def __init__(self, group: str, topics: Any, timeout_ms: float) -> None:
        self._group = settings.text("group", group)
        self._timeout_ms = settings.number("timeout_ms", timeout_ms)
        self._topics = list(topics) if isinstance(topics, (list, tuple, set)) and topics else [topics]
        for topic in self._topics:
            settings.check_topic(topic)
        self._deadline = clock.now() + timeout_ms / 1000.0

    @gen.coroutine
    def is_over(self, store: Store) -> Any:
        for topic in self._topics:
            try:
                record = yield store.first_unconsumed(self._group, topic)
                if record is None:
                    continue
                reason = "It has not committed %s[%d] past offset %d." % (topic, record.partition, record.offset)
            except ApiError as error:
                reason = error.args[0]
            if clock.now() >= self._deadline:
                raise DeadlineError("Group %s did not catch up in %g ms. %s" % (self._group, self._timeout_ms, reason))
            return False
        return True


def _serializers(topic: str, serializer: Any, key_serializer: Any) -> tuple[Any, Any]:
    """Return the topic's value and key serializers."""
    for_values = check_serializer("serializer", serializer, topic) or to_json
    return for_values, check_serializer("key_serializer", key_serializer, topic)


def _value_deserializer(topic: str, given: Any) -> Any:
    """None keeps the raw bytes, but as an entry of a mapping it means JSON, as in a consumer."""
    return None if given is None else check_deserializer("deserializer", given, topic) or from_json


def _encode(
    topic: str,
    message: Any,
    key: Any,
    timestamp: Any,
    headers: Any,
    serializer: Callable[[Any], Any],
    key_serializer: Any,
) -> Row:
    awaitable_results.refuse_awaitable("key", key)
    headers = serde_interface.without_id_header(
        serde_interface.without_id_header(headers, serializer, False), key_serializer, True
    )
    if type(timestamp) is int and timestamp >= 0:
        # A test may need any timestamp that another client could have stored.
        timestamp = copied_timestamp(timestamp)
    try:
        if key is not None and key_serializer is not None:
            key = _serialize(key, key_serializer, topic, True)
        return (
            int(time.time() * 1000) if timestamp is None else record_timestamp(timestamp),
            None if key is None else encode_key(key)[0],
            None if message is None else _serialize(message, serializer, topic, False),
            _checked_headers(headers) or None,
        )
    except (TypeError, ValueError) as error:
        raise ConfigurationError("cannot encode the record: %s" % error)


def _checked_headers(headers: Any) -> list[tuple[str, bytes | None]]:
    pairs = to_headers(headers or ())
    for name, _ in pairs:
        if not isinstance(name, str):
            raise TypeError("a header name must be a string, not %s" % type(name).__name__)
    return pairs


def _serialize(value: Any, serializer: Callable[[Any], Any], topic: str, is_key: bool) -> Any:
    data = serialized(value, serializer, topic, is_key)
    return _blocking(data.encode) if isinstance(data, serde_interface.Deferred) else data


def _decoder(deserializer: Callable[[bytes], Any] | None, is_key: bool) -> Callable[[Record], Any]:
    """Return a function that returns a record's deserialized key or value."""
    name = "key_deserializer" if is_key else "deserializer"

    def decode(record: Record) -> Any:
        data = record.key if is_key else record.value
        if data is None or deserializer is None or deserializer is bytes:
            return data
        try:
            if isinstance(deserializer, serde_interface.Serde):
                result = deserializer.decoder(record.topic, is_key)(data, record.headers)
            else:
                result = deserializer(data)
        except serde_interface.NotReady, SchemaError:
            raise
        except Exception as error:
            failure = DeserializationError(record, error)
            failure.args = ("%s; pass %s=bytes to read the raw data" % (failure, name),)
            raise failure from error
        return awaitable_results.refuse_awaitable(name, result)

    return decode


def _collector(records: Iterator[Record], convert: Callable[[Record], Any]) -> Callable[[], list[Any]]:
    """Return a function that converts all records, ordered by partition. After NotReady, its next call resumes."""
    by_partition: dict[int, list[Any]] = collections.defaultdict(list)
    interrupted: list[Record] = []

    def collect() -> list[Any]:
        for record in itertools.chain(interrupted[:], records):
            try:
                by_partition[record.partition].append(convert(record))
            except serde_interface.NotReady:
                interrupted[:] = [record]
                raise
        result = by_partition.pop(0, [])
        for partition in sorted(by_partition):
            result += by_partition.pop(partition)
        return result

    return collect


def _blocking(function: Callable[[], Any]) -> Any:
    """Return the result of a format's `function`, waiting for its registry on another event loop."""
    thread = LoopThread()
    try:
        return thread.submit(serde_interface.when_ready, function, REGISTRY_TIMEOUT_MS).result()
    finally:
        thread.stop()
