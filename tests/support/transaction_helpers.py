"""Helpers for tests of transactional producers against scripted brokers."""

from tornado import gen

from kiel import Producer, exc
from tests.support.clients import SCRIPTED, member_of
from tests.support.scripted import KAFKA_2_0, KAFKA_4_4, HangUp, ScriptedCluster
from tests.support.waiting import failure, until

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
    return producer


@gen.coroutine
def begin_transaction(producer, consumer=None):
    """Begin a transaction and return it."""
    transaction = producer.transaction(consumer)
    yield transaction.begin()
    return transaction


@gen.coroutine
def commit_values(producer, *values):
    """Produce the values to the topic "t" in a new transaction, and commit it."""
    transaction = yield begin_transaction(producer)
    yield [producer.produce("t", value) for value in values]
    yield transaction.commit()


def completed_transactions(cluster, name=ID):
    """Return [("committed" or "aborted", [values])] for all completed transactions, in order."""
    return [(state, values) for state, values, _ in cluster.transactional(name).ended]


def apply_and_disconnect(broker):
    """Return a handler that makes the broker apply the request and then disconnect without responding."""

    def respond(call):
        broker.usual(call)
        return HangUp()

    return respond


@gen.coroutine
def close_and_check(producer, cluster):
    """Close the producer, and check that no connection, task or unsent record remains."""
    yield producer.close()
    yield until(lambda: not any(broker.open_connections for broker in cluster.brokers))
    assert not producer._tasks._running and producer.unsent_count == 0


class Unserializable:
    pass


def two_topic_consumer(cluster):
    """Return a consumer of the topics "a" and "b", each of which contains the values 0 and 1."""
    for topic in "ab":
        cluster.topics[topic] = {0: 1}
        cluster.put_messages(topic, 0, [b"0", b"1"])
    return member_of(cluster, topics=["a", "b"], autocommit=False, max_wait_time=1000)


def committed_offsets(cluster):
    return [offsets for state, _, offsets in cluster.transactional(ID).ended if state == "committed"]


@gen.coroutine
def input_consumer(cluster, *values):
    """Return a consumer of the topic "in", which contains `values`."""
    cluster.topics["in"] = {0: 1, 1: 1}
    cluster.put_messages("in", 0, values)
    consumer = yield member_of(cluster, topics=["in"], autocommit=False, deserializer=bytes)
    return consumer


@gen.coroutine
def consume_singly(consumer, count):
    """Consume `count` records, one per call. Each call acknowledges the previous record."""
    values = []
    while len(values) < count:
        values += yield consumer.consume("in", max_records=1)
    return values


@gen.coroutine
def commit_in_doubt(cluster, response, consumer=None):
    """Return (producer, transaction) after a commit to which the coordinator only ever sends `response`."""
    producer = yield connected_producer(cluster, api_timeout_ms=300, request_timeout_ms=200)
    transaction = yield begin_transaction(producer, consumer)
    if consumer is not None:
        assert (yield consumer.consume("in")) == [b"a"]
    yield producer.produce("t", b"x")
    cluster.brokers[0].on("end_txn", response)
    assert isinstance((yield failure(transaction.commit())), exc.UncertainError)
    return (producer, transaction)


@gen.coroutine
def consume_with_new_producer(cluster, consumer):
    """Return the consumer's next values, consumed in a transaction of a new producer."""
    other = yield connected_producer(cluster)
    values = []
    transaction = yield begin_transaction(other, consumer)
    cluster.put_messages("in", 0, [b"b"])
    while not values:
        values = yield consumer.consume("in")
    if values == [b"a"]:
        values += yield consumer.consume("in")
    yield transaction.commit()
    yield other.close()
    return values
