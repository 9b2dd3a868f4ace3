import pytest

import kiel
from tests.support.admin_waits import until_response
from tests.testing.scenarios.support import asynchronous, error_name


@asynchronous
async def test_invalid_topic_requests_return_kafka_error_codes(cluster, topic):
    new = cluster.unique_name("new")
    async with kiel.Admin(cluster.brokers) as admin:
        assert await error_name(admin.create_topics(topic)) == "TOPIC_ALREADY_EXISTS"
        assert await error_name(admin.create_topics("no spaces")) == "INVALID_TOPIC_EXCEPTION"
        assert await error_name(admin.create_topics(new, 1, 2)) == "INVALID_REPLICATION_FACTOR"
        assert await error_name(admin.create_topics(new, assignment={0: [9]})) == "INVALID_REPLICA_ASSIGNMENT"
        for configs in {"retention": 1}, {"retention.ms": "soon"}, {"retention.ms": -2}, {"cleanup.policy": "never"}:
            assert await error_name(admin.create_topics(new, configs=configs)) == "INVALID_CONFIG"
        assert await error_name(admin.create_partitions({topic: 1})) == "INVALID_PARTITIONS"
        await admin.create_topics(new, validate_only=True)
        assert await error_name(admin.delete_topics(new)) == "UNKNOWN_TOPIC_OR_PARTITION"


@asynchronous
async def test_topic_names_differing_only_in_period_or_underscore_collide(cluster):
    prefix = cluster.unique_name("orders")
    cluster.create_topic(prefix + ".v2")
    async with kiel.Admin(cluster.brokers) as admin:
        assert await error_name(admin.create_topics(prefix + "_v2")) == "INVALID_TOPIC_EXCEPTION"
    with pytest.raises(kiel.ConfigurationError, match="collides"):
        cluster.produce(prefix + "_v2", 1)


@asynchronous
async def test_topic_config_can_be_altered_and_reset_to_default(cluster, topic):
    async with kiel.Admin(cluster.brokers) as admin:
        for value, expected in (5000, ("5000", "topic")), (None, ("1048588", "default")):
            await admin.alter_configs("topic", {topic: {"max.message.bytes": value}})
            await until_response(
                lambda: admin.describe_configs("topic", topic),
                lambda found: found[topic]["max.message.bytes"][:2] == expected,
                retry_on=kiel.UnknownTopicError,
            )


def test_topic_configs_are_enforced_on_produce(cluster, topic, logbook):
    table = cluster.unique_name("table")
    cluster.create_topic(table, configs={"cleanup.policy": "compact", "message.timestamp.type": "LogAppendTime"})
    cluster.produce(table, 1, key="a", timestamp=1000, headers={"trace": "1"})
    (record,) = cluster.records(table)
    assert record.timestamp > 1000 and tuple(record)[4:] == ("append", b"a", 1, [("trace", b"1")])
    with pytest.raises(kiel.BrokerError, match="INVALID_RECORD"):
        cluster.produce(table, 2)
    with pytest.raises(kiel.BrokerError, match="INVALID_TIMESTAMP"):
        cluster.produce(topic, 2, timestamp=2**45)
    with pytest.raises(kiel.BrokerError, match="MESSAGE_TOO_LARGE"):
        cluster.produce(topic, "x" * 2**20)
    with pytest.raises(kiel.ConfigurationError):
        cluster.delete_records(table, 0, 1)
    logbook.allow("INVALID_")
    logbook.allow("MESSAGE_TOO_LARGE")


@asynchronous
async def test_list_transactions_filters_by_state_producer_id_and_duration(cluster, topic):
    name = cluster.unique_name("writer")
    async with kiel.Admin(cluster.brokers) as admin, kiel.Producer(cluster.brokers, transactional_id=name) as producer:
        async with producer.transaction():
            await producer.produce(topic, 1)
            producer_id = (await admin.list_transactions("Ongoing"))[name].producer_id
            assert list(await admin.list_transactions(producer_ids=producer_id)) == [name]
            for mismatch in dict(states="Empty"), dict(producer_ids=producer_id + 1), dict(min_duration_ms=3600000):
                assert name not in await admin.list_transactions(**mismatch)
        assert cluster.values(topic) == [1]


@asynchronous
async def test_delete_records_moves_log_start_offset_into_a_batch(cluster, topic):
    cluster.produce_many(topic, range(5))
    async with kiel.Admin(cluster.brokers) as admin:
        for offset in 3, 1:
            assert await admin.delete_records({topic: {0: offset}}) == {topic: {0: 3}}
        assert await error_name(admin.delete_records({topic: {0: 6}})) == "OFFSET_OUT_OF_RANGE"
        assert await admin.list_offsets(topic) == {topic: {0: (3, 5), 1: (0, 0)}}
        sizes = (await admin.partition_sizes([topic]))[topic]
        assert sizes[0][1] > sizes[1][1] == 0
    assert cluster.values(topic) == [3, 4]


@asynchronous
async def test_recreated_topic_has_a_new_id_and_no_offsets(cluster, topic, group):
    cluster.produce(topic, 1)
    async with kiel.Admin(cluster.brokers) as admin:
        old = (await admin.describe_topics(topic))[topic].id
        await admin.reset_offsets(group, topic, to=admin.END)
        cluster.delete_topic(topic)
        cluster.create_topic(topic)
        assert (await admin.describe_topics(topic))[topic].id not in (old, None)
        await until_response(
            lambda: admin.committed(group), lambda offsets: not offsets, retry_on=kiel.UnknownTopicError
        )
    assert cluster.values(topic) == []


@asynchronous
async def test_admin_reports_group_lag_and_deletes_the_group_only_when_empty(cluster, topic, group):
    cluster.produce_many(topic, range(3))
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.reset_offsets(group, topic, to=admin.BEGINNING)
        assert (await admin.lag(group))[topic] == {0: (0, 3, 3), 1: (0, 0, 0)}
        with pytest.raises(kiel.DeadlineError, match=r"\[0\] past offset 0"):
            await cluster.caught_up(group, topic, timeout_ms=0)
        async with kiel.ManagedConsumer(cluster.brokers, group, [topic], client_id="billing") as consumer:
            processing = consumer.process(lambda record: None)
            await cluster.caught_up(group, topic)
            described = (await admin.describe_groups(group))[group]
            assert described[:6] == (group, "Stable", "classic", "consumer", "range", 1)
            assert [member[1:5] for member in described.members] == [("billing", "/127.0.0.1", None, {topic: [0, 1]})]
            with pytest.raises(kiel.KielError, match="member|NON_EMPTY_GROUP"):
                await admin.delete_groups(group)
            with pytest.raises(kiel.KielError, match="GROUP_SUBSCRIBED_TO_TOPIC"):
                await admin.delete_offsets(group, {topic: [0]})
        await processing
        assert (await admin.list_groups())[group].state == "Empty"
        await admin.delete_offsets(group, {topic: [1]})
        assert await admin.committed(group) == {topic: {0: 3}}
        await admin.delete_groups(group)
        assert group not in await admin.list_groups()
        assert await error_name(admin.delete_groups(group)) == "GROUP_ID_NOT_FOUND"
