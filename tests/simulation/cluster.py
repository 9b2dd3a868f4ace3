"""The simulated cluster: the embedded cluster's state, operations that faults perform on it, and its logs."""

import collections
import itertools
import zlib

from kiel.protocol import records
from kiel.testing import apis
from kiel.testing.server import MAX_REQUEST_BYTES, BrokerTimers
from kiel.testing.state import batch_format
from kiel.testing.state.cluster import ClusterState
from tests.simulation.broker import PORT, Broker
from tests.simulation.history import (
    ABORTED,
    ACKNOWLEDGED,
    COMMITTED,
    OPEN,
    STATE_LOST,
    Contents,
    Entry,
    Log,
    Truncation,
    format_ids,
    record_id,
    record_value,
)

# Clients bootstrap from this address, which routes to a running broker. All addresses exist only in the Network.
BOOTSTRAP_HOST = "192.0.2.250"
BOOTSTRAP = f"{BOOTSTRAP_HOST}:{PORT}"
FEED_BYTES = 300

# The highest API versions of older releases, where the embedded cluster has higher ones. None removes the API.
_KAFKA_3_9 = dict(produce=11, end_txn=4, txn_offset_commit=4, metadata=12, offset=9, offset_commit=9, offset_fetch=9)
_KAFKA_3_9.update(consumer_group_heartbeat=None)
_KAFKA_2_4 = dict(produce=8, fetch=11, offset=5, metadata=9, offset_commit=8, offset_fetch=6, group_coordinator=3)
_KAFKA_2_4.update(join_group=6, sync_group=4, leave_group=4, api_versions=3, offset_for_leader_epoch=3)
_KAFKA_2_4.update(init_producer_id=2, add_partitions_to_txn=1, add_offsets_to_txn=1, end_txn=1, txn_offset_commit=2)
_KAFKA_2_4.update(describe_transactions=None, list_transactions=None, consumer_group_heartbeat=None)
_KAFKA_2_0 = dict(_KAFKA_2_4, produce=6, fetch=8, offset=3, metadata=6, offset_commit=4, offset_fetch=4, heartbeat=2)
_KAFKA_2_0.update(group_coordinator=2, join_group=3, sync_group=2, leave_group=2, api_versions=2, init_producer_id=1)
_KAFKA_2_0.update(offset_for_leader_epoch=1, txn_offset_commit=1)
_KAFKA_0_10 = dict(_KAFKA_2_0, produce=2, fetch=3, offset=1, metadata=2, api_versions=0, init_producer_id=None)
_KAFKA_0_10.update(offset_commit=2, offset_fetch=2, group_coordinator=0, offset_for_leader_epoch=None)
_KAFKA_0_10.update(join_group=1, sync_group=0, heartbeat=0, leave_group=0)

# {release: (highest API versions, finalized features)}
RELEASES = {
    "4": ({}, {"transaction.version": 2, "group.version": 1}),
    "3.9": (_KAFKA_3_9, {}),
    "2.4": (_KAFKA_2_4, {}),
    "2.0": (_KAFKA_2_0, {}),
    "0.10": (_KAFKA_0_10, {}),
}


