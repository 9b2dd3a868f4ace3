"""The cluster: which brokers there are, who leads what, and the connections to them."""
from kiel.cluster.cluster import REFRESHES_PER_SECOND, Cluster
from kiel.cluster.connection_pool import Broker
from kiel.cluster.topic_metadata import Partition

__all__ = ["REFRESHES_PER_SECOND", "Broker", "Cluster", "Partition"]
