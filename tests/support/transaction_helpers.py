"""Helpers for tests of transactional producers against scripted brokers."""

from tornado import gen

from kiel import Producer
from tests.support.clients import SCRIPTED
from tests.support.scripted import KAFKA_2_0, KAFKA_4_4, ScriptedCluster

# The levels of the transaction.version feature that change the protocol, and the feature's name
TRANSACTION_VERSIONS = [1, 2]
FEATURE = "transaction.version"

# The last Kafka version without epoch bumps (KIP-360) and without member fencing in TxnOffsetCommit (KIP-447)
KAFKA_2_4 = dict(
    KAFKA_2_0, init_producer_id=(0, 2), txn_offset_commit=(0, 2), add_partitions_to_txn=(0, 1), end_txn=(0, 1)
)

ID = "id"

# The APIs that a producer uses to find and call its coordinators
COORDINATOR_APIS = (
    "group_coordinator",
    "init_producer_id",
    "add_partitions_to_txn",
    "add_offsets_to_txn",
    "txn_offset_commit",
)
COORDINATOR_APIS += ("end_txn",)


def scripted_cluster(protocol=2, versions=KAFKA_4_4, brokers=1, partitions=1):
    """Return a ScriptedCluster with the topic "t"."""
    cluster = ScriptedCluster(brokers=brokers, versions=versions)
    cluster.topics = {"t": {number: number % brokers + 1 for number in range(partitions)}}
    cluster.features[FEATURE] = protocol
    return cluster


def identity_serializer(message):
    """Return the message unchanged, so that only strings and bytes can be produced."""
    return message


def producer_of(cluster, **options):
    defaults = {name: value for name, value in SCRIPTED.items() if name != "max_wait_time"}
    # A garbage collection on a busy machine can stall the event loop for more than a second.
    defaults.update(connect_timeout_ms=10000, request_timeout_ms=10000, api_timeout_ms=10000)
    defaults.update(retry_backoff_ms=10, retry_backoff_max_ms=20, transactional_id=ID, serializer=identity_serializer)
    return Producer(cluster.addresses, **dict(defaults, **options))


@gen.coroutine
def connected_producer(cluster, **options):
    producer = producer_of(cluster, **options)
    yield producer.connect()
    raise gen.Return(producer)


@gen.coroutine
def begin_transaction(producer, consumer=None):
    """Begin a transaction and return it."""
    transaction = producer.transaction(consumer)
    yield transaction.begin()
    raise gen.Return(transaction)


@gen.coroutine
def commit_values(producer, *values):
    """Produce the values to the topic "t" in a new transaction, and commit it."""
    transaction = yield begin_transaction(producer)
    yield [producer.produce("t", value) for value in values]
    yield transaction.commit()


def completed_transactions(cluster, name=ID):
    """Return [("committed" or "aborted", [values])] for all completed transactions, in order."""
    return [(state, values) for state, values, _ in cluster.transactional(name).ended]