class Cluster:
    """The simulated cluster. This object persists when a fault replaces its ``state`` and brokers.

    Each of ``error_sources`` takes a request's Call and returns an InjectedError or None. Each of ``on_response`` is
    called with the Channel, the Call and the response, before that is sent.
    """

    def __init__(self, settings, network, history):
        self.network = network
        self.history = history
        self.max_request_bytes = settings.socket_request_max_bytes or MAX_REQUEST_BYTES
        self.error_sources = []
        self.on_request = []  # callbacks that receive the Channel and the Call
        self.on_response = []
        self._settings = settings
        self._incarnations = []
        # {PartitionLog: the entries that retention has deleted}
        self._deleted = {}
        self._host_numbers = itertools.count(1)
        self._create(self._new_hosts())

    def _new_hosts(self):
        return [f"192.0.2.{next(self._host_numbers)}" for _ in range(self._settings.brokers)]

    def _create(self, hosts):
        highest, features = RELEASES[self._settings.kafka]
        versions = {api: (low, highest.get(api, high)) for api, (low, high) in apis.VERSIONS.items()}
        versions = {api: limits for api, limits in versions.items() if limits[1] is not None}
        self.state = ClusterState(BrokerTimers())
        self.state.auto_create = 0
        self.state.features.update(features)
        self.state.group_configs.update(self._settings.group_configs)
        self.state.brokers = [Broker(self, number, versions, host) for number, host in enumerate(hosts, 1)]
        for broker in self.state.brokers:
            self.start_broker(broker)
        for topic in self._settings.topics:
            self.create_topic(topic)

    def replace(self, keeps_addresses):
        """Switch to an empty cluster with another cluster id, which issues the same producer ids again."""
        hosts = [broker.host for broker in self.state.brokers]
        self.shut_down()
        self._create(hosts if keeps_addresses else self._new_hosts())
        for topic in self._settings.topics:
            self.history.mark(STATE_LOST, topic)

    def shut_down(self):
        for broker in self.state.brokers:
            # A fenced broker still has connections.
            if broker.is_up or broker.channels:
                self.stop_broker(broker)
        self.state.timers.cancel_all()

    # Brokers

    def start_broker(self, broker):
        broker.is_up = True
        broker.view = None
        # A new cache would reuse the old ids, and give one client another's session. Kafka's ids are random.
        broker.fetch_sessions.open.clear()
        self._route()

    def stop_broker(self, broker):
        broker.is_up = False
        broker.view = None
        for channel in list(broker.channels):
            channel.connection.reset()
        self.state.changed.notify_all()
        self._route()

    def silence_broker(self, broker, until):
        """Let no packet reach or leave the broker's host."""
        self.network.silent_until[broker] = until
        for channel in broker.channels:
            channel.connection.requests.hold(until)
            channel.connection.responses.hold(until)

    def fence_broker(self, broker):
        """Remove the broker from the metadata without closing its connections."""
        broker.is_up = False
        self._route()

    def _route(self):
        running = [broker for broker in self.state.brokers if broker.is_up or broker.view is not None]
        self.network.listeners = {(broker.host, PORT): broker for broker in running}
        if running:
            self.network.listeners[BOOTSTRAP_HOST, PORT] = self.network.random.choice(running)

    # Topics

    def partitions(self):
        return [(topic, partition) for topic, leaders in self.state.topics.items() for partition in leaders]

    def set_leader(self, topic, partition, broker_id):
        self.state.set_leader(topic, partition, broker_id)
        self.state.changed.notify_all()

    def truncate(self, topic, partition, batch_count):
        """Remove a log's last batches, which must have no producer state, as if its next leader lacked them."""
        stored = self.state.log(topic, partition)
        entries = read_entries(stored)
        stored.end = stored.batches[-batch_count].base_offset
        del stored.batches[-batch_count:]
        stored.epochs[1:] = [(epoch, first) for epoch, first in stored.epochs[1:] if first < stored.end]
        lost = Log(topic, partition, [entry for entry in entries if entry.offset >= stored.end])
        self.history.truncations.append(Truncation(self.history.now(), Log(topic, partition, entries), lost))

    def delete_records(self, topic, partition, offset):
        """Advance the log start offset. The history keeps the deleted entries."""
        stored = self.state.log(topic, partition)
        self.history.log("fault", f"{topic}[{partition}] starts at offset {offset}")
        self._deleted[stored] = [entry for entry in self._entries(stored) if entry.offset < offset]
        self.state.delete_records(topic, partition, offset)

    def create_topic(self, topic, partition_count=None):
        self.state.ensure_topic(topic, partition_count or self._settings.topics[topic])
        for partition in self.state.topics[topic]:
            self._add_log(topic, partition)

    def add_partition(self, topic):
        self.state.add_partitions(topic, self.state.place_replicas(1))
        partition = max(self.state.topics[topic])
        self._add_log(topic, partition)
        return partition

    def _add_log(self, topic, partition):
        self._incarnations.append((Log(topic, partition, [], self.history.now()), self.state.log(topic, partition)))

    def created_at(self, topic, partition):
        return max(log.created_at for log, _ in self._incarnations if (log.topic, log.partition) == (topic, partition))

    def delete_input(self, topic):
        """Delete a topic and return its partition count. To the consumers' checks, that truncates it to offset 0."""
        for log in self.read_logs():
            if log.topic == topic and log.entries:
                self.history.truncations.append(Truncation(self.history.now(), log, log))
        self._incarnations = [each for each in self._incarnations if each[0].topic != topic]
        count = len(self.state.topics[topic])
        self.delete_topic(topic)
        return count

    def delete_topic(self, topic):
        for log, stored in self._incarnations:
            if log.topic == topic and stored is self.state.log(topic, log.partition):
                log.is_deleted = True
        self.state.delete_topic(topic)
        self.history.mark(STATE_LOST, topic)

    # Records

    def append(self, topic, partition, values, *producer, key=None):
        """Write a batch without a client, and return its offset. `producer` is an id, an epoch and a sequence."""
        builder = records.BatchBuilder()
        for value in values:
            builder.append(self.state.timers.timestamp(), key, value, None)
        return self.state.write(topic, partition, builder.build(*producer))

    def feed(self, topic, partition, count, codec=0, producer_id=-1, has_keys=False):
        """Add records to the history, write them without a client and return them.

        A `producer_id` makes them transactional. With `has_keys`, each record's key is its id.
        """
        history = self.history
        builder = records.BatchBuilder(codec)
        epoch, _ = self.state.log(topic, partition).epochs[-1]
        fields = dict(partition=partition, outcome=ACKNOWLEDGED, finished_at=history.now(), leader_epoch=epoch)
        added = [history.add_record("feed", topic, **fields) for _ in range(count)]
        for record in added:
            key = b"%d:" % record.id if has_keys else None
            builder.append(self.state.timers.timestamp(), key, record_value(record, bytes(FEED_BYTES)), None)
        producer = self.state.log(topic, partition).producers.get(producer_id)
        transaction = (producer_id, 0, producer.next_sequence if producer else 0, True) if producer_id >= 0 else ()
        offset = self.state.write(topic, partition, builder.build(*transaction))
        for index, record in enumerate(added):
            record.offset = offset + index
        history.log("feed", f"{format_ids(each.id for each in added)} at {topic}[{partition}] offset {offset}")
        return added

    def read_topic(self, topic):
        """Return the entries of all partitions of a topic that a client may have created."""
        partitions = self.state.topics.get(topic, ())
        return [entry for partition in partitions for entry in read_entries(self.state.log(topic, partition))]

    def read_logs(self):
        """Return a Log of every incarnation of every partition."""
        for log, stored in self._incarnations:
            log.entries = self._entries(stored)
        return [log for log, _ in self._incarnations]

    def _entries(self, stored):
        deleted = self._deleted.get(stored, [])
        return deleted + [each for each in read_entries(stored) if not deleted or each.offset > deleted[-1].offset]


def read_entries(stored):
    entries = []
    undecided = collections.defaultdict(list)
    for each in stored.batches:
        (batch,) = batch_format.parse(each.data)
        if batch.is_control:
            state = COMMITTED if batch.control_type() == "commit" else ABORTED
            for index in undecided.pop(batch.producer_id, ()):
                entries[index] = entries[index]._replace(state=state)
            continue
        for offset, timestamp, key, value, headers in batch_format.rows(batch):
            if batch.is_transactional:
                undecided[batch.producer_id].append(len(entries))
            contents = Contents(key, zlib.crc32(value or b""), tuple(map(tuple, headers or ())), timestamp)
            entries.append(Entry(offset, record_id(value), OPEN if batch.is_transactional else COMMITTED, contents))
    return entries
