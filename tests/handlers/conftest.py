import pytest

from tests.clients.conftest import cluster, writer  # noqa: F401


@pytest.fixture
def orders(kiel_cluster):
    """The brokers of a cluster with the topic "orders" and the retry and dead-letter topics of group "billing"."""
    for topic in "orders", "dlq.billing.orders", "retry.billing.orders.10ms":
        kiel_cluster.create_topic(topic, 2)
    return kiel_cluster.brokers
