"""The state that all brokers of a fake cluster share."""

import re
import uuid
import zlib
from collections.abc import Mapping

from tornado import locks

from kiel.runtime import escaping
from kiel.testing.state import configs
from kiel.testing.state.broker_configs import (
    BROKER,
    DEFAULT_REPLICATION,
    DEFAULT_SOURCE,
    DYNAMIC,
    GROUP_SOURCE,
    GROUP_SYNONYMS,
    MAX_PARTITIONS,
    TOPIC_SOURCE,
    TOPIC_SYNONYMS,
    BrokerConfigs,
    Synonym,
)
from kiel.testing.state.classic_group import ClassicGroup
from kiel.testing.state.errors import ApiError, codes
from kiel.testing.state.fetch_sessions import FetchSessionCache
from kiel.testing.state.log import BATCH_OVERHEAD_BYTES, PartitionLog
from kiel.testing.state.log_cleaner import LogCleaner
from kiel.testing.state.transactions import TransactionalId
lazy from kiel.testing.apis.share_fetch import BrokerShareSession
lazy from kiel.testing.server import BrokerTimers
lazy from kiel.testing.state.group import CoordinatedGroup
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

DEFAULT_MAX_BYTES = 2**30

_TOPIC_NAME = re.compile(r"(?!\.\.?\Z)[a-zA-Z0-9._-]{1,249}\Z")


def check_topic_name(name: str) -> None:
    if not _TOPIC_NAME.match(name):
        raise ApiError(
            codes.INVALID_TOPIC_EXCEPTION, "A topic name must have 1 to 249 ASCII letters, digits, '.', '_' or '-'."
        )


class BrokerNode:
    """One broker. ``versions`` is {API name: (lowest, highest)}; ``advertised`` overrides its address in metadata."""

    def __init__(
        self, cluster: ClusterState, node_id: int, versions: dict[str, tuple[int, int]], host: str = "127.0.0.1"
    ) -> None:
        self.cluster = cluster
        self.node_id = node_id
        self.versions = dict(versions)
        self.host = host
        self.port = 0
        self.is_up = False
        self.rack: str | None = None
        self.advertised: tuple[str, int] | None = None
        self.fetch_sessions = FetchSessionCache()
        self.share_sessions: dict[tuple[str, str], BrokerShareSession] = {}  # by group and member id

    @property
    def endpoint(self) -> tuple[str, int]:
        """The host and port that clients are told."""
        return self.advertised or (self.host, self.port)

    def coordinator_error(self, key_type: int, key: str) -> int:
        return 0 if self.cluster.coordinator_id(key_type, key) == self.node_id else codes.NOT_COORDINATOR

    def partition_error(self, topic: str, partition: int, epoch: int = -1, allows_follower: bool = False) -> int:
        """Return the error code for a request that needs the partition's leader, or 0."""
        leaders = self.cluster.topics.get(topic)
        if leaders is None or partition not in leaders:
            return codes.UNKNOWN_TOPIC_OR_PARTITION
        if leaders[partition] != self.node_id and not allows_follower:
            return codes.NOT_LEADER_OR_FOLLOWER
        current = self.cluster.epochs.get((topic, partition), 0)
        if 0 <= epoch < current:
            return codes.FENCED_LEADER_EPOCH
        return codes.UNKNOWN_LEADER_EPOCH if epoch > current else 0


