"""Producers with a transactional id, and scripted brokers for them."""

from tornado import gen

from kiel import Producer
from tests.support.clients import SCRIPTED
from tests.support.scripted import KAFKA_2_0, KAFKA_4_4, ScriptedCluster

# The levels of transaction.version that make a difference, and its name
PROTOCOLS = [1, 2]
FEATURE = "transaction.version"

# The last Kafka that can't renew an epoch, and doesn't know who commits offsets
KAFKA_2_4 = dict(
    KAFKA_2_0, init_producer_id=(0, 2), txn_offset_commit=(0, 2), add_partitions_to_txn=(0, 1), end_txn=(0, 1)
)

ID = "id"

# What a producer sends to coordinators
ASKED = "group_coordinator", "init_producer_id", "add_partitions_to_txn", "add_offsets_to_txn", "txn_offset_commit"
ASKED += ("end_txn",)


def scripted(protocol=2, versions=KAFKA_4_4, brokers=1, partitions=1):
    """A ScriptedCluster with the topic "t"."""
    cluster = ScriptedCluster(brokers=brokers, versions=versions)
    cluster.topics = {"t": {number: number % brokers + 1 for number in range(partitions)}}
    cluster.features[FEATURE] = protocol
    return cluster


def as_it_is(message):
    """The serializer: nothing but text and bytes can be sent."""
    return message


def producer_of(cluster, **options):
    times = {name: value for name, value in SCRIPTED.items() if name != "max_wait_time"}
    # A garbage collection on a busy machine can stall the event loop for more than a second.
    times.update(connect_timeout_ms=10000, request_timeout_ms=10000, api_timeout_ms=10000)
    times.update(retry_backoff_ms=10, retry_backoff_max_ms=20, transactional_id=ID, serializer=as_it_is)
    return Producer(cluster.addresses, **dict(times, **options))


@gen.coroutine
def connected(cluster, **options):
    made = producer_of(cluster, **options)
    yield made.connect()
    raise gen.Return(made)


@gen.coroutine
def begun(producer, consumer=None):
    """A transaction that has begun."""
    transaction = producer.transaction(consumer)
    yield transaction.begin()
    raise gen.Return(transaction)


@gen.coroutine
def sent(producer, *values):
    """Have a transaction of nothing but these values committed."""
    transaction = yield begun(producer)
    yield [producer.produce("t", value) for value in values]
    yield transaction.commit()


def ended(cluster, name=ID):
    """[("committed" or "aborted", [values])] of all transactions, in order."""
    return [(state, values) for state, values, _ in cluster.transactional(name).ended]
