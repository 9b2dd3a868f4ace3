"""Reassignments and leader elections on three brokers."""

import pytest

import kiel
from kiel.testing import EmbeddedCluster
from kiel.testing.external_cluster import ExternalCluster
from tests.support.admin_waits import until_response
from tests.testing.scenarios.support import asynchronous


@pytest.mark.embedded
def test_leader_moves_on_the_embedded_cluster():
    with EmbeddedCluster(3) as cluster:
        check_leader_moves(cluster)


@pytest.mark.kafka
@pytest.mark.slow
def test_leader_moves_on_kafka(kafka_cluster):
    with ExternalCluster(kafka_cluster.bootstrap, pytest.fail) as cluster:
        check_leader_moves(cluster)


@asynchronous
async def check_leader_moves(cluster):
    """The leader changes when a reassignment removes it, and otherwise only by an election."""
    topic = cluster.unique_name("events")
    async with kiel.Admin(cluster.brokers) as admin:

        async def reach(leader, replicas):
            def has_arrived(found):
                partition = found[topic].partitions[0]
                return (partition.leader, list(partition.replicas)) == (leader, replicas)

            await until_response(
                admin.reassignments, lambda ongoing: topic not in ongoing, retry_on=kiel.UnknownTopicError
            )
            await until_response(lambda: admin.describe_topics(topic), has_arrived, retry_on=kiel.UnknownTopicError)

        await admin.create_topics(topic, assignment={0: [1, 2]})
        await reach(1, [1, 2])
        cluster.produce(topic, 1)
        await admin.reassign_partitions({topic: {0: [3, 2]}})
        await reach(3, [3, 2])
        await admin.reassign_partitions({topic: {0: [2, 3]}})
        await reach(3, [2, 3])
        assert await admin.elect_leaders({topic: [0]}) == {topic: {0: True}}
        await reach(2, [2, 3])
    assert cluster.values(topic) == [1]
