"""An in-memory Kafka cluster, ZooKeeper and Schema Registry with pytest fixtures, for testing applications."""
from kiel.testing.embedded import EmbeddedCluster, SeenRequest
from kiel.testing.registry import EmbeddedRegistry
from kiel.testing.zookeeper.embedded import EmbeddedZooKeeper

__all__ = ["EmbeddedCluster", "EmbeddedRegistry", "EmbeddedZooKeeper", "SeenRequest"]
