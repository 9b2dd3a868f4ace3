"""EmbeddedCluster: in-memory brokers that speak Kafka's protocol on loopback ports of this process."""
import atexit
import contextlib
import itertools
from typing import TYPE_CHECKING

from tornado import gen

from kiel import settings
from kiel.exc import ConfigurationError, UsageError
from kiel.protocol import coordinator, errors, records
from kiel.testing import apis, names
from kiel.testing.apis import committed_offsets, produce, transactions
from kiel.testing.cluster_helpers import MAX_INT32, ClusterHelpers
from kiel.testing.cluster_loop import InlineExecutor, LoopThread
from kiel.testing.embedded_broker import EmbeddedBroker, EmbeddedState, FaultPlan, SeenRequest
from kiel.testing.server import BrokerTimers, closed_ports
from kiel.testing.state import broker_configs
from kiel.testing.state.cluster import DEFAULT_MAX_BYTES
from kiel.testing.state.errors import ApiError

if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterator, List, Literal, Optional, Sequence, Set, Tuple, Union  # noqa: F401

    Api = Union[type, str, int]  # a request class, an API name or an API key
    Error = Union[int, str, Tuple[Any, ...]]  # a code, a name or a row of kiel.protocol.errors

__all__ = ["EmbeddedCluster", "SeenRequest"]

BATCH_BYTES = 64 * 1024
COORDINATOR_TYPES = {"group": coordinator.GROUP, "transaction": coordinator.TRANSACTION}
# The API versions that transaction.version 2 requires (KIP-890)
TRANSACTIONS_V2 = {
    "produce": produce.ADDS_PARTITIONS, "txn_offset_commit": committed_offsets.ADDS_GROUP,
    "end_txn": transactions.BUMPS_EPOCH
}

_open = set()  # type: Set[EmbeddedCluster]


class MemoryStore(object):
    """Owns the brokers, and gives the helpers direct access to their state, past any injected faults."""

    def __init__(self, brokers, rebalance_delay_ms, max_bytes, faults, configs, port):
        # type: (int, int, int, FaultPlan, Dict[str, str], int) -> None
        self.state = EmbeddedState(BrokerTimers(), rebalance_delay_ms, max_bytes, configs)
        self.state.brokers = [
            EmbeddedBroker(self.state, number + 1, faults, port and port + number) for number in range(brokers)
        ]
        self.delete_topic, self.delete_records = self.state.delete_topic, self.state.delete_records
        self.advertise(apis.VERSIONS)

    def close(self):
        # type: () -> None
        for broker in self.state.brokers:
            broker.down()
            closed_ports.add(broker.port)
        self.state.timers.cancel_all()
        self.state.logs.clear()

    def advertise(self, versions):
        # type: (Dict[str, Tuple[int, int]]) -> None
        for broker in self.state.brokers:
            broker.versions = dict(versions)
        is_v2 = all(versions.get(api, (0, 0))[1] >= version for api, version in TRANSACTIONS_V2.items())
        self.state.features.update({"group.version": 1, "share.version": 1})
        self.state.features["transaction.version"] = 2 if is_v2 else 1

    def create_topic(self, name, partitions, replication, configs):
        # type: (str, int, int, Dict[str, str]) -> None
        self.state.create_topic(name, self.state.place_replicas(partitions, replication), configs)

    def ensure_topic(self, topic):
        # type: (str) -> List[int]
        self.state.ensure_topic(topic)
        return sorted(self.state.topics[topic])

    def set_leader(self, topic, partition, leader):
        # type: (str, int, Optional[int]) -> None
        self.state.ensure_topic(topic, partition + 1)
        self.state.require(topic, partition)
        self.state.set_leader(topic, partition, leader)
        self.state.changed.notify_all()

    def append(self, topic, rows_by_partition):
        # type: (str, Dict[int, List[Any]]) -> None
        for partition, rows in rows_by_partition.items():
            self.state.require(topic, partition)
            limit = min(BATCH_BYTES, int(self.state.config(topic, "max.message.bytes", partition)))
            try:
                for data in _batches(rows, limit):
                    produce.append(self.state, topic, partition, data)
            except ApiError as error:
                raise errors.exception(error.code, "%s[%d]" % (topic, partition), error.message)

    def read(self, topic, isolation_level):
        # type: (str, str) -> Iterator[records.Record]
        """Return an iterator over a snapshot, which decodes the records as the caller's thread consumes it."""
        return self._scan(topic, {}, isolation_level == "read_committed")

    @gen.coroutine
    def first_unconsumed(self, group, topic):
        # type: (str, str) -> Any
        return next(self._scan(topic, self.state.group(group, create=False).offsets, True), None)

    def _scan(self, topic, commits, read_committed):
        # type: (str, Dict[Tuple[str, int], Tuple[int, str]], bool) -> Iterator[Any]
        self.state.require(topic)
        snapshots = []
        for partition in sorted(self.state.topics[topic]):
            start, _ = commits.get((topic, partition), (0, u""))
            snapshots.append(self.state.log(topic, partition).records(topic, partition, start, read_committed))
        return itertools.chain.from_iterable(snapshots)


