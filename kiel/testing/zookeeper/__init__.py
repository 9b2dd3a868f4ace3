"""An in-memory ZooKeeper server for testing GroupedConsumer and PartitionAllocator."""
