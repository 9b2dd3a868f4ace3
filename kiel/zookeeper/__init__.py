"""Groups that ZooKeeper keeps: who the members are, what they share, who owns which partition."""
from kiel.zookeeper.allocator import PartitionAllocator
from kiel.zookeeper.consistent_hash_allocator import steady_allocator
from kiel.zookeeper.shares import naive_allocator

__all__ = ["PartitionAllocator", "naive_allocator", "steady_allocator"]
