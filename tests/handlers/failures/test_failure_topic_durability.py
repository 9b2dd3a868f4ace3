"""A record's copy in a retry or dead-letter topic is as durable as the original, which is then committed."""

import asyncio

import pytest

import kiel
from kiel.testing import EmbeddedCluster
from tests.support.processing_helpers import member
from tests.support.waiting import until

DEAD = "dlq.billing.orders"
RETRY = "retry.billing.orders.60s"
MIN_REPLICAS = "min.insync.replicas"


@pytest.fixture
def cluster():
    with EmbeddedCluster(brokers=3) as cluster:
        cluster.create_topic("orders", 1, replication=3, configs={MIN_REPLICAS: 2})
        cluster.produce("orders", 1)
        yield cluster


def min_replicas_after_start(cluster):
    async def scenario():
        handled = []
        async with member(cluster.brokers) as consumer, kiel.Admin(cluster.brokers) as admin:
            consumer.process(handled.append, retry_later_ms=60000)
            await until(lambda: handled)
            configs = await admin.describe_configs("topic", [DEAD, RETRY])
        return [int(configs[topic][MIN_REPLICAS].value) for topic in (DEAD, RETRY)]

    return asyncio.run(scenario())


def test_new_topics_inherit_min_insync_replicas_without_alter_configs(cluster):
    cluster.push_errors("incremental_alter_configs", ["TOPIC_AUTHORIZATION_FAILED"] * 10)
    assert min_replicas_after_start(cluster) == [2, 2]


def test_min_insync_replicas_does_not_exceed_the_replication_factor():
    with EmbeddedCluster(brokers=2) as cluster:
        cluster.create_topic("orders", 1, replication=2, configs={MIN_REPLICAS: 3})
        cluster.produce("orders", 1)
        assert min_replicas_after_start(cluster) == [2, 2]


def test_existing_topics_with_the_default_inherit_min_insync_replicas(cluster):
    for topic in DEAD, RETRY:
        cluster.create_topic(topic, 1, replication=3)
    assert min_replicas_after_start(cluster) == [2, 2]


@pytest.mark.parametrize("replication, configs", [(1, {}), (3, {MIN_REPLICAS: 1})])
def test_topic_with_fewer_replicas_or_its_own_value_is_only_reported(cluster, logbook, replication, configs):
    cluster.create_topic(DEAD, 1, replication=replication, configs=configs)
    assert min_replicas_after_start(cluster) == [1, 2]
    logbook.expect("topic dlq.billing.orders is less durable than topic orders")
