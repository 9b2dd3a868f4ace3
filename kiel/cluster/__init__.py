"""The cluster: which brokers there are, who leads what, and the connections to them."""
from kiel.cluster.cluster import Cluster

__all__ = ["Cluster"]
