"""The ``kiel_cluster`` fixture on a real cluster (``pytest --kiel-brokers``).

No request starts Kafka's log cleaner, and the fixture never changes the brokers' configs. Kafka makes a transaction's
records visible shortly after it confirms the commit. On Kafka 3.0 and later, the helpers wait for that.
"""

import contextlib
import itertools
from collections.abc import Callable, Iterator
from typing import Any

from tornado import gen, locks

import kiel
from kiel import settings
from kiel.exc import BrokerError, DeadlineError, ProduceError, RecordTooLargeError, UnsupportedVersionError, UsageError
from kiel.producing.record_timestamps import copied_timestamp
from kiel.protocol import errors
from kiel.runtime import clock, escaping, futures
from kiel.testing.cluster_helpers import POLL_SECONDS, ClusterHelpers
from kiel.testing.cluster_loop import LoopThread
from kiel.testing.embedded import EmbeddedCluster
from kiel.testing.state import broker_configs
from kiel.testing.state.configs import items
from kiel.testing.state.errors import ApiError, codes
lazy from kiel.protocol.records import Record
lazy from kiel.testing.cluster_helpers import Row

log = escaping.logger(__name__)

TIMEOUT_SECONDS = 60
# The states of a transaction whose markers are being written
COMPLETING = "PrepareCommit", "PrepareAbort"


class ExternalCluster(ClusterHelpers):
    """EmbeddedCluster's helpers for real brokers. Any other method of EmbeddedCluster calls ``skip(reason)``.

    So does the constructor, unless the brokers have the given `configs`. It does not change a cluster that others use.
    """

    DISCONNECT = EmbeddedCluster.DISCONNECT

    def __init__(self, brokers: Any, skip: Callable[[str], Any], configs: dict[str, Any] | None = None) -> None:
        required = broker_configs.parse_static(configs)
        partitions = int(required.get("num.partitions", broker_configs.DEFAULT_PARTITIONS))
        super().__init__(LoopThread())
        self._skip = skip
        try:
            self._kafka: KafkaStore = self._call(lambda _: KafkaStore(brokers, self._token, partitions))
            self._store = self._kafka
            self.brokers = self._call(lambda _: self._kafka.connect())
            differences = self._call(lambda _: self._kafka.config_differences(required)) if required else []
            if differences:
                skip("the test needs other broker configs: %s" % "; ".join(differences))
        except BaseException:
            self.close()
            raise
        self.bootstrap = ",".join(self.brokers)

    @contextlib.contextmanager
    def _scan(self, topic: str, isolation_level: str) -> Iterator[Iterator[Record]]:
        reader = self._call(lambda _: self._kafka.reader(topic, isolation_level))
        try:
            pages = iter(lambda: self._call(lambda _: self._kafka.read_page(reader)), [])
            yield itertools.chain.from_iterable(pages)
        finally:
            if not self._is_closed:
                self._call(lambda _: self._kafka.close_reader(reader))

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(EmbeddedCluster, name):
            raise AttributeError(name)
        return lambda *args, **kwargs: self._skip("%s() requires the embedded cluster" % name)


