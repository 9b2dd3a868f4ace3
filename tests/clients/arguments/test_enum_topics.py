"""A (str, Enum) member behaves as its value, although it formats as "Class.MEMBER"."""

import enum

import pytest

import kiel
from kiel.handlers.failures.failure_topic_names import check_template
from kiel.schemas import Avro, Registry
from kiel.serde.interface import Serde
from kiel.zookeeper import shares
from tests.support.asyncio_loop import async_test
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


class Names(str, enum.Enum):
    ORDERS = "orders"
    DEAD = "dead"


@pytest.mark.real_time
@pytest.mark.parametrize("topics", [None, [Names.ORDERS]])
@async_test
async def test_grouped_consumer_reads_and_commits(kiel_cluster, kiel_zookeeper, topics):
    kiel_cluster.produce(Names.ORDERS, 1)
    options = dict(topics=topics, auto_offset_reset="earliest")
    async with kiel.GroupedConsumer(kiel_cluster.brokers, "g", kiel_zookeeper.hosts, **options) as consumer:
        await until(lambda: consumer.consume(Names.ORDERS))
        consumer.acknowledge(Names.ORDERS)
        await consumer.commit_offsets()
        assert (await consumer.committed(Names.ORDERS))[0] == 1


def test_allocator_uses_values_in_znodes():
    assert shares.join({Names.ORDERS: [0]}) == {"orders:0"}
    *_, found = shares.share_out(lambda *_: {"m": {Names.ORDERS: [0]}}, {"m": None}, {"orders:0": ("orders", 0)})
    assert "%s/%d" % found["m"][0] == "orders/0"


@async_test
async def test_process_creates_only_the_failure_topics_of_the_value(kiel_cluster, logbook):
    kiel_cluster.produce("orders", 0)
    member = kiel.ManagedConsumer(kiel_cluster.brokers, "g", [Names.ORDERS], auto_offset_reset="earliest")
    async with member, kiel.Admin(kiel_cluster.brokers) as admin:
        processing = member.process(lambda record: 1 / record.value, max_attempts=1, retry_later_ms=[100])
        await member.wait_until_ready()
        await until(lambda: kiel_cluster.values("dlq.g.orders"))
        assert await admin.list_topics() == ["dlq.g.orders", "orders", "retry.g.orders.100ms"]
    await processing
    logbook.expect("ZeroDivisionError")


def test_name_template_is_refused_with_the_topic_that_may_hold_records():
    with pytest.raises(kiel.ConfigurationError, match="Pass 'Names.DEAD' to keep that topic"):
        check_template("dead_letter_topic", Names.DEAD, False)
    assert check_template("dead_letter_topic", "Names.DEAD", False) == "Names.DEAD"


@pytest.mark.real_time
@async_test
async def test_producer_uses_the_subject_of_the_value(kiel_cluster, kiel_registry):
    kiel_registry.register("orders-value", '"long"')
    serializer = Avro(Registry(kiel_registry.url), "long", register=False)
    async with kiel.Producer(kiel_cluster.brokers, serializer) as producer:
        assert str((await producer.produce(Names.ORDERS, 1)).topic) == "orders"
        assert await producer.produce_many(Names.ORDERS, [2]) == 1


@pytest.mark.real_time
@async_test
async def test_records_of_the_old_subject_still_decode(kiel_cluster, kiel_registry):
    """On Python 3.11, kiel 0.10 wrote these bytes and registered their schemas under the member's name."""
    assert kiel_registry.register("Names.ORDERS-value", '"int"') == 1
    assert kiel_registry.register("Names.ORDERS-key", '"string"') == 2
    kiel_cluster.produce("orders", b"\0\0\0\0\x01\x0e", key=b"\0\0\0\0\x02\x06ada", serializer=bytes)
    registry = Registry(kiel_registry.url)
    values = Avro(registry, "long")
    async with kiel.SingleConsumer(
        kiel_cluster.brokers, deserializer=values, key_deserializer=Avro(registry)
    ) as reader:
        (record,) = await until(lambda: reader.consume_records(Names.ORDERS, reader.BEGINNING))
        assert (record.key, record.value) == ("ada", 7)

        async with kiel.Producer(kiel_cluster.brokers, values) as producer:
            await producer.produce(Names.ORDERS, 8)
        assert await until(lambda: reader.consume(Names.ORDERS)) == [8]
    assert kiel_registry.subjects()["orders-value"] == [3]


def test_table_stores_the_value():
    assert str(kiel.Table("localhost", Names.ORDERS).topic) == "orders"


@pytest.mark.parametrize("first_use", ["consume", "seek", "partitions", "determine_offsets"])
@async_test
async def test_single_consumer_delivers_the_value_as_topic(kiel_cluster, first_use):
    kiel_cluster.produce("orders", 1)
    partitions = {Names.ORDERS: [0]} if first_use == "partitions" else None
    async with kiel.SingleConsumer(kiel_cluster.brokers, partitions=partitions) as consumer:
        if first_use == "seek":
            consumer.seek(Names.ORDERS, 0, 0)
        elif first_use == "determine_offsets":
            await consumer.determine_offsets(Names.ORDERS, consumer.BEGINNING)
        topic = None if partitions else Names.ORDERS
        (record,) = await until(lambda: consumer.consume_records(topic, consumer.BEGINNING))
    assert str(record.topic) == "orders"


@async_test
async def test_custom_serde_receives_the_plain_topic(kiel_cluster):
    class TopicName(Serde):
        def encode(self, value, topic, is_key):
            return ('"%s"' % topic).encode()

    for serializer in TopicName(), {"orders": TopicName()}:
        async with kiel.Producer(kiel_cluster.brokers, serializer=serializer) as producer:
            await producer.produce(Names.ORDERS, 1)
    assert kiel_cluster.values("orders") == ["orders", "orders"]


@pytest.mark.parametrize("hash_function", [None, lambda _: pytest.fail("the topic was used as a key")])
@async_test
async def test_producer_ignores_a_string_subclass_hash(kiel_cluster, hash_function):
    class Topic(str):
        __hash__ = hash_function

    async with kiel.Producer(kiel_cluster.brokers, {"orders": str}) as producer:
        assert await producer.produce_many(Topic("orders"), [1, 2]) == 2
        await producer.produce(Topic("orders"), 3)
    assert sorted(kiel_cluster.values("orders")) == [1, 2, 3]