def _batches(rows, limit):
    # type: (List[Any], int) -> Iterator[bytes]
    builder = records.BatchBuilder()
    for row in rows:
        if builder.count and builder.size + records.record_size(*row[1:]) > limit:
            yield builder.build()
            builder = records.BatchBuilder()
        builder.append(*row)
    yield builder.build()


def _static_configs(configs, brokers, rebalance_delay_ms):
    # type: (Optional[Dict[str, Any]], int, int) -> Dict[str, str]
    static = broker_configs.parse_static(configs)
    if int(static.get("default.replication.factor", 1)) > brokers:
        raise ConfigurationError("default.replication.factor must not exceed the number of brokers (%d)" % brokers)
    if rebalance_delay_ms and "group.initial.rebalance.delay.ms" in static:
        raise ConfigurationError("set either group_rebalance_delay_ms or group.initial.rebalance.delay.ms, not both")
    return static


class EmbeddedCluster(ClusterHelpers):
    """An in-memory Kafka cluster for tests, on 127.0.0.1.

    ``brokers`` is the list of "host:port" addresses, ordered by broker id. ``bootstrap`` joins them with commas.

    Use it as a context manager or call ``close()``. Otherwise it runs until the interpreter exits.

    :param brokers: number of brokers; their ids start at 1
    :param group_rebalance_delay_ms: how long an empty consumer group's first rebalance waits for more members
    :param max_bytes: memory limit for stored batches. Beyond it, producing fails with POLICY_VIOLATION
    :param threaded: False runs the brokers on the running event loop instead of in their own thread
    :param configs: a dict of :ref:`broker configs <embedded-broker-configs>`, such as ``{"num.partitions": 2}``
    :param port: the port of broker 1; the other brokers use the ports after it. 0 chooses free ports
    :raises KielError: a port is in use
    :raises ConfigurationError: an argument is invalid, such as an unknown broker or partition
    :raises UsageError: a method is called after ``close()`` or in a forked child

    The cluster applies the :ref:`configs of a share group <share-group-configs>`, and ``caught_up()`` covers share
    groups. Unlike Kafka, it assigns every partition to every member of one, allows any lock duration, does not shrink
    fetches near the delivery limit, and writes no dead letters of its own.

    It also serves confluent-kafka, aiokafka and kafka-python.

    .. rubric:: Supported broker configs

    Defaults are Kafka 4.4's unless the table gives another.

    .. list-table::
       :header-rows: 1
       :widths: 20 80

       * - Subject
         - Configs
       * - Topics
         - ``num.partitions`` (4; at most 10,000), ``default.replication.factor`` (the number of brokers, up to 3),
           ``auto.create.topics.enable``, ``delete.topic.enable``
       * - Topic defaults (dynamic)
         - ``message.max.bytes``, ``min.insync.replicas``, ``log.cleanup.policy``, ``log.cleaner.delete.retention.ms``,
           ``log.cleaner.min.compaction.lag.ms``, ``log.message.timestamp.type``,
           ``log.message.timestamp.before.max.ms``, ``log.message.timestamp.after.max.ms``
       * - Classic groups
         - ``group.initial.rebalance.delay.ms`` (0), ``group.min.session.timeout.ms`` (1),
           ``group.max.session.timeout.ms``, ``group.max.size``
       * - KIP-848 groups
         - ``group.consumer.heartbeat.interval.ms`` (200), ``group.consumer.session.timeout.ms``,
           ``group.consumer.max.size``
       * - Share groups
         - ``group.share.heartbeat.interval.ms``, ``group.share.session.timeout.ms``,
           ``group.share.record.lock.duration.ms``, ``group.share.delivery.count.limit``,
           ``group.share.partition.max.record.locks``
       * - Limits of group configs
         - ``group.consumer.min.NAME`` and ``group.consumer.max.NAME`` for ``heartbeat.interval.ms`` and
           ``session.timeout.ms``, and likewise ``group.share.min.NAME`` and ``group.share.max.NAME`` for each share
           group config. By default they impose no limit.
       * - Requests
         - ``socket.request.max.bytes``, ``fetch.max.bytes``, ``offset.metadata.max.bytes``,
           ``transaction.max.timeout.ms``, ``max.request.partition.size.limit``,
           ``transaction.partition.verification.enable``

    An admin client can change the dynamic configs while the cluster runs, for one broker or as the cluster-wide default
    (broker name ``""``). As on Kafka, a topic's own config takes precedence, then the dynamic config of the partition's
    leader, the cluster-wide default and ``configs``. An attempt to set any other broker config fails with
    INVALID_REQUEST. That includes ``transaction.partition.verification.enable``, which is dynamic on Kafka.

    ``auto.create.topics.enable``, ``delete.topic.enable`` and ``min.insync.replicas`` restrict clients only, not the
    helpers. ``num.partitions`` and ``default.replication.factor`` apply to auto-created topics; ``create_topic()``
    defaults to one partition with one replica.
    """

    DISCONNECT = names.DISCONNECT  # type: Any

    def __init__(
        self, brokers=1, group_rebalance_delay_ms=0, max_bytes=DEFAULT_MAX_BYTES, threaded=True, configs=None, port=0
    ):
        # type: (int, int, int, bool, Optional[Dict[str, Any]], int) -> None
        settings.whole("brokers", brokers, 1, 1000)
        settings.whole("group_rebalance_delay_ms", group_rebalance_delay_ms, 0, MAX_INT32)
        settings.whole("max_bytes", max_bytes, 1, 2 ** 63 - 1)
        settings.whole("port", port, 0, 2 ** 16 - brokers)
        static = _static_configs(configs, brokers, group_rebalance_delay_ms)
        super(EmbeddedCluster, self).__init__(LoopThread() if settings.flag("threaded", threaded) else InlineExecutor())
        self._faults, self._versions = FaultPlan(), dict(apis.VERSIONS)
        try:
            self._store = self._call(
                lambda _: MemoryStore(brokers, group_rebalance_delay_ms, max_bytes, self._faults, static, port)
            )
            self.broker_up()
        except BaseException:
            self.close()
            raise
        self.brokers = [broker.address for broker in self._store.state.brokers]
        self.bootstrap = ",".join(self.brokers)
        if threaded:
            _open.add(self)

    def close(self):
        # type: () -> None
        """Stop the brokers and their thread, and discard all data. Safe to call twice."""
        _open.discard(self)
        super(EmbeddedCluster, self).close()

    @contextlib.contextmanager
    def _scan(self, topic, isolation_level):
        # type: (str, str) -> Iterator[Iterator[records.Record]]
        yield self._call(lambda store: store.read(topic, isolation_level))

    # Topics

    def compact(self, topic):
        # type: (str) -> None
        """Run one pass of Kafka's log cleaner over a topic, so that only the latest record of each key remains.

        Records keep their offsets. A tombstone survives this call, and a call after ``delete.retention.ms`` removes it.

        It acts as if the active segment had just been rolled. The brokers serve no requests meanwhile.

        - Records without a key are removed. The start and end offsets do not change, and consumers and share groups
          skip the gaps.
        - Aborted records are removed. A transaction marker expires after ``delete.retention.ms`` like a tombstone,
          starting with the pass after the one that removed its transaction's last record.
        - The pass stops at the first open transaction, and at the first batch younger than ``min.compaction.lag.ms``.
          Records from there on neither change nor supersede earlier ones.
        - Batches keep their compression, and a producer's retries are still recognized as duplicates.
        - As on Kafka, the newest cleaned batch and each producer's last batch remain even if they are empty. aiokafka
          0.15 and kafka-python 3.0 fail on an empty transaction marker with ``read_committed``.

        :raises ConfigurationError: the topic does not exist, or its ``cleanup.policy`` does not include "compact"
        """
        settings.check_topic(topic)
        self._call(lambda store: store.state.compact(topic))

    def topic_error(self, topic, error):
        # type: (str, Error) -> None
        """Report `error` for the topic in every Metadata response; 0 clears the error.

        Creates the topic if it does not exist. `error` is a code, a name or an entry of ``kiel.protocol.errors``.
        """
        settings.check_topic(topic)
        code = names.error_code(error)
        self._call(lambda store: store.state.topic_errors.update({topic: code}))
        self._call(lambda store: store.ensure_topic(topic))

    def set_leader(self, topic, partition, broker_id):
        # type: (str, int, Optional[int]) -> None
        """Set a partition's leader and increment its leader epoch. None makes the partition leaderless."""
        settings.check_topic(topic)
        settings.whole("partition", partition, 0, MAX_INT32)
        self._check_broker_id(broker_id)
        self._call(lambda store: store.set_leader(topic, partition, broker_id))

    # Brokers

    def broker_down(self, broker_id=None):
        # type: (Optional[int]) -> None
        """Close a broker's connections and port, and remove it from metadata. None stops all brokers.

        Leaders and coordinators do not change; call ``set_leader()`` and ``set_coordinator()`` to move them.
        """
        self._for_brokers(broker_id, EmbeddedBroker.suspend)

    def broker_up(self, broker_id=None):
        # type: (Optional[int]) -> None
        """Restart a broker on its previous port. None restarts all brokers."""
        self._for_brokers(broker_id, EmbeddedBroker.up)

    def set_rtt(self, broker_id, ms):
        # type: (Optional[int], int) -> None
        """Delay each of a broker's responses by `ms` milliseconds. None selects all brokers."""
        settings.whole("ms", ms, 0, MAX_INT32)
        self._for_brokers(broker_id, lambda broker: broker.set_rtt(ms))

    def set_coordinator(self, kind, key, broker_id):
        # type: (Literal["group", "transaction"], str, int) -> None
        """Make a broker a group or transaction coordinator.

        `kind` is "group" or "transaction". `key` is the group id or transactional id.
        """
        settings.one_of("kind", kind, ("group", "transaction"))
        settings.whole("broker_id", broker_id, 1, len(self.brokers))
        change = {(COORDINATOR_TYPES[kind], settings.text("key", key)): broker_id}
        self._call(lambda store: store.state.coordinators.update(change))

    def _for_brokers(self, broker_id, action):
        # type: (Optional[int], Callable[[EmbeddedBroker], Any]) -> None
        self._check_broker_id(broker_id)
        self._call(lambda store: [action(each) for each in store.state.brokers if broker_id in (None, each.node_id)])

    def _check_broker_id(self, broker_id):
        # type: (Optional[int]) -> None
        if broker_id is not None:
            settings.whole("broker_id", broker_id, 1, len(self.brokers))

    # Responses

    def push_errors(self, api, errors, broker_id=None):
        # type: (Api, Sequence[Error], Optional[int]) -> None
        """Fail the next requests of an API, with one of `errors` per request.

        A failed request has no effect, except that UNKNOWN_MEMBER_ID removes the member from its group.

        The requests that find and read the marker of ``kiel groups pause`` get no errors and are not tracked, unless
        ``set_coordinator()`` has named its group id, ``GROUP.kiel-pause``.

        :param api: a name ("produce"), an API key or a kiel request class
        :param errors: a list of error names ("NOT_LEADER_OR_FOLLOWER"), codes or entries of ``kiel.protocol.errors``. 0
            responds normally, and ``DISCONNECT`` closes the connection
        :param broker_id: affect only this broker. Its errors are used before cluster-wide ones
        """
        key = names.api_key(api)
        if not isinstance(errors, (list, tuple)):
            raise ConfigurationError("errors must be a list, not %s" % settings.describe(errors))
        codes = [names.error_code(error) for error in errors]
        self._check_broker_id(broker_id)
        self._call(lambda _: self._faults.errors[key, broker_id].extend(codes))

    def clear_errors(self, api):
        # type: (Api) -> None
        """Discard the API's pending cluster-wide errors. Errors pushed for a single broker remain."""
        key = names.api_key(api)
        self._call(lambda _: self._faults.errors[key, None].clear())

    def api_versions(self):
        # type: () -> Dict[int, Tuple[int, int]]
        """Return the advertised API versions as {API key: (lowest, highest)}."""
        self._check_usable()
        return {names.KEYS[api]: versions for api, versions in self._versions.items()}

    def set_api_versions(self, api, lowest, highest):
        # type: (Api, Optional[int], Optional[int]) -> None
        """Advertise only these versions of an API. None for both removes the API, as on an older broker.

        A request with another version closes its connection, even if that version was negotiated earlier.
        """
        name = names.api_name(names.api_key(api))
        if lowest is None and highest is None:
            self._versions.pop(name, None)
        elif name not in apis.VERSIONS:
            raise ConfigurationError("EmbeddedCluster does not support the %s API" % name)
        else:
            settings.whole("highest", highest, *apis.VERSIONS[name])
            settings.whole("lowest", lowest, apis.VERSIONS[name][0], highest)
            self._versions[name] = lowest, highest
        self._call(lambda store: store.advertise(self._versions))

    # Requests

    def track_requests(self):
        # type: () -> None
        """Start recording requests, and discard those recorded earlier."""
        self._check_usable()
        self._faults.seen = []

    def clear_requests(self):
        # type: () -> None
        """Discard the recorded requests and keep recording."""
        self._check_usable()
        if self._faults.seen:
            self._faults.seen = []

    def requests(self, api=None):
        # type: (Optional[Api]) -> List[SeenRequest]
        """Return the recorded requests in arrival order as :class:`SeenRequest`, optionally for one API."""
        self._check_usable()
        if self._faults.seen is None:
            raise UsageError("requests are not being recorded; call track_requests() first")
        key = None if api is None else names.api_key(api)
        return [request for request in list(self._faults.seen) if key in (None, request.api_key)]


@atexit.register
def _close_all():
    # type: () -> None
    for cluster in list(_open):
        cluster.close()