class KafkaStore:
    """MemoryStore's operations, through kiel's clients.

    Others may be using the cluster, so ``close()`` deletes only the topics that this object created, and the topics and
    groups whose names contain `token`.
    """

    def __init__(self, brokers: Any, token: str, partitions: int) -> None:
        self._brokers = brokers
        self._token = token
        self._partitions = partitions
        self._is_connected = False
        self._admin = kiel.Admin(brokers)
        self._producer: kiel.Producer | None = None
        self._producer_lock = locks.Lock()  # Several threads may call the helpers.
        self._created: set[str] = set()
        self._reads: set[Any] = set()
        self._readers: set[TopicReader] = set()
        self._is_closing: bool = False

    @gen.coroutine
    def connect(self) -> Any:
        """Return the addresses of all brokers."""
        yield self._admin.connect()
        self._is_connected = True
        brokers = sorted(self._admin.cluster.brokers.items())
        return [settings.address_text(broker.host, broker.port) for _, broker in brokers]

    @gen.coroutine
    def config_differences(self, required: dict[str, str]) -> Any:
        """Return a description of each config that has another value on some broker."""
        described = yield self._admin.describe_configs("broker", sorted(self._admin.cluster.brokers))
        differences = set()
        for found in described.values():
            for name, value in required.items():
                actual = found[name].value if name in found else None
                if actual is None or sorted(items(actual)) != sorted(items(value)):
                    differences.add("%s is %s, not %s" % (name, actual or "not set", value))
        return sorted(differences)

    @gen.coroutine
    def close(self) -> Any:
        self._is_closing = True
        try:
            # A cancelled caught_up() leaves its read running, with a consumer to close.
            yield futures.ended(list(self._reads))
            yield [self.close_reader(reader) for reader in list(self._readers)]
            if self._is_connected:
                yield self._clean_up()
        finally:
            yield self._admin.close()

    @gen.coroutine
    def _clean_up(self) -> Any:
        yield self._close_producer()
        topics, groups = yield [self._admin.list_topics(), self._admin.list_groups()]
        yield [self._discard_topic(topic) for topic in topics if topic in self._created or self._token in topic]
        for group in groups:
            try:
                if self._token in group:
                    yield self._admin.delete_groups(group)
            except (BrokerError, UsageError) as error:
                # A static or crashed member stays until its session expires.
                log.info("Consumer group %s was not deleted: %s", group, error)

    @gen.coroutine
    def _discard_topic(self, topic: str) -> Any:
        try:
            yield self.delete_topic(topic)
        except ApiError as error:
            if error.code != codes.TOPIC_DELETION_DISABLED:
                raise
            log.info("Topic %s was not deleted, because the cluster has delete.topic.enable=false", topic)

    @gen.coroutine
    def _close_producer(self) -> Any:
        with (yield self._producer_lock.acquire()):
            producer = self._producer
            self._producer = None
        if producer is not None:
            yield producer.close()

    @gen.coroutine
    def _await_metadata(self, topic: str, exists: bool) -> Any:
        deadline = clock.now() + TIMEOUT_SECONDS
        while (topic in (yield self._admin.list_topics())) != exists:
            if clock.now() > deadline:
                raise DeadlineError("Topic %s was not %s in time." % (topic, "created" if exists else "deleted"))
            yield gen.sleep(POLL_SECONDS)

    @gen.coroutine
    def create_topic(self, name: str, partitions: int, replication: int | None, configs: dict[str, str]) -> Any:
        yield _checked(self._admin.create_topics(name, partitions, replication, configs=configs))
        self._created.add(name)
        yield self._await_metadata(name, True)
        yield self._admin.list_offsets(name)  # waits for the leaders

    @gen.coroutine
    def delete_topic(self, name: str) -> Any:
        yield self._close_producer()  # Its metadata would be stale if the topic is recreated.
        yield _checked(self._admin.delete_topics(name))
        self._created.discard(name)
        yield self._await_metadata(name, False)

    def delete_records(self, topic: str, partition: int, offset: int) -> Any:
        return _checked(self._admin.delete_records({topic: {partition: offset}}))

    @gen.coroutine
    def ensure_topic(self, topic: str) -> Any:
        if topic not in (yield self._admin.list_topics()):
            try:
                yield self.create_topic(topic, self._partitions, None, {})
            except ApiError as error:
                if error.code != codes.TOPIC_ALREADY_EXISTS:
                    raise
                yield self._await_metadata(topic, True)
        described = yield self._admin.describe_topics(topic)
        return sorted(described[topic].partitions)

    @gen.coroutine
    def append(self, topic: str, rows_by_partition: dict[int, list[Row]]) -> Any:
        with (yield self._producer_lock.acquire()):
            if self._producer is None:
                self._producer = kiel.Producer(self._brokers, serializer=bytes)
            yield self._producer.connect()
            sent = [
                self._producer.produce(topic, value, key, partition, copied_timestamp(timestamp), headers)
                for partition, rows in rows_by_partition.items()
                for timestamp, key, value, headers in rows
            ]
        try:
            yield gen.multi(sent, quiet_exceptions=ProduceError)
        except ProduceError as error:
            if isinstance(error.cause, RecordTooLargeError):
                raise errors.exception(codes.MESSAGE_TOO_LARGE, topic)
            raise error.cause if isinstance(error.cause, BrokerError) else error

    @gen.coroutine
    def first_unconsumed(self, group: str, topic: str) -> Any:
        committed = yield _checked(self._admin.committed(group, topic))
        reader = self.reader(topic, "read_committed", committed.get(topic))
        try:
            found = yield self.read_page(reader)
        finally:
            yield self.close_reader(reader)
        return min(found, key=lambda record: record.partition) if found else None

    def reader(self, topic: str, isolation_level: str, starts: dict[int, int] | None = None) -> TopicReader:
        reader = TopicReader(self._brokers, self._admin, topic, isolation_level, starts or {})
        self._readers.add(reader)
        return reader

    def read_page(self, reader: TopicReader) -> Any:
        if self._is_closing:
            raise UsageError("the test cluster is closed")
        return self._track(reader.read_page())

    def close_reader(self, reader: TopicReader) -> Any:
        self._readers.discard(reader)
        return self._track(reader.close())

    def _track(self, operation: Any) -> Any:
        self._reads.add(operation)
        operation.add_done_callback(self._reads.discard)
        return operation


