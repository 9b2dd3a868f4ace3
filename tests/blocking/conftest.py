import pytest

from tests.support.embedded import embedded_cluster


@pytest.fixture
def cluster():
    with embedded_cluster() as cluster:
        cluster.create_topic("orders")
        yield cluster