class ClusterState:
    """Topics, groups and transactions. Each partition has one log, whichever broker leads it.

    `timers` supplies the time; see ``server.BrokerTimers``. Invalid operations raise ApiError.
    """

    log_class = PartitionLog
    group_class = ClassicGroup
    transactional_class = TransactionalId

    def __init__(
        self,
        timers: BrokerTimers,
        rebalance_delay_ms: int = 0,
        max_bytes: int = DEFAULT_MAX_BYTES,
        static_configs: Mapping[str, str] | None = None,
    ) -> None:
        self.timers = timers
        self.broker_configs = BrokerConfigs(static_configs or {})
        if rebalance_delay_ms:
            self.broker_configs.static["group.initial.rebalance.delay.ms"] = str(rebalance_delay_ms)
        self.rebalance_delay_ms = self.broker_configs.integer("group.initial.rebalance.delay.ms")
        self.max_bytes = max_bytes
        self.stored_bytes = 0
        self._was_full = False
        self.cluster_id = "kiel-" + uuid.uuid4().hex[:17]
        self.brokers: list[BrokerNode] = []
        self.features: dict[str, int] = {}
        self.auto_create = 0  # the partition count of auto-created topics; 0 disables auto-creation
        if self.broker_configs.is_enabled("auto.create.topics.enable"):
            self.auto_create = self.broker_configs.integer("num.partitions")
        self.default_configs = {name: definition.default for name, definition in configs.TOPIC.items()}
        self.topics: dict[str, dict[int, int | None]] = {}  # {topic: {partition: leader}}
        self.topic_ids: dict[str, bytes] = {}
        self.topic_errors: dict[str, int] = {}
        self.topic_configs: dict[str, dict[str, str]] = {}
        self.epochs: dict[TP, int] = {}
        self.logs: dict[TP, PartitionLog] = {}
        self.read_replicas: dict[str, int] = {}  # {consumer's rack: broker id} (KIP-392)
        self.coordinators: dict[tuple[int, str], int] = {}  # {(key type, key): broker id}
        self.groups: dict[str, CoordinatedGroup] = {}
        self.group_configs: dict[str, dict[str, str]] = {}
        self.transactional_ids: dict[str, TransactionalId] = {}
        self.next_producer_id = 1000
        self.changed = locks.Condition()  # wakes long-poll fetches
        self._replicas: dict[TP, list[int]] = {}

    # Brokers and coordinators

    def broker(self, node_id: int | None) -> BrokerNode | None:
        return next((broker for broker in self.brokers if broker.node_id == node_id), None)

    def live_brokers(self) -> list[BrokerNode]:
        return [broker for broker in self.brokers if broker.is_up]

    def coordinator_id(self, key_type: int, key: str) -> int | None:
        default = self.brokers[zlib.crc32(key.encode("utf-8")) % len(self.brokers)]
        return self.coordinators.get((key_type, key), default.node_id)

    def group(self, name: str, create: bool = True) -> CoordinatedGroup:
        """Return a group. An unknown group is empty, and is stored only with `create`."""
        group = self.groups.get(name) or self.group_class(self.timers, self.rebalance_delay_ms)
        if create:
            self.groups[name] = group
        return group

    def convert_empty_group(self, name: str, new: CoordinatedGroup) -> None:
        """Store `new` if the group is unknown, or is an empty consumer group of the other protocol. Keep offsets."""
        old = self.groups.setdefault(name, new)
        if not old.members and {old.group_type, new.group_type} == {"classic", "consumer"}:
            new.offsets = old.offsets
            new.epochs = old.epochs
            new.pending_offsets = old.pending_offsets
            self.groups[name] = new

    def transactional(self, name: str) -> TransactionalId:
        if name not in self.transactional_ids:
            self.transactional_ids[name] = self.transactional_class(self)
        return self.transactional_ids[name]

    def new_producer_id(self) -> int:
        self.next_producer_id += 1
        return self.next_producer_id

    # Configs. A config's synonyms are its values in order of precedence.

    def config(self, topic: str, name: str, partition: int | None = None) -> str:
        """Return a topic config. With `partition`, the dynamic configs of its leader apply too."""
        leader = None if partition is None else self.topics.get(topic, {}).get(partition)
        return self.topic_synonyms(self.topic_configs.get(topic, {}), name, leader)[0].value

    def group_config(self, group: str, name: str) -> str:
        return self.group_synonyms(group, name)[0].value

    def topic_synonyms(self, overrides: Mapping[str, str], name: str, broker_id: int | None) -> list[Synonym]:
        own = [Synonym(name, overrides[name], TOPIC_SOURCE)] if name in overrides else []
        if name in TOPIC_SYNONYMS:
            return own + self.broker_synonyms(TOPIC_SYNONYMS[name], broker_id)
        return own + [Synonym(name, self.default_configs[name], DEFAULT_SOURCE)]

    def group_synonyms(self, group: str, name: str) -> list[Synonym]:
        overrides = self.group_configs.get(group, {})
        own = [Synonym(name, overrides[name], GROUP_SOURCE)] if name in overrides else []
        if name in GROUP_SYNONYMS:
            return own + self.broker_synonyms(GROUP_SYNONYMS[name], None)
        return own + [Synonym(name, configs.GROUP[name].default, DEFAULT_SOURCE)]

    def broker_synonyms(self, name: str, broker_id: int | None) -> list[Synonym]:
        default = self.default_configs[DYNAMIC[name]] if name in DYNAMIC else BROKER[name].default
        if name == "default.replication.factor":
            default = str(min(DEFAULT_REPLICATION, len(self.brokers)))
        return self.broker_configs.overrides(name, broker_id) + [Synonym(name, default, DEFAULT_SOURCE)]

    # Topics

    def has_partition(self, topic: str, partition: int) -> bool:
        return partition in self.topics.get(topic, ())

    def require(self, topic: str, partition: int | None = None) -> None:
        if topic not in self.topics:
            raise ApiError(codes.UNKNOWN_TOPIC_OR_PARTITION, "Topic %s does not exist." % topic)
        if partition is not None and partition not in self.topics[topic]:
            raise ApiError(codes.UNKNOWN_TOPIC_OR_PARTITION, "Topic %s has no partition %d." % (topic, partition))

    def topic_id(self, topic: str) -> bytes:
        if topic not in self.topic_ids:
            self.topic_ids[topic] = uuid.uuid4().bytes
        return self.topic_ids[topic]

    def names_by_id(self) -> dict[bytes, str]:
        return {topic_id: name for name, topic_id in self.topic_ids.items()}

    def replicas(self, topic: str, partition: int) -> list[int]:
        return self._replicas.get((topic, partition)) or [broker.node_id for broker in self.brokers]

    def live_replicas(self, topic: str, partition: int) -> list[int]:
        live = {broker.node_id for broker in self.live_brokers()}
        return [each for each in self.replicas(topic, partition) if each in live]

    def place_replicas(self, partitions: int, replication: int = -1) -> list[list[int]]:
        """Return the replicas of new partitions, round-robin. -1 selects a default."""
        ids = [broker.node_id for broker in self.brokers]
        if partitions == -1:
            partitions = self.broker_configs.integer("num.partitions")
        if replication == -1:
            replication = int(self.broker_synonyms("default.replication.factor", None)[0].value)
        if not 1 <= partitions <= MAX_PARTITIONS:
            raise ApiError(codes.INVALID_PARTITIONS, "The partition count must be 1 to %d." % MAX_PARTITIONS)
        if not 1 <= replication <= len(ids):
            raise ApiError(
                codes.INVALID_REPLICATION_FACTOR,
                "Replication factor %d is invalid with %d broker(s)." % (replication, len(ids)),
            )
        leaders = [ids.index(broker.node_id) for broker in self.live_brokers() or self.brokers]
        firsts = [leaders[(len(self._replicas) + number) % len(leaders)] for number in range(partitions)]
        return [[ids[(first + step) % len(ids)] for step in range(replication)] for first in firsts]

    def create_topic(
        self, name: str, replicas: list[list[int]], overrides: dict[str, str] | None = None, validate_only: bool = False
    ) -> None:
        check_topic_name(name)
        if name in self.topics:
            raise ApiError(codes.TOPIC_ALREADY_EXISTS, "Topic %s already exists." % name)
        similar = name.replace(".", "_")
        for other in self.topics if "_" in similar else ():
            if other.replace(".", "_") == similar:
                raise ApiError(codes.INVALID_TOPIC_EXCEPTION, "Topic %s collides with topic %s." % (name, other))
        overrides = configs.validate(overrides or {}, configs.TOPIC, "topic")
        self.add_partitions(name, replicas, validate_only)
        if not validate_only:
            self.topic_configs[name] = overrides

    def ensure_topic(self, name: str, partitions: int = -1) -> None:
        if name not in self.topics:
            self.create_topic(name, self.place_replicas(partitions))

    def check_replicas(self, replicas: list[list[int]]) -> None:
        known = {broker.node_id for broker in self.brokers}
        if not all(ids and len(known.intersection(ids)) == len(ids) == len(replicas[0]) for ids in replicas):
            raise ApiError(
                codes.INVALID_REPLICA_ASSIGNMENT, "Each partition needs the same number of distinct, existing brokers."
            )

    def add_partitions(self, topic: str, replicas: list[list[int]], validate_only: bool = False) -> None:
        self.check_replicas(replicas)
        if not validate_only:
            leaders = self.topics.setdefault(topic, {})
            for partition, ids in enumerate(replicas, len(leaders)):
                leaders[partition] = ids[0]
                self._replicas[topic, partition] = ids

    def reassign(self, topic: str, partition: int, replicas: list[int]) -> None:
        """Replace a partition's replicas. The leader changes only if it is not among them."""
        self._replicas[topic, partition] = replicas
        if self.topics[topic][partition] not in replicas:
            self.set_leader(topic, partition, (self.live_replicas(topic, partition) or replicas)[0])
            self.changed.notify_all()

    def set_leader(self, topic: str, partition: int, leader: int | None) -> None:
        """Begin a leader epoch. A leader that is not a replica replaces the first one."""
        replicas = self.replicas(topic, partition)
        if leader is not None and leader not in replicas:
            self._replicas[topic, partition] = [leader] + replicas[1:]
        self.topics[topic][partition] = leader
        for group in self.groups.values():
            group.on_leader_change((topic, partition))
        self.epochs[topic, partition] = self.epochs.get((topic, partition), 0) + 1
        self.log(topic, partition).begin_epoch(self.epochs[topic, partition])

    def delete_topic(self, topic: str) -> None:
        """Delete a topic with its committed offsets, and fail the fetches that wait for it."""
        self.require(topic)
        for group in self.groups.values():
            for partition in self.topics[topic]:
                group.delete_offset((topic, partition))
        self.topic_errors.pop(topic, None)
        self.remove_partitions(topic)
        self.changed.notify_all()

    def remove_partitions(self, topic: str) -> None:
        self.topic_ids.pop(topic, None)
        self.topic_configs.pop(topic, None)
        for partition in self.topics.pop(topic):
            self.stored_bytes -= self.log(topic, partition).size
            del self.logs[topic, partition]
            self.epochs.pop((topic, partition), None)
            self._replicas.pop((topic, partition), None)

    # Records

    def log(self, topic: str, partition: int = 0) -> PartitionLog:
        found = self.logs.get((topic, partition))
        if found is None:
            found = self.log_class()
            self.logs[topic, partition] = found
        return found

    def check_capacity(self, size: int) -> None:
        """Refuse a batch beyond the memory limit, with an error that no client retries."""
        if self.stored_bytes + size + BATCH_OVERHEAD_BYTES > self.max_bytes:
            message = "EmbeddedCluster is full (max_bytes=%d). Raise max_bytes, or delete records." % self.max_bytes
            if not self._was_full:
                # Producers with acks=0 or an old Produce version never see the message.
                log.error("%s Further refusals are not logged.", message)
            self._was_full = True
            raise ApiError(codes.POLICY_VIOLATION, message)

    def write(self, topic: str, partition: int, data: bytes) -> int:
        """Append batches, wake waiting fetches and return the base offset."""
        partition_log = self.log(topic, partition)
        size = partition_log.size
        offset = partition_log.append(data)
        self.stored_bytes += partition_log.size - size
        self.changed.notify_all()
        return offset

    def delete_records(self, topic: str, partition: int, offset: int) -> int:
        """Delete the records before `offset` (-1: all), and return the log start offset."""
        self.require(topic, partition)
        if configs.items(self.config(topic, "cleanup.policy", partition)) == ["compact"]:
            raise ApiError(codes.POLICY_VIOLATION, "Cannot delete records of compacted topic %s." % topic)
        partition_log = self.log(topic, partition)
        size = partition_log.size
        end = partition_log.end
        if not -1 <= offset <= end:
            raise ApiError(codes.OFFSET_OUT_OF_RANGE, "%s[%d] ends at offset %d." % (topic, partition, end))
        partition_log.truncate(max(partition_log.start, end if offset == -1 else offset))
        self.stored_bytes += partition_log.size - size
        return partition_log.start

    def compact(self, topic: str) -> None:
        """Run one pass of the log cleaner over each partition."""
        self.require(topic)
        partitions = [each for each in self.topics[topic] if "compact" in self.config(topic, "cleanup.policy", each)]
        if not partitions:
            text = 'Topic %s is not compacted. Create it with configs={"cleanup.policy": "compact"}.'
            raise ApiError(codes.INVALID_CONFIG, text % topic)
        for partition in partitions:
            partition_log = self.log(topic, partition)
            size = partition_log.size
            retention_ms = int(self.config(topic, "delete.retention.ms", partition))
            lag_ms = int(self.config(topic, "min.compaction.lag.ms", partition))
            LogCleaner(partition_log, self.timers.timestamp(), retention_ms, lag_ms).run()
            self.stored_bytes += partition_log.size - size
