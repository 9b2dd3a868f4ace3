import pytest


@pytest.fixture
def cluster(kiel_cluster):
    """Topic "t" has one partition, whose 1,000 values equal their offsets."""
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce_many("t", list(range(1000)))
    return kiel_cluster