class TopicReader:
    """Reads a topic up to its end offsets, or its last stable offsets, at the time of the first ``read_page()``."""

    def __init__(
        self, brokers: Any, admin: kiel.Admin, topic: str, isolation_level: Any, starts: dict[int, int]
    ) -> None:
        self._admin = admin
        self._topic = topic
        self._starts = starts
        self._consumer: kiel.SingleConsumer[bytes] = kiel.SingleConsumer(
            brokers, deserializer=bytes, isolation_level=isolation_level, max_wait_time=POLL_SECONDS * 1000
        )
        self._ends: dict[int, Any] = {}

    def close(self) -> Any:
        return gen.convert_yielded(self._consumer.close())

    @gen.coroutine
    def _await_markers(self, topic: str) -> Any:
        """Wait for the topic's ended transactions. Kafka confirms a commit before it makes the records visible."""
        try:
            ids = list((yield self._admin.list_transactions(COMPLETING)))
        except UnsupportedVersionError:  # before Kafka 3.0
            return
        deadline = clock.now() + TIMEOUT_SECONDS
        while ids:
            if clock.now() > deadline:
                raise DeadlineError("Transaction %s on topic %s did not complete in time." % (ids[0], topic))
            yield gen.sleep(POLL_SECONDS)
            found = yield self._admin.describe_transactions(ids)
            ids = [each.id for each in found.values() if each.state in COMPLETING and topic in each.partitions]

    @gen.coroutine
    def _open(self) -> Any:
        topic = self._topic
        consumer = self._consumer
        yield self._await_markers(topic)
        bounds = (yield _checked(self._admin.list_offsets(topic)))[topic]
        yield consumer.connect()
        yield consumer.determine_offsets(topic, consumer.END)
        self._ends = {partition: consumer.position(topic, partition) for partition in bounds}
        for partition, (start, end) in bounds.items():
            consumer.seek(topic, partition, min(end, max(start, self._starts.get(partition, 0))))

    @gen.coroutine
    def read_page(self) -> Any:
        """Return the next records, or an empty list at the end."""
        if not self._ends:
            yield self._open()
        topic = self._topic
        deadline = clock.now() + TIMEOUT_SECONDS
        found: list[Record] = []
        while not found and any(self._consumer.position(topic, each) < end for each, end in self._ends.items()):
            if clock.now() > deadline:
                raise DeadlineError("Topic %s could not be read in %d s." % (topic, TIMEOUT_SECONDS))
            found = yield self._consumer.consume_records(topic)
        return found


@gen.coroutine
def _checked(operation: Any) -> Any:
    """Report a broker's refusal as the embedded cluster does."""
    try:
        result = yield operation
    except BrokerError as error:
        raise ApiError(error.code, str(error))
    return result
