"""An in-memory Kafka cluster and a pytest fixture, for testing applications."""
from kiel.testing.embedded import EmbeddedCluster, SeenRequest

__all__ = ["EmbeddedCluster", "SeenRequest"]
