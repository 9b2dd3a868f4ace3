"""An in-memory Kafka cluster and Schema Registry with pytest fixtures, for testing applications."""
from kiel.testing.embedded import EmbeddedCluster, SeenRequest
from kiel.testing.registry import EmbeddedRegistry

__all__ = ["EmbeddedCluster", "EmbeddedRegistry", "SeenRequest"]
